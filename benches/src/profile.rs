//! The Cargo profiles of a benchmark and of the server that it measures.

use std::{
    env,
    path::{Path, PathBuf},
};

/// The server: `EMBERKEEP_BIN`, or the build of `EMBERKEEP_PROFILE`, or the build beside this program.
pub(crate) fn server() -> PathBuf {
    let built = || own_dir().with_file_name(chosen()).join("emberkeep");
    env::var_os("EMBERKEEP_BIN").map_or_else(built, PathBuf::from)
}

/// The profile to measure: `EMBERKEEP_PROFILE`, or the profile of this program.
pub fn chosen() -> String {
    env::var("EMBERKEEP_PROFILE").ok().filter(|name| !name.is_empty()).unwrap_or_else(own)
}

/// The command that repeats this run of `binary`, with its profiles.
pub fn command(binary: &str) -> String {
    let (own, chosen) = (own(), chosen());
    let variable = if chosen == own { String::new() } else { format!("EMBERKEEP_PROFILE={chosen} ") };
    let arguments: String = env::args().skip(1).map(|argument| format!(" {argument}")).collect();
    format!("{variable}cargo run {} -p emberkeep-benches --bin {binary} --{arguments}", flag(&own))
}

/// Cargo's flag for the profile whose directory has this name.
pub fn flag(name: &str) -> String {
    match name {
        "release" => "--release".to_owned(),
        "debug" => "--profile=dev".to_owned(),
        _ => format!("--profile={name}"),
    }
}

/// Exits unless this program and the server are release builds. `flag` is the argument that asks for figures to publish.
pub fn require_release(flag: &str) {
    if own() != "release" || chosen() != "release" || !server().with_file_name("").ends_with("release") {
        eprintln!("{flag} writes figures to publish: the benchmark and the server must be in target/release");
        std::process::exit(2);
    }
}

fn own() -> String {
    own_dir().file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn own_dir() -> PathBuf {
    let program = env::current_exe().ok();
    program.as_deref().and_then(Path::parent).expect("the running program has a path").to_owned()
}
