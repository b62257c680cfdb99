//! `import`: translates flags into a run of [`import`](crate::tool::import), and its report into text, JSON and an
//! exit code.

use std::{
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
    time::Duration,
};

use clap::{
    Args as ClapArgs,
    builder::{PossibleValuesParser, TypedValueParser},
};
use emberkeep_client::internal::Address as Place;

use super::{exit::Failed, url::RedisPort};
use crate::{
    error::{Error, Result},
    settings::units::parse_span,
    tool::{
        api_key,
        import::{
            self, Options,
            address::Address,
            follow::{self, Step, seed::Seed, shards::SENTINEL_PASSWORD},
            omissions::{Omission, Omissions},
            origin::Origin,
        },
    },
};

const STATE: &str = "emberkeep-import.state";
/// Exit code: the copy is incomplete.
const PARTLY: u8 = 1;

pub(super) const EXIT_CODES: &str = "\
Exit codes:
  0 the target has everything, except what --allow names; after --cut-over, the source also takes no more writes
  1 incomplete: there is an omission that --allow does not name; or the target refused some keys, or evicted
    some during the import; or the source is a replica without a primary, or serves only some slots; or
    --verify has found differences; or the import that --follow served was aborted
  2 wrong usage, or the state file belongs to another import
  5 a server cannot be reached or refuses: the same command continues from the state file;
    or the target is not emberkeep: nothing was written; or the file cannot be read to its end
  6 the file is damaged
";

pub(super) const ABOUT: &str = "\
Copies the strings, hashes, lists, sets, sorted sets and streams of a Redis-compatible server, or of a file, into a \
running emberkeep, with their TTLs and the function libraries. Databases keep their numbers.

Both servers can be in use during the import. A key that is in the source from the beginning to the end is copied. A key \
that the target has already is compared and not changed, unless --overwrite is given. If the import is interrupted, the same command \
continues where it stopped.

To switch without losing a write, use --follow, then --verify and --cut-over while that runs.

Either side may be any node of a cluster or of a replica set. For these three steps, the source may also be a Sentinel.

A file is an RDB file of Redis or Valkey, or has one JSON object per line, as `emberkeep export` writes them. It may be \
compressed with gzip or zstd. It is checked before the first key is copied: a damaged file changes nothing. \
Input from a pipe is copied as it arrives.";

/// The environment variable with the password of the source, as for redis-cli.
const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";

/// The flags of `import`.
#[derive(Debug, ClapArgs)]
#[command(group = clap::ArgGroup::new("step").conflicts_with_all(["db", "pattern", "overwrite", "allow", "rate", "retries", "state", "json"]))]
pub(super) struct ImportFlags {
    /// Source: a server as redis://[user:password@]host[:port][/db], a file, or - for stdin. Other users of this
    /// machine can see a password on the command line: set REDISCLI_AUTH instead, as for redis-cli (with a user:
    /// redis://user:@host)
    #[arg(value_parser = Origin::parse)]
    source: Origin,
    /// The emberkeep to write to: its HTTP address, or its Redis port as host:port or redis://user:password@host:port
    /// [default: EMBERKEEP_URL, else 127.0.0.1 with EMBERKEEP_RESP_PORT or 6379]
    #[arg(long, visible_alias = "url", value_name = "ADDRESS")]
    to: Option<RedisPort>,
    /// Copy only the database with this number, as /db in the source does [default: all databases]
    #[arg(long, value_name = "DB")]
    db: Option<u32>,
    /// Copy only keys that match this pattern of Redis, such as 'session:*'; not for files [default: all keys]
    #[arg(long = "match", value_name = "GLOB")]
    pattern: Option<String>,
    /// Replace the value of a key that the target has already
    #[arg(long)]
    overwrite: bool,
    /// Exit with 0 despite these omissions, separated by commas: existing keys that differ, keys of types that emberkeep
    /// lacks, function libraries, the protections of BLESS, and the content types of an old emberkeep
    #[arg(long, value_name = "OMISSIONS", value_delimiter = ',', value_parser = one_of(&OMISSIONS))]
    allow: Vec<Omission>,
    /// Maximum number of keys per second [default: no limit]
    #[arg(long, value_name = "KEYS", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Number of reconnects in a row without progress, before it gives up
    #[arg(long, value_name = "COUNT", default_value_t = 8)]
    retries: u32,
    /// File for the progress, from which the same command continues after an interruption; deleted at the end
    #[arg(long, value_name = "FILE", default_value = STATE)]
    state: PathBuf,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// Copy a running server into an empty target, and then repeat each of its writes until the cut-over
    #[arg(long, group = "step")]
    follow: bool,
    /// With --follow: replace what was imported with a new copy
    #[arg(long, requires = "follow", conflicts_with_all = ["verify", "cut_over", "abort"])]
    recopy: bool,
    /// Compare all keys of both servers
    #[arg(long, group = "step")]
    verify: bool,
    /// Make the source refuse writes, wait for its last ones, and open the target for writes
    #[arg(long, group = "step")]
    cut_over: bool,
    /// End --follow without a cut-over, and restore the settings of the source
    #[arg(long, group = "step")]
    abort: bool,
    /// With --cut-over: let the source take writes again if the target is not ready after this time, such as 2s [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = parse_pause, requires = "cut_over", conflicts_with_all = ["follow", "verify", "abort"])]
    max_pause: Option<Duration>,
    #[command(flatten)]
    nodes: RedisNodes,
}

