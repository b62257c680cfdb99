//! The build script: compiles a patched copy of the Lua 5.1 in the crate `lua-src`.
//!
//! The files in `patches` are unified diffs. They apply in the order of their names, also by `patch -p1` or quilt.
#![expect(clippy::disallowed_methods, reason = "a build script has no Vfs")]

use std::{
    env,
    error::Error,
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use diffy::patch_set::{ParseOptions, PatchSet};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Makes this program list the sources instead of building them.
const LIST_FLAG: &str = "--list-sources";

fn main() -> Result<()> {
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("Cargo sets OUT_DIR")?);
    let (listed, patched) = (out.join("listed"), out.join("patched"));
    if env::args().any(|argument| argument == LIST_FLAG) {
        return lua_src::Build::new().out_dir(listed).try_build(lua_src::Lua51).map(drop);
    }
    println!("cargo::rerun-if-changed=src/resp/lua/build");
    fs::create_dir_all(&patched)?;
    for file in files(&source_dir(&listed)?, &["c", "h"])? {
        fs::write(patched.join(file.file_name().ok_or("it is a file")?), fs::read(&file)?)?;
    }
    for patch in files(Path::new("src/resp/lua/build/patches"), &["patch"])? {
        apply(&patch, &patched).map_err(|error| format!("{}: {error}", patch.display()))?;
    }
    let mut build = cc::Build::new();
    if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        build.define("LUA_USE_APICHECK", None);
    }
    // Links the whole archive, because the linker sees it before mlua, which needs it.
    build
        .files(files(&patched, &["c"])?)
        .define("LUA_USE_POSIX", None)
        .flag("-fwrapv")
        .opt_level(2)
        .warnings(false)
        .link_lib_modifier("+whole-archive");
    Ok(build.try_compile("lua")?)
}

/// Applies a unified diff to the files of `dir`. Every line of its context must match.
fn apply(patch: &Path, dir: &Path) -> Result<()> {
    for part in PatchSet::parse(&fs::read_to_string(patch)?, ParseOptions::unidiff()) {
        let part = part?;
        let diff = part.patch().as_text().ok_or("the diff is binary")?;
        let name = diff.modified().and_then(|path| path.strip_prefix("b/")).ok_or("a path lacks b/")?;
        let text = diffy::apply(&fs::read_to_string(dir.join(name))?, diff);
        fs::write(dir.join(name), text.map_err(|error| format!("{name}: {error}"))?)?;
    }
    Ok(())
}

/// `lua-src` can only build its sources, and does not say where they are. With `-MM`, each of its object files names its source.
fn source_dir(listed: &Path) -> Result<PathBuf> {
    let flags = format!("{} -MM", env::var("CFLAGS").unwrap_or_default());
    fs::remove_dir_all(listed).ok();
    // The exit status is ignored: the child may fail afterwards, when it archives these files.
    let output = Command::new(env::current_exe()?).arg(LIST_FLAG).env("CFLAGS", flags).output()?;
    let rule = files(&listed.join("lib"), &["o"])
        .unwrap_or_default()
        .iter()
        .find_map(|file| fs::read_to_string(file).ok().filter(|rule| rule.contains("/lapi.c")));
    let dir = rule.as_deref().and_then(|rule| rule.split_once("/lapi.c")?.0.split_once(".o:"));
    let (_, dir) = dir.ok_or_else(|| {
        format!("the C compiler did not list the sources of Lua: {}", String::from_utf8_lossy(&output.stderr))
    })?;
    Ok(dir.replace('\\', "").replace("$$", "$").trim().into())
}

/// The files of a directory with one of these extensions, in a fixed order.
fn files(dir: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>> {
    let mut files = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    files.retain(|file| {
        file.extension().and_then(OsStr::to_str).is_some_and(|extension| extensions.contains(&extension))
    });
    files.sort();
    Ok(files)
}
