//! How flags become settings.

use std::{fmt::Write as _, fs, time::Duration};

use clap::Parser;

use super::{
    super::{
        args::{Args, Command},
        help,
    },
    *,
};
use crate::{
    error::Error,
    node::{Codec, Eviction, Fsync},
    settings::{Bind, Config},
};

fn settings(argv: &[&str]) -> Result<Config> {
    let argv = std::iter::once("emberkeep").chain(argv.iter().copied()).map(Into::into);
    let args = Args::try_parse_from(super::super::argv::normalised(argv))
        .map_err(|e| Error::invalid(e.to_string()))?;
    match args.command {
        Some(Command::Serve(flags)) => flags.config(),
        None => args.serve.config(),
        Some(other) => panic!("no flags of `serve`: {other:?}"),
    }
}

#[test]
fn no_flags_mean_the_defaults() {
    let mut store = Config {
        memory_percent: Some(60),
        has_derived_limit: true,
        binds: vec![Bind { address: [127, 0, 0, 1].into(), is_optional: false }],
        checkpoint_interval: Some(Duration::from_secs(3600)),
        ..Config::default()
    };
    store.resp.as_mut().unwrap().required = true;
    store.engine.max_bytes = crate::system::allowed_memory().map(|allowed| allowed.bytes / 100 * 60);
    store.limits.derived_bytes = store.engine.max_bytes;
    store.engine.eviction = Eviction::NoEviction;
    assert_eq!(settings(&[]).unwrap(), store);
    assert_eq!(settings(&["serve"]).unwrap(), store);
}

#[test]
fn every_flag_reaches_its_setting() {
    let given = settings(&[
        "-port",
        ":9000",
        "--data-dir",
        "/d",
        "--fsync",
        "interval",
        "--fsync-interval",
        "50ms",
        "--halt-grace",
        "1m",
        "--allow-host",
        "a.example,b.example",
        "--allow-host",
        "c.example",
        "--segment-size",
        "1MiB",
        "--checkpoint-size",
        "8MiB",
        "--max-replay",
        "32MiB",
        "--checkpoint-rate",
        "16MiB",
        "--scrub-rate",
        "1MiB",
        "--max-memory",
        "64MiB",
        "-capacity",
        "100",
        "--eviction",
        "lru",
        "--compress",
        "gzip",
        "--compress-level",
        "9",
        "--compress-threshold",
        "4KiB",
    ])
    .unwrap();
    assert_eq!(given.listen.to_string(), "127.0.0.1:9000");
    let engine = given.engine;
    assert_eq!(
        (engine.data_dir, engine.fsync, engine.eviction),
        ("/d".into(), Fsync::Interval, Eviction::Lru)
    );
    assert_eq!(engine.fsync_interval, Duration::from_millis(50));
    assert_eq!((engine.max_bytes, engine.max_items), (Some(64 << 20), Some(100)));
    assert_eq!((engine.segment_bytes, engine.checkpoint_bytes), (1 << 20, 8 << 20));
    let compression = (engine.compress, engine.compress_level, engine.compress_threshold);
    assert_eq!(compression, (Some(Codec::Gzip), Some(9), 4096));
    assert_eq!(settings(&["--compress", "none"]).unwrap().engine.compress, None);
    assert_eq!((engine.max_replay_bytes, engine.checkpoint_bytes_per_sec), (32 << 20, 16 << 20));
    assert_eq!(engine.scrub_bytes_per_sec, 1 << 20);
    assert_eq!(settings(&["--scrub-rate", "0"]).unwrap().engine.scrub_bytes_per_sec, 0);
    let raised = settings(&["--checkpoint-size", "8GiB"]).unwrap().engine;
    assert_eq!(raised.max_replay_bytes, 8 << 30);
    let raised = settings(&["--segment-size", "512MiB"]).unwrap().engine;
    assert_eq!((raised.segment_bytes, raised.checkpoint_bytes), (512 << 20, 512 << 20));
    assert_eq!(given.http.allow_hosts, ["a.example", "b.example", "c.example"]);
    assert_eq!(given.halt_grace, Some(Duration::from_secs(60)));
    assert_eq!(settings(&["--halt-grace", "0"]).unwrap().halt_grace, Some(Duration::ZERO));
    assert_eq!(settings(&["--halt-grace", "none"]).unwrap().halt_grace, None);
    assert_eq!(settings(&["serve", "--max-memory", "none"]).unwrap().engine.max_bytes, None);
    let share = settings(&["--max-memory", "50%"]).unwrap();
    let half = MemoryLimit::Percent(50).bytes().unwrap();
    assert_eq!((share.memory_percent, share.engine.max_bytes), (Some(50), half));
}

#[test]
fn names_that_users_of_redis_know_are_accepted() {
    for (argv, fsync) in [("everysec", Fsync::Interval), ("no", Fsync::Never), ("ALWAYS", Fsync::Always)] {
        assert_eq!(settings(&["--fsync", argv]).unwrap().engine.fsync, fsync, "{argv}");
    }
    assert_eq!(settings(&["--eviction", "allkeys-lru"]).unwrap().engine.eviction, Eviction::Lru);
}

#[test]
fn threads_of_the_http_port_follow_the_flag_or_the_cores() {
    let threads = |argv: &[&str]| settings(argv).map(|settings| settings.http.threads);
    let (cores, peers) =
        (std::thread::available_parallelism().unwrap().get(), "--peers=localhost:1,localhost:2");
    assert_eq!(threads(&[]).unwrap(), cores);
    assert_eq!(threads(&[peers, "--http-threads", "2"]).unwrap(), 2);
    assert!(threads(&["--http-threads", "0"]).unwrap_err().detail().contains("1..=256"));
}

