//! The command line: all commands and their flags. Without a command the server starts.

use clap::{Parser, Subcommand};

use super::{
    backup, bench,
    cluster::ClusterFlags,
    config::ConfigFlags,
    crash_explore::{self, CrashExploreFlags},
    crash_test::{self, ABOUT, CrashTestFlags},
    dev,
    doctor::{self, DoctorFlags},
    export::{self, ExportFlags},
    generated,
    go_back::{self, GoBackFlags},
    health::{self, HealthFlags},
    import::{self, ImportFlags},
    key::KeyFlags,
    node,
    serve_flags::ServeFlags,
    status, tool,
};
use crate::name;

const EXAMPLES: &str = "\
Examples:
  emberkeep                                   serve on 127.0.0.1:8080, data in ./emberkeep-data
  emberkeep --port 9000 --data-dir /var/lib/emberkeep --max-memory 4GiB
  emberkeep --fsync interval --fsync-interval 50ms
  curl -X PUT -d hello localhost:8080/v1/keys/greeting
  curl localhost:8080/v1/keys/greeting
";

const MORE: &str = "--help shows all settings, examples and exit codes.";

const EXIT_CODES: &str = "\
Exit codes:
  0 stopped cleanly   2 wrong usage or settings   3 cannot listen, cannot connect
  5 refused: the data directory is in use, not one of emberkeep, full or not accessible
  6 damaged data found, or a promise broken in a crash test
  7 the log stopped, usually because the disk failed: unanswered writes may or may not have happened
Commands with other exit codes list them with --help.
";

/// A cache that you can kill -9 and trust.
#[derive(Debug, Parser)]
#[command(name = name::PRODUCT, version, about, before_long_help = EXAMPLES, after_help = MORE, after_long_help = EXIT_CODES)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    pub(super) command: Option<Command>,
    #[command(flatten)]
    pub(super) serve: ServeFlags,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Serve the cache over HTTP and the Redis protocol (the default).
    #[command(after_help = MORE, after_long_help = EXIT_CODES)]
    Serve(ServeFlags),
    /// Serve with the arguments and the configuration file of redis-server.
    #[command(after_help = super::redis_server::USAGE)]
    RedisServer,
    /// Back up the data of a running node. Later backups copy only what is new.
    #[command(after_help = backup::BACKUP)]
    Backup(backup::BackupFlags),
    /// Restore a backup into a new data directory, as of any moment that it covers.
    #[command(after_help = backup::RESTORE)]
    Restore(backup::RestoreFlags),
    /// Check and show the settings that a server starts with.
    Config(ConfigFlags),
    /// Create, list and revoke the API keys of clients.
    Key(KeyFlags),
    /// Show and change the members of a replica set, and the sets of a cluster.
    Cluster(ClusterFlags),
    /// Run a local cluster for development, and restart its nodes when they die.
    #[command(after_help = dev::AFTER)]
    Dev(dev::DevFlags),
    /// Promote a read replica to primary.
    #[command(after_help = node::EXIT_CODES)]
    Promote(node::PromoteFlags),
    /// Show the replicas of a node, and how far behind they are.
    #[command(after_help = node::EXIT_CODES)]
    Replication(node::ReplicationFlags),
    /// Check whether a running server is healthy, such as for a container.
    #[command(after_help = health::EXIT_CODES)]
    Health(HealthFlags),
    /// Show the verdict, the totals and every node, on any topology.
    #[command(after_help = status::EXIT_CODES)]
    Status(status::StatusFlags),
    /// Check this machine's disk, limits, memory, clock and ports.
    #[command(long_about = doctor::ABOUT, after_help = doctor::EXIT_CODES)]
    Doctor(DoctorFlags),
    /// List, verify or repair the log of a data directory.
    Wal(tool::WalFlags),
    /// List or verify the snapshots of a data directory.
    Snapshot(tool::SnapshotFlags),
    /// Identify a file and check whether it is intact.
    Inspect(tool::InspectFlags),
    /// Copy keys from a Redis-compatible server or a file.
    #[command(long_about = import::ABOUT, after_help = import::EXIT_CODES)]
    Import(ImportFlags),
    /// Copy all keys into a Redis dump file, or into lines of JSON.
    #[command(long_about = export::ABOUT, after_help = export::EXIT_CODES)]
    Export(ExportFlags),
    /// Return to a running Redis with all data, during a pause of writes.
    #[command(long_about = go_back::ABOUT, after_help = go_back::EXIT_CODES)]
    GoBack(GoBackFlags),
    /// Kill a server on this disk repeatedly and check every acknowledged write.
    #[command(long_about = ABOUT, after_help = crash_test::EXIT_CODES)]
    CrashTest(CrashTestFlags),
    /// Simulate a power cut after every disk operation, and check the recovery.
    #[command(long_about = crash_explore::ABOUT)]
    CrashExplore(CrashExploreFlags),
    /// Measure the throughput and latency of a server over HTTP or RESP.
    #[command(long_about = bench::ABOUT, after_help = bench::AFTER)]
    Bench(bench::BenchFlags),
    /// Print a script that lets a shell complete commands and flags.
    #[command(after_help = generated::COMPLETIONS)]
    Completions(generated::CompletionsFlags),
    /// Print the manual page, or write a page for each command.
    #[command(after_help = generated::MAN)]
    Man(generated::ManFlags),
}
