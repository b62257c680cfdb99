//! `export`: translates flags to a run of [`export`](crate::tool::export).

use std::{
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
    time::Duration,
};

use clap::{Args as ClapArgs, ValueEnum};

use super::{
    exit::Failed,
    import::{one_of, password, print_omissions},
    url::RedisPort,
};
use crate::{
    error::{Error, Result},
    name,
    settings::units::{show_bytes, show_span},
    tool::{
        api_key,
        export::{self, Dialect, Exported, Format, Options},
        import::omissions::Omission,
    },
};

pub(super) const EXIT_CODES: &str = "\
Exit codes:
  0 everything is in the file, and each replica set is of one moment, except what --allow names
  1 the file was written, but it has an omission that --allow does not name; or keys may be missing, because the
    source is a replica without a primary or a part of a cluster, or a very large list kept changing during a scan
  2 wrong usage
  5 the server cannot be reached or is not emberkeep, or the file cannot be written: an existing file is unchanged
";

pub(super) const ABOUT: &str = "\
Copies all keys of all databases of a running emberkeep into a file, with their values, expiries and content types. An .rdb file also has the function libraries. From any node of a cluster it copies the whole cluster.

redis-server and valkey-server load an .rdb file as their dump.rdb; if fields of hashes have TTLs, Valkey needs \
--format valkey. An .ndjson file has one JSON object per line. \
`emberkeep import` reads both.

The server can be in use during the export: the file shows each replica set at one moment. That needs an admin key, and \
room beside the file for a second copy of one set. Otherwise the keys are scanned. The file gets its name when it is complete.";

/// The flags of `export`.
#[derive(Debug, ClapArgs)]
pub(super) struct ExportFlags {
    /// File to write, replaced if it exists; - writes to stdout
    file: PathBuf,
    /// The emberkeep to read: its HTTP address, or redis://[user:password@]host[:port][/db]. With /db only that database is
    /// copied. A password can also come from REDISCLI_AUTH [default: EMBERKEEP_URL, else 127.0.0.1 with EMBERKEEP_RESP_PORT or 6379]
    #[arg(long, visible_alias = "url", value_name = "ADDRESS")]
    from: Option<RedisPort>,
    /// Format of the file [default: by its extension, .rdb or .ndjson]
    #[arg(long, value_enum)]
    format: Option<FormatFlag>,
    /// In a cluster, copy only the keys of the node's own replica set
    #[arg(long)]
    one_set: bool,
    /// Exit with 0 despite these omissions, separated by commas: function libraries, the content types of an old emberkeep,
    /// and a scan in place of one moment
    #[arg(long, value_name = "OMISSIONS", value_delimiter = ',', value_parser = one_of(&[Omission::Functions, Omission::ContentTypes, Omission::Scan]))]
    allow: Vec<Omission>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FormatFlag {
    /// One JSON object per line.
    Ndjson,
    /// A dump file of Redis. Valkey loads it too, unless fields of hashes have TTLs.
    Rdb,
    /// A dump file of Valkey 9 and later.
    Valkey,
}

pub(super) fn run(flags: ExportFlags) -> Result<ExitCode, Failed> {
    let (one_set, allowed) = (flags.one_set, flags.allow.clone());
    let dialect = if let Some(FormatFlag::Valkey) = flags.format { Dialect::Valkey } else { Dialect::Redis };
    let (Exported { keys, bytes, elapsed }, doubt, omissions) =
        export::run(&flags.into_options(password()?)?, one_set, dialect)?;
    let took = show_span(Duration::from_millis(elapsed.as_millis() as u64));
    // Stdout may be the export itself.
    writeln!(io::stderr(), "{}: exported {keys} keys, {}, in {took}", name::PRODUCT, show_bytes(bytes)).ok();
    let are_allowed = print_omissions(&omissions, &allowed);
    let Some(doubt) = doubt else {
        return Ok(if are_allowed { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    };
    writeln!(io::stderr(), "{}: the export may be incomplete: {doubt}", name::PRODUCT).ok();
    Ok(ExitCode::FAILURE)
}

impl ExportFlags {
    fn into_options(self, password: Option<String>) -> Result<Options> {
        let mut source = RedisPort::find(self.from)?;
        source.add_password(password.or_else(api_key));
        let by_ending = match self.file.extension().and_then(|ending| ending.to_str()) {
            Some("ndjson") => Some(Format::Ndjson),
            Some("rdb") => Some(Format::Rdb),
            _ => None,
        };
        let given = self.format.map(|format| match format {
            FormatFlag::Ndjson => Format::Ndjson,
            FormatFlag::Rdb | FormatFlag::Valkey => Format::Rdb,
        });
        let format = given.or(by_ending).ok_or_else(|| {
            Error::invalid("the file name does not end in .rdb or .ndjson: choose the format with --format")
        })?;
        let file = Some(self.file).filter(|file| file.as_os_str() != "-");
        Ok(Options { source, format, file })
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
        let argv = ["emberkeep", "export"].into_iter().chain(argv.iter().copied());
        match Args::try_parse_from(argv).unwrap().command {
            Some(Command::Export(flags)) => flags.into_options(None),
            _ => panic!("another command"),
        }
    }

    #[test]
    fn the_format_follows_from_the_flag_or_else_from_the_ending() {
        for (argv, format, file) in [
            (&["a.rdb"][..], Format::Rdb, Some("a.rdb")),
            (&["a.ndjson"], Format::Ndjson, Some("a.ndjson")),
            (&["a", "--format=rdb"], Format::Rdb, Some("a")),
            (&["-", "--format=ndjson"], Format::Ndjson, None),
        ] {
            let given = options(argv).unwrap();
            assert_eq!((given.format, given.file), (format, file.map(PathBuf::from)));
        }
        assert!(options(&["-"]).unwrap_err().to_string().contains("--format"));
        assert_eq!(options(&["a.rdb", "--from=there:7"]).unwrap().source.to_string(), "there:7");
    }
}