/// The omissions that an import can have.
const OMISSIONS: [Omission; 5] = [
    Omission::Differences,
    Omission::Types,
    Omission::Functions,
    Omission::Protections,
    Omission::ContentTypes,
];

/// Parses the name of one of these omissions.
pub(super) fn one_of(kinds: &'static [Omission]) -> impl TypedValueParser<Value = Omission> {
    PossibleValuesParser::new(kinds.iter().map(|kind| kind.name())).map(move |name: String| {
        *kinds.iter().find(|kind| kind.name() == name).expect("it is a possible value")
    })
}

/// Prints all omissions, and returns whether each is allowed.
pub(super) fn print_omissions(omissions: &Omissions, allowed: &[Omission]) -> bool {
    let mut are_allowed = true;
    for (kind, message) in omissions.messages() {
        let is_allowed = allowed.contains(&kind);
        let remedy =
            if is_allowed { String::new() } else { format!("; to accept that, add --allow {}", kind.name()) };
        writeln!(io::stderr(), "{}: {message}{remedy}", crate::name::PRODUCT).ok();
        are_allowed &= is_allowed;
    }
    are_allowed
}

fn parse_pause(text: &str) -> Result<Duration> {
    let pauses = Duration::from_millis(10)..=Duration::from_secs(86_400);
    Some(parse_span(text)?)
        .filter(|pause| pauses.contains(pause))
        .ok_or_else(|| Error::invalid("a pause lasts from 10ms to 24h"))
}

/// How the tools of a switch find the nodes of Redis.
#[derive(Clone, Debug, ClapArgs)]
pub(super) struct RedisNodes {
    /// The primary's name in Sentinel, if that has several. REDISCLI_SENTINEL_AUTH can hold a [user:]password of the Sentinels
    #[arg(long, value_name = "NAME", requires = "step")]
    master_name: Option<String>,
    /// Another node of Redis by the host name in its certificate, if Redis reports its IP address; may be repeated
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_node, requires = "step")]
    redis_node: Vec<Place>,
    /// A node of Redis that is lost or will never be promoted, and so needs no fence; may be repeated
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_node, requires = "step")]
    skip_node: Vec<Place>,
}

fn parse_node(text: &str) -> Result<Place> {
    Place::of_authority(text, None)
        .ok_or_else(|| Error::invalid("a node is host:port, with [::1] for an IPv6 address"))
}

impl RedisNodes {
    pub(super) fn into_seed(self, role: &'static str, address: Address) -> Result<Seed> {
        let sentinel_login = secret(SENTINEL_PASSWORD)?.map(|text| {
            let (user, password) = text.split_once(':').unwrap_or(("", &text));
            (user.to_owned(), password.to_owned())
        });
        Ok(Seed {
            role,
            address,
            master_name: self.master_name,
            sentinel_login,
            named: self.redis_node,
            skipped: self.skip_node,
        })
    }
}

pub(super) fn run(flags: ImportFlags) -> Result<ExitCode, Failed> {
    let (json, nodes, allowed) = (flags.json, flags.nodes.clone(), flags.allow.clone());
    let steps = [
        (flags.follow, Step::Follow { recopies: flags.recopy }),
        (flags.verify, Step::Verify),
        (flags.cut_over, Step::CutOver { max_pause: flags.max_pause }),
        (flags.abort, Step::Abort),
    ];
    let options = flags.into_options(password()?)?;
    if let Some((_, step)) = steps.into_iter().find(|(is_given, _)| *is_given) {
        return switch(step, &options, nodes);
    }
    let unfinished = import::interrupt::Unfinished::deleted_at_signal(&options)?;
    let (report, doubt, omissions) = import::run(&options, unfinished)?;
    let mut data = report.json();
    data["whole"] = (report.is_whole() && doubt.is_none() && omissions.is_empty()).into();
    data["omissions"] = serde_json::json!(omissions);
    let text = if json { format!("{data}\n") } else { report.text() };
    // A closed stdout does not change the exit code.
    io::stdout().write_all(text.as_bytes()).ok();
    if report.counts.keys() == 0 {
        writeln!(io::stderr(), "{}: the source has no keys to copy", crate::name::PRODUCT).ok();
    }
    if let Some(why) = &doubt {
        writeln!(io::stderr(), "{}: the import may be incomplete: {why}", crate::name::PRODUCT).ok();
    }
    let has_failed = report.counts.refused > 0 || report.counts.evicted > 0 || doubt.is_some();
    Ok(if print_omissions(&omissions, &allowed) && !has_failed {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(PARTLY)
    })
}

