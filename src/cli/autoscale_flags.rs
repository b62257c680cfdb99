//! The flags of autoscaling.

use std::{ops::RangeInclusive, time::Duration};

use clap::Args;
use emberkeep_client::Address;

use crate::{
    config::units,
    node::error::{Error, Result},
    placement::autoscale::{Autoscale, parse_sets},
};

// A doc comment would become the text of the command.
#[derive(Debug, Args)]
pub(super) struct AutoscaleFlags {
    /// Keep between this many replica sets, such as 1..3, on a platform that follows the metric emberkeep_cluster_wanted_nodes. Use
    /// the same on all nodes [default: only advise]
    #[arg(long, value_name = "MIN..MAX", value_parser = parse_sets, conflicts_with_all = ["memory_only", "replica_of"])]
    autoscale: Option<RangeInclusive<usize>>,
    /// The hit ratio, in percent, from which on no set is added for more hits [default: 95]
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    autoscale_hit_ratio: Option<u8>,
    /// How long a low hit ratio must last before a set is added. Memory pressure needs a tenth of it [default: 5m]
    #[arg(long, value_name = "SPAN", value_parser = units::parse_span)]
    autoscale_grow_after: Option<Duration>,
    /// How long the keys must fit into fewer sets before one is drained [default: 30m]
    #[arg(long, value_name = "SPAN", value_parser = units::parse_span)]
    autoscale_shrink_after: Option<Duration>,
    /// Derive --peers and --join from the number in the host of --advertise. With 3, cache-0 to cache-2 are the first set, and
    /// cache-3 to cache-5 the second
    #[arg(long, value_name = "NODES", value_parser = clap::value_parser!(u32).range(3..=9), conflicts_with_all = ["peers", "join", "memory_only", "replica_of"])]
    set_size: Option<u32>,
}

impl AutoscaleFlags {
    pub(super) fn settings(&self) -> Autoscale {
        let usual = Autoscale::default();
        Autoscale {
            sets: self.autoscale.clone(),
            set_size: self.set_size.map_or(usual.set_size, |size| size as usize),
            hit_percent: self.autoscale_hit_ratio.unwrap_or(usual.hit_percent),
            grow_after: self.autoscale_grow_after.unwrap_or(usual.grow_after),
            shrink_after: self.autoscale_shrink_after.unwrap_or(usual.shrink_after),
        }
    }

    /// The values of `--peers` and `--join` that `--set-size` stands for.
    pub(super) fn peers(
        &self,
        advertise: Option<&Address>,
    ) -> Result<Option<(Vec<Address>, Option<Address>)>> {
        let wrong = || {
            Error::invalid(
                "--set-size needs --advertise with a numbered host, such as http://cache-4.example.com:8080",
            )
        };
        self.set_size
            .map(|size| advertise.and_then(|own| numbered_peers(own, size)).ok_or_else(wrong))
            .transpose()
    }
}

fn parse_percent(text: &str) -> Result<u8, &'static str> {
    text.trim_end_matches('%')
        .parse()
        .ok()
        .filter(|percent| *percent <= 100)
        .ok_or("name a whole percentage up to 100, such as 95")
}

fn numbered_peers(own: &Address, size: u32) -> Option<(Vec<Address>, Option<Address>)> {
    let label = own.host().split('.').next()?;
    let (name, digits) = label.rsplit_once('-')?;
    let number = u32::from(digits.parse::<u16>().ok().filter(|number| number.to_string() == digits)?);
    let address = |number| own.to_string().replacen(label, &format!("{name}-{number}"), 1).parse().ok();
    let first = number - number % size;
    Some(((first..first + size).map(address).collect::<Option<_>>()?, address(0).filter(|_| first > 0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_numbered_host_names_its_set_and_the_first_node() {
        let pod = |number: &str| format!("https://a-1-{number}.a-1-10.svc:8080").parse::<Address>().unwrap();
        assert_eq!(numbered_peers(&pod("10"), 3), Some((["9", "10", "11"].map(pod).into(), Some(pod("0")))));
        assert_eq!(numbered_peers(&pod("2"), 3), Some((["0", "1", "2"].map(pod).into(), None)));
        assert_eq!(["x", "01"].map(|number| numbered_peers(&pod(number), 3)), [None, None]);
    }
}