#[test]
fn threads_of_the_redis_port_are_at_least_one_and_need_the_port() {
    assert_eq!(settings(&["--resp-threads", "3"]).unwrap().resp.unwrap().threads, 3);
    assert!(settings(&["--resp-threads", "0"]).unwrap_err().detail().contains("1..=256"));
    let without_port = settings(&["--resp-port", "off", "--resp-threads", "2"]).unwrap_err();
    assert!(without_port.detail().contains("leave out one"), "{without_port}");
}

#[test]
fn a_wrong_value_is_refused_and_says_what_is_right() {
    let table: &[(&[&str], &str)] = &[
        (&["--port", "70000"], "65535"),
        (&["--port", "x"], "65535"),
        (&["--fsync", "sometimes"], "always, interval, never"),
        (&["--fsync-interval", "2h"], "longest interval is 60s"),
        (&["--fsync-interval", "100"], "means seconds: write 100ms"),
        (&["--eviction", "volatile-fifo"], "volatile-lru"),
        (&["--halt-grace", "forever"], "100ms"),
        (&["--halt-grace", "forever"], "none"),
        (&["--segment-size", "32KiB"], "at least 64KiB"),
        (&["--segment-size", "2GiB"], "at most 1GiB"),
        (&["--checkpoint-size", "1MiB"], "at least 67108864"),
        (&["--checkpoint-size", "1MiB"], "--checkpoint-size"),
        (&["--max-replay", "1MiB"], "at least 67108864"),
        (&["--max-replay", "1MiB"], "--max-replay"),
        (&["--checkpoint-rate", "1KiB"], "at least 1048576"),
        (&["--checkpoint-rate", "1KiB"], "--checkpoint-rate"),
        (&["--max-memory", "1KiB"], "at least 65536"),
        (&["--max-memory", "1KiB"], "--max-memory"),
        (&["--max-memory", "0%"], "from 1% to 95%"),
        (&["--max-memory", "120%"], "from 1% to 95%"),
        (&["--max-memory", "lots"], "such as 60%"),
        (&["--max-items", "0"], "--max-items"),
        (&["--compress", "lz4"], "zstd, gzip, none"),
        (&["--compress-level", "20"], "--compress-level of zstd must be from 1 to 19"),
        (&["--compress", "gzip", "--compress-level", "10"], "--compress-level of gzip must be from 1 to 9"),
        (&["--compress-level", "0"], "from 1 to 19"),
        (&["--compress-threshold", "10"], "--compress-threshold in bytes must be from 64"),
        (&["--bind", "0.0.0.0"], "--insecure-no-auth"),
        (&["--allow-host", "http://a.b:80"], "--allow-host takes names without scheme and port"),
        (&["--sentinel-name", "my master"], "--sentinel-name takes"),
        (&["--prot", "1"], "--port"),
    ];
    for (argv, right) in table {
        let error = settings(argv).unwrap_err();
        assert!(error.detail().contains(right), "{argv:?}: {error}");
    }
}

#[test]
fn short_help_fits_a_screen_and_long_help_has_headings() {
    let [short, long] = [help::command().render_help(), help::command().render_long_help()]
        .map(|text| help::wrapped(&text.to_string()));
    assert!(short.lines().count() <= 50 && short.contains("--help"), "{short}");
    assert!(ROWS.iter().all(|row| long.contains(&format!("\n{}:\n", row.section.heading()))), "{long}");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a file of the sources, and no data")]
fn configuration_md_says_what_the_flags_say() {
    const MARK: &str = "<!-- The rest is generated from the flags. -->\n";
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/configuration.md");
    let text = fs::read_to_string(path).unwrap();
    let mut right = text.split_once(MARK).expect("the page has the mark").0.to_owned() + MARK;
    // The introduction of the page explains `--config`, and how to give a list.
    let mut rows = Vec::from_iter(ROWS.iter().filter(|row| row.name != "config"));
    rows.sort_by_key(|row| row.section);
    for rows in rows.chunk_by(|one, next| one.section == next.section) {
        let heading = rows[0].section.heading();
        write!(right, "\n## {heading}\n\n| flag | default | meaning |\n| --- | --- | --- |\n").unwrap();
        for row in rows {
            let (name, arg) = (row.name, &row.arg);
            let help = arg.get_help().unwrap().to_string();
            let (about, default) = help.rsplit_once(" [default: ").unwrap_or((&help, ""));
            let sentences = about.split(". ").filter(|sentence| !sentence.starts_with("Repeat the flag"));
            let about = Vec::from_iter(sentences).join(". ");
            let more = if arg.get_value_delimiter().is_some() { ",…" } else { "" };
            let choices: Vec<_> =
                arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
            let value = match arg.get_value_names() {
                _ if !arg.get_action().takes_values() => String::new(),
                Some([value]) if choices.is_empty() => format!(" {value}"),
                _ => format!(" {}", choices.join("\\|")),
            };
            writeln!(right, "| `--{name}{value}{more}` | {} | {about} |", default.trim_end_matches(']'))
                .unwrap();
        }
    }
    if std::env::var_os("BLESS").is_some() {
        return fs::write(path, &right).unwrap();
    }
    assert!(
        text == right,
        "docs/configuration.md is not what the flags say: BLESS=1 cargo test --lib configuration_md writes it"
    );
}
