//! `go-back`: translates flags into a step of [`go_back`](crate::tool::go_back).

use std::process::ExitCode;

use clap::Args as ClapArgs;

use super::{
    exit::Failed,
    import::{RedisNodes, password, print_report},
    url::RedisPort,
};
use crate::{
    error::Error,
    tool::{
        api_key,
        go_back::{self, Step},
        import::address::Address,
    },
};

pub(super) const EXIT_CODES: &str = "\
Exit codes:
  0 the step is done; after --copy, Redis has all data and is the only side that takes writes
  1 the two sides differ after --copy, or --abort could not fence a node of Redis
  2 wrong usage
  5 a server cannot be reached or refuses: the message says which side takes writes
";

pub(super) const ABOUT: &str = "\
Returns from emberkeep to a running Redis or Valkey, with a pause of writes. Run it with --stop-writes, and then with --copy.

The copy replaces all keys and functions of Redis, includes popped jobs that may not have been delivered, and is compared with \
emberkeep. It lifts the fence that `import --cut-over` has left. Until it is complete, --abort resumes the writes of emberkeep.";

/// The flags of `go-back`.
#[derive(Debug, ClapArgs)]
#[command(group = clap::ArgGroup::new("step").required(true))]
pub(super) struct GoBackFlags {
    /// Any node of the emberkeep: its HTTP address, or its Redis port as host:port or redis://user:password@host:port
    /// [default: EMBERKEEP_URL, else 127.0.0.1 with EMBERKEEP_RESP_PORT or 6379]
    #[arg(long, visible_alias = "url", value_name = "ADDRESS")]
    from: Option<RedisPort>,
    /// Any node or Sentinel of the Redis, as redis://[user:password@]host[:port]. The password can also come from REDISCLI_AUTH
    #[arg(long, value_name = "ADDRESS", value_parser = Address::parse)]
    to: Option<Address>,
    /// Make emberkeep refuse writes, after checking the Redis in --to
    #[arg(long, group = "step")]
    stop_writes: bool,
    /// Replace all data of Redis, compare both sides, and open Redis for writes
    #[arg(long, group = "step", requires = "to")]
    copy: bool,
    /// Fence Redis again, and resume the writes of emberkeep
    #[arg(long, group = "step")]
    abort: bool,
    /// Continue although Redis may have writes that emberkeep lacks
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    nodes: RedisNodes,
}

pub(super) fn run(flags: GoBackFlags) -> Result<ExitCode, Failed> {
    let mut from = RedisPort::find(flags.from)?;
    from.add_password(api_key());
    if from.db.or(flags.to.as_ref().and_then(|to| to.db)).is_some() {
        return Err(Error::invalid("the way back takes all databases: name none in --from or --to").into());
    }
    let redis = flags.to.map(|mut address| {
        address.add_password(password()?);
        flags.nodes.into_seed("Redis", address)
    });
    let step = match (flags.stop_writes, flags.copy) {
        (true, _) => Step::StopWrites,
        (_, true) => Step::Copy,
        _ => Step::Abort,
    };
    Ok(print_report(go_back::run(step, &from, redis.transpose()?.as_ref(), flags.force)?))
}
