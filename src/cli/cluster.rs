//! `cluster`: the members of a replica set, and the sets of a cluster.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use clap::{Args, Subcommand};
use emberkeep_client::internal::Address;
use emberkeep_storage::{
    Components, Settings,
    internal::{
        holds_data,
        vfs::{Vfs, os::OsVfs},
    },
};

use super::{
    exit::Failed,
    node::{print, show},
    url::UrlFlag,
};
use crate::{
    error::{Code, Error, Result},
    node::{
        role::{Decision, origin::Origin},
        upgrade::FORMAT_MAX,
    },
    placement::zone_policy::parse_zone,
    replica_set,
    tool::{cluster, zone_commands},
};

const ABOUT: &str = "\
If a node has lost its disk, start it with an empty directory and the same flags as before. It waits until you run
  emberkeep cluster add http://THAT-NODE:8080
If the server requires API keys, set EMBERKEEP_KEY to one with the role admin.

Examples:
  emberkeep cluster status
  emberkeep cluster add http://cache4:8080
  emberkeep cluster add http://cache2:8080 http://cache3:8080
  emberkeep cluster replace cache2 http://cache5:8080
  emberkeep cluster transfer cache3
  emberkeep cluster weight 2 0
  emberkeep cluster upgrade
  emberkeep cluster zones --primary east --voting east
  emberkeep cluster switch west
  emberkeep cluster recover --zone west --url http://west1:8080

If most nodes are lost for good, stop those that are left, and run on one of them
  emberkeep cluster recover --data-dir DIR --accept-data-loss
Then start it alone, or with --peers and other nodes that have empty directories.

A restored or copied directory is detached: its server talks to no other node. To replace a lost original with it, run
  emberkeep cluster attach --data-dir DIR
";

const STATUS_CODES: &str = "\
Exit codes:
  0 every set takes writes   1 a set takes none
  2 the node refuses   3 the node does not answer: name another one with --url
";
/// Exit code of `status` if there is no primary.
const NO_PRIMARY: u8 = 1;

/// The members of a replica set, and the sets that share all keys.
#[derive(Debug, Args)]
#[command(arg_required_else_help = true, after_help = ABOUT)]
pub(super) struct ClusterFlags {
    #[command(subcommand)]
    command: Cluster,
    #[command(flatten)]
    url: UrlFlag,
}