fn switch(step: Step, options: &Options, nodes: RedisNodes) -> Result<ExitCode, Failed> {
    let Origin::Server(source @ Address { db: None, .. }) = &options.source else {
        return Err(Error::invalid(
            "this step takes all databases of a running server: name it as redis://host:port",
        )
        .into());
    };
    Ok(print_report(follow::run(step, &nodes.into_seed("source", source.clone())?, &options.target)?))
}

/// Takes the report of a step, and whether it is good news.
pub(super) fn print_report((report, is_good): (String, bool)) -> ExitCode {
    writeln!(io::stdout(), "{report}").ok();
    if is_good { ExitCode::SUCCESS } else { ExitCode::from(PARTLY) }
}

/// The password of the source, if the environment has one.
pub(super) fn password() -> Result<Option<String>> {
    secret(PASSWORD_VARIABLE)
}

fn secret(variable: &str) -> Result<Option<String>> {
    let password = emberkeep_client::internal::input::variable(variable).map(std::ffi::OsString::into_string);
    password.transpose().map_err(|_| Error::invalid(format!("{variable} must be UTF-8")))
}

impl ImportFlags {
    /// `password` is for the source, unless its address has one.
    fn into_options(mut self, password: Option<String>) -> Result<Options> {
        let mut target = RedisPort::find(self.to)?;
        // The target is emberkeep, so the API key is its password.
        target.add_password(api_key());
        let source_db = match &mut self.source {
            Origin::Server(address) => {
                address.add_password(password);
                address.db
            }
            Origin::File(_) | Origin::Stdin => None,
        };
        if target.db.is_some() {
            return Err(Error::invalid("--to must not name a database: databases keep their numbers"));
        }
        if self.pattern.is_some() && !matches!(self.source, Origin::Server(_)) {
            return Err(Error::invalid(
                "--match works only with a server: select lines of NDJSON with grep or jq",
            ));
        }
        let db = match (source_db, self.db) {
            (Some(a), Some(b)) if a != b => {
                return Err(Error::invalid(format!(
                    "the source names database {a} and --db names {b}: give one"
                )));
            }
            (a, b) => a.or(b),
        };
        Ok(Options {
            source: self.source,
            target,
            db,
            pattern: self.pattern,
            overwrite: self.overwrite,
            rate: self.rate,
            retries: self.retries,
            state: self.state,
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{
        super::args::{Args, Command},
        *,
    };

    fn options(argv: &[&str]) -> Result<Options> {
        let argv = ["emberkeep", "import"].into_iter().chain(argv.iter().copied());
        match Args::try_parse_from(argv).unwrap().command {
            Some(Command::Import(flags)) => flags.into_options(None),
            _ => panic!("another command"),
        }
    }

    #[test]
    fn every_flag_reaches_the_import() {
        let given = options(&[
            "redis://old:7/3",
            "--to=new:8",
            "--match=a*",
            "--overwrite",
            "--rate=100",
            "--retries=2",
            "--state=/s",
        ])
        .unwrap();
        assert_eq!((given.source.to_string(), given.target.to_string()), ("old:7".into(), "new:8".into()));
        assert_eq!((given.db, given.pattern.as_deref(), given.overwrite), (Some(3), Some("a*"), true));
        assert_eq!((given.rate, given.retries, given.state), (Some(100), 2, "/s".into()));
    }

    #[test]
    fn a_database_may_be_given_in_either_place_but_not_twice() {
        assert_eq!(options(&["redis://old", "--db=3"]).unwrap().db, Some(3));
        assert_eq!(options(&["redis://old/3", "--db=3"]).unwrap().db, Some(3));
        assert_eq!(options(&["redis://old"]).unwrap().db, None);
        assert!(options(&["redis://old/3", "--db=4"]).unwrap_err().to_string().contains("give one"));
        assert!(options(&["redis://old", "--to=redis://new/1"]).unwrap_err().to_string().contains("--to"));
        assert!(options(&["old.rdb", "--match=a*"]).unwrap_err().to_string().contains("--match"));
    }
}
