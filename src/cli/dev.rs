//! `dev`: a cluster on this machine.

use std::{ffi::OsString, ops::RangeInclusive, path::PathBuf, process::ExitCode};

use clap::Args;

use super::{exit::Failed, settings_of};
use crate::{
    error::Error,
    name,
    placement::autoscale::parse_sets,
    tool::{
        self,
        dev::{self, Options},
    },
};

pub(super) const AFTER: &str = "\
Examples:
  emberkeep dev --sets 2 --nodes 3
  emberkeep dev --autoscale 1..3 -- --max-memory 64MiB --autoscale-shrink-after 1m

Exit codes:
  0 stopped by a signal   2 wrong usage   3 a port is in use   5 a node did not start
";

/// The default distance of a node's primary port from its Redis port.
const PRIMARY_PORT_OFFSET: u16 = 1000;

/// The flags of a node that this command chooses.
const CHOSEN: [&str; 11] = [
    "--port",
    "--resp-port",
    "--primary-port",
    "--data-dir",
    "--node-id",
    "--bind",
    "--peers",
    "--join",
    "--advertise",
    "--replica-of",
    "--autoscale",
];

#[derive(Debug, Args)]
pub(super) struct DevFlags {
    /// Replica sets that share the keys [default: 1, or the minimum of --autoscale]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=100))]
    sets: Option<u8>,
    /// Nodes of each set: one, or three to nine
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// HTTP port of the first node. The others have the next ports
    #[arg(long, default_value_t = 8080, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// Redis port of the first node
    #[arg(long, value_name = "PORT", default_value_t = 6379, value_parser = clap::value_parser!(u16).range(1..))]
    resp_port: u16,
    /// Port of the first node that always leads to the primary, if there is one set [default: --resp-port plus 1000, if free]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    primary_port: Option<u16>,
    /// Start and stop sets as the cluster asks, between this many, such as 1..3
    #[arg(long, value_name = "MIN..MAX", value_parser = parse_sets)]
    autoscale: Option<RangeInclusive<usize>>,
    /// Keep the data of the nodes in this directory [default: a temporary one, which is deleted at the end]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Flags for each node
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<OsString>,
}

pub(super) fn run(flags: DevFlags) -> Result<ExitCode, Failed> {
    dev::run(&options(flags).map_err(Failed::usage)?)?;
    Ok(ExitCode::SUCCESS)
}

fn options(
    DevFlags { sets, nodes, port, resp_port, primary_port, autoscale, data_dir, mut flags }: DevFlags,
) -> Result<Options, Error> {
    if nodes == 2 {
        return Err(Error::invalid("two nodes cannot tell a failure from a partition: use --nodes 1 or 3"));
    }
    let is_given =
        |name: &&str| flags.iter().any(|flag| flag.to_string_lossy().split('=').next() == Some(name));
    if let Some(name) = CHOSEN.into_iter().find(is_given) {
        return Err(Error::invalid(format!("dev chooses {name} for each node, so it cannot follow --")));
    }
    let sets = sets.map_or(autoscale.as_ref().map_or(1, |range| *range.start()), usize::from);
    if autoscale.as_ref().is_some_and(|range| !range.contains(&sets)) {
        return Err(Error::invalid("--sets is outside the range of --autoscale"));
    }
    let (nodes, sets_max) = (usize::from(nodes), autoscale.as_ref().map(|range| *range.end()));
    let count = sets_max.unwrap_or(sets) * nodes;
    if count > nodes && is_given(&"--memory-only") {
        return Err(Error::invalid("several sets need disks: leave out --memory-only"));
    }
    if usize::from(port.abs_diff(resp_port)) < count
        || usize::from(u16::MAX - port.max(resp_port)) + 1 < count
    {
        return Err(Error::invalid(format!(
            "--port and --resp-port each need {count} ports of their own, up to 65535"
        )));
    }
    let has_room = |first: &u16| {
        usize::from(u16::MAX - first) + 1 >= count
            && [port, resp_port].iter().all(|other| usize::from(first.abs_diff(*other)) >= count)
    };
    let primary_port = match primary_port {
        Some(_) if count > nodes => {
            return Err(Error::invalid(
                "--primary-port reaches one set: several need clients of Redis Cluster",
            ));
        }
        Some(first) if !has_room(&first) => {
            return Err(Error::invalid(format!(
                "--primary-port needs {count} ports of its own, up to 65535"
            )));
        }
        Some(first) => Some(first),
        None => resp_port.checked_add(PRIMARY_PORT_OFFSET).filter(|first| {
            count == nodes
                && has_room(first)
                && (*first..=u16::MAX).take(count).all(|port| dev::check_port(port).is_ok())
        }),
    };
    flags.extend(autoscale.map(|range| format!("--autoscale={}..{}", range.start(), range.end()).into()));
    let settings =
        settings_of([name::PRODUCT, "serve"].map(OsString::from).into_iter().chain(flags.clone()).collect())?;
    let api_key = settings.access.operator_key()?.or_else(tool::api_key);
    Ok(Options {
        sets,
        nodes,
        sets_max,
        port,
        resp_port,
        primary_port,
        data_dir,
        flags,
        has_tls: settings.tls.is_some(),
        api_key,
    })
}