#[derive(Debug, Subcommand)]
enum Cluster {
    /// Show the members and the primary, and how far behind the others are.
    #[command(after_help = STATUS_CODES)]
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Add a node that was started with --peers and waits. It replaces a member with the same name or address. With two
    /// such nodes, a single node becomes a replica set while it serves.
    Add {
        /// Address of the node, such as http://cache4:8080
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<Address>,
    },
    /// Replace a node, whether it works or not, by one that was started with --peers and waits.
    Replace {
        /// Name of the old node, as status shows it
        name: String,
        /// Address of the new node
        node: Address,
    },
    /// Make another node the primary. No write is lost.
    Transfer {
        /// Name of the node, as status shows it
        name: String,
    },
    /// Change a replica set's share of the keys: weight 2 gets twice as many keys as weight 1. With 0 all its keys
    /// move to the other sets; then it can be stopped.
    Weight {
        /// Number of the replica set, as status shows it
        set: u16,
        /// Weight, from 0 to 100
        weight: u32,
    },
    /// Remove a replica set whose disks are all lost. The other sets take over its share of the keys, which is empty
    /// at first.
    Forget {
        /// Number of the replica set, as status shows it
        set: u16,
        /// Confirm that the entries of this set are lost
        #[arg(long, required = true)]
        accept_data_loss: bool,
    },
    /// Raise the format version of all replica sets, or of a single node. There is no way back.
    Upgrade {
        /// The new format version. Release 0.3.0 reads up to 4
        #[arg(long, value_name = "VERSION", default_value_t = FORMAT_MAX)]
        to: u16,
    },
    /// Choose the zones that vote, and the one in which the primaries belong. Without flags, show the setting.
    Zones {
        /// Zone of the primaries [default: any]
        #[arg(long, value_name = "ZONE", value_parser = parse_zone)]
        primary: Option<String>,
        /// Zones that vote, separated by commas. The members of the others only follow [default: all]
        #[arg(long, value_name = "ZONES", value_delimiter = ',', value_parser = parse_zone)]
        voting: Vec<String>,
        /// Let all zones vote and lead
        #[arg(long, conflicts_with_all = ["primary", "voting"])]
        reset: bool,
    },
    /// Move the primaries to another zone, and the votes too if it has none. No write is lost.
    Switch {
        /// The new zone of the primaries
        #[arg(value_parser = parse_zone)]
        zone: String,
    },
    /// Recover when most voters are lost for good: continue with the members of one zone, or make the directory of a stopped
    /// node independent of its replica set.
    Recover {
        /// Data directory of the stopped node
        #[arg(long, value_name = "DIR", required_unless_present = "zone", requires = "accept_data_loss")]
        data_dir: Option<PathBuf>,
        /// Zone that has survived; --url names a node there. Without --accept-data-loss it only shows what would be kept
        #[arg(long, value_parser = parse_zone, conflicts_with = "data_dir")]
        zone: Option<String>,
        /// Confirm that acknowledged writes are lost if only the lost nodes had them
        #[arg(long)]
        accept_data_loss: bool,
        /// Recover although keys of some slots are missing, most members of a set in that zone do not answer, or a node is still starting
        #[arg(long, conflicts_with = "data_dir")]
        allow_missing: bool,
    },
    /// Let a restored or copied directory replace its original, from its next startup on. Stop the original first.
    Attach {
        /// Data directory of the copy
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Mark a directory as a copy that talks to no other node, from its next startup on. Use it on disk snapshots.
    Detach {
        /// Data directory of the copy
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Remove a node from the replica set. `add` can take it back.
    Remove {
        /// Name of the node, as status shows it
        name: String,
    },
}

pub(super) fn run(flags: ClusterFlags) -> Result<ExitCode, Failed> {
    let ClusterFlags { command, url } = flags;
    let url = url.address()?;
    print(match command {
        Cluster::Status { json } => {
            let (text, has_primary) = match cluster::status(&url, json) {
                Ok(status) => status,
                Err(error) => return print(Err(error)),
            };
            show(&text);
            return Ok(if has_primary { ExitCode::SUCCESS } else { ExitCode::from(NO_PRIMARY) });
        }
        Cluster::Add { nodes } => cluster::add(&url, &nodes),
        Cluster::Replace { name, node } => cluster::replace(&url, &name, &node),
        Cluster::Remove { name } => cluster::remove(&url, &name),
        Cluster::Transfer { name } => cluster::transfer(&url, &name),
        Cluster::Weight { set, weight } => cluster::weigh(&url, set, weight),
        Cluster::Forget { set, .. } => cluster::forget(&url, set),
        Cluster::Upgrade { to } => cluster::upgrade(&url, to),
        Cluster::Zones { primary: None, voting, reset: false } if voting.is_empty() => {
            zone_commands::show(&url)
        }
        Cluster::Zones { primary, voting, .. } => zone_commands::set(&url, primary.as_deref(), &voting),
        Cluster::Switch { zone } => zone_commands::switch(&url, &zone),
        Cluster::Recover { zone: Some(zone), accept_data_loss, allow_missing, .. } => {
            zone_commands::recover(&url, &zone, accept_data_loss, allow_missing)
        }
        Cluster::Recover { data_dir, .. } => recover(data_dir.expect("clap requires it without a zone")),
        Cluster::Attach { data_dir } => mark(
            &data_dir,
            &Origin::Forced,
            "attached: at its next startup without --replica-of it takes the place of its original, unless that answers.\n\
             The writes that only the original has are lost, and the data may get format version 5",
        ),
        Cluster::Detach { data_dir } => mark(
            &data_dir,
            &Origin::by_operator(),
            "detached: from its next startup on it talks to no other node",
        ),
    })
}

/// Needs no lock: a server uses the mark only at startup.
fn mark(data_dir: &Path, origin: &Origin, effect: &str) -> Result<String> {
    if !holds_data(&OsVfs, data_dir).map_err(Error::from_engine)? {
        return Err(Error::invalid(format!("this is not a data directory, dir={}", data_dir.display())));
    }
    let vfs: Arc<dyn Vfs> = Arc::new(OsVfs);
    if Origin::find(&vfs, data_dir, None)? == Origin::repaired()
        && Decision::load(&*vfs, data_dir)?.is_follower()
    {
        let what = "a repair has given up keys of this directory, so it stays detached: start the node with an empty one. If no \
                    other node has the data, first run `cluster recover` on a member, or delete the file ROLE of a replica";
        return Err(Error::invalid(format!("{what}, dir={}", data_dir.display())));
    }
    origin.save(&OsVfs, data_dir, None)?;
    Ok(format!("{} is {effect}\n", data_dir.display()))
}

fn recover(data_dir: PathBuf) -> Result<String> {
    let components = Components::os().map_err(|e| Error::new(Code::Io, e.to_string()))?;
    // Without a memory limit, so that nothing is evicted.
    let settings = Settings { max_bytes: None, ..Settings::new(&data_dir) };
    let position = replica_set::recover::recover(settings, components)?;
    Ok(format!(
        "{} does not belong to a replica set any more, and has all writes up to lsn {}\n\
         Later writes of that set are lost. Its next startup may raise the data to format version 5\n",
        data_dir.display(),
        position.lsn
    ))
}
