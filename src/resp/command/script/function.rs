//! `FUNCTION`: the libraries of the data set.

use std::{collections::HashSet, sync::Arc, time::Duration};

use super::cache::{budget, fail_of, kill};
use crate::{
    error::{Error, Result as NodeResult},
    glob,
    node::{
        AckBarrier,
        functions::{Functions, Library, is_valid_name},
    },
    rdb::payload,
    resp::{
        command::{admin::waiting::Waiting, options::Words, scan, subcommand::other_subcommand},
        fail::{Done, Fail},
        lua::{self, Abort, Failure},
        session::Session,
        shared::Shared,
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// How long a library may take to register its functions.
const LOAD_TIME: Duration = Duration::from_millis(500);

pub(super) fn function<'a>(
    shared: &'a Arc<Shared>,
    session: &'a mut Session,
    args: Args<'a>,
    reply: &'a mut Reply<'_>,
) -> Waiting<'a> {
    Box::pin(async move {
        let node = &shared.node;
        if ["LOAD", "RESTORE", "DELETE", "FLUSH"].iter().any(|word| is(&args[1], word)) {
            check_writer(shared, session)?;
        }
        match (&args[1], args.len()) {
            (w, 3..) if is(w, "LOAD") => return load(shared, args, reply).await,
            (w, 3 | 4) if is(w, "RESTORE") => restore(shared, args).await?,
            (w, 3) if is(w, "DELETE") => node.config().change_functions(|all| delete(all, &args[2])).await?,
            (w, 2 | 3) if is(w, "FLUSH") => {
                if args.get(2).is_some_and(|word| !is(word, "SYNC") && !is(word, "ASYNC")) {
                    return Err(Fail::text("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
                }
                node.config().change_functions(|all| add(all, Vec::new(), Conflict::Flush)).await?;
            }
            (w, _) if is(w, "LIST") => return list(&*current(shared).await?, args, reply),
            (w, 2) if is(w, "DUMP") => {
                let functions = current(shared).await?;
                reply.bulk(&payload::of_functions(
                    functions.libraries.iter().map(|library| library.code.as_bytes()),
                ));
                return Ok(());
            }
            (w, 2) if is(w, "STATS") => {
                stats(&*current(shared).await?, reply);
                return Ok(());
            }
            (w, 2) if is(w, "KILL") => return kill(shared, reply),
            _ => return other_subcommand("FUNCTION", args, reply),
        }
        reply.ok();
        Ok(())
    })
}

/// During an import, only the importing connections may change functions. Afterwards, only the other connections may.
fn check_writer(shared: &Shared, session: &Session) -> Done {
    match (
        shared.node.import_mode().is_importing(),
        session.client.imports.load(std::sync::atomic::Ordering::Relaxed),
    ) {
        (true, false) => Err(Fail::IMPORTING),
        (false, true) => Err(Fail::error(format_args!("{}", crate::node::import_mode::STALE))),
        _ => Ok(()),
    }
}

/// Returns the functions once they are durable.
async fn current(shared: &Shared) -> Result<Arc<Functions>, Fail> {
    let mut barrier = AckBarrier::default();
    let functions = shared.node.config().functions(&mut barrier)?;
    shared.node.log().wait_for(barrier).await?;
    Ok(functions)
}

/// What happens to the libraries that exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Conflict {
    Refuse,
    /// Libraries with the name of a new one are deleted.
    Replace,
    /// All libraries are deleted.
    Flush,
}

async fn load(shared: &Shared, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let options = args.range(2, args.len() - 1);
    if let Some(word) = options.iter().find(|word| !is(word, "REPLACE")) {
        return Err(Fail::error(format_args!(
            "Unknown option given: {}",
            word[..word.len().min(128)].escape_ascii()
        )));
    }
    let library = compile(shared, &args[args.len() - 1])?;
    let name = library.name.clone();
    store(shared, vec![library], if options.len() > 0 { Conflict::Replace } else { Conflict::Refuse })
        .await?;
    reply.bulk(name.as_bytes());
    Ok(())
}

async fn restore(shared: &Shared, args: Args<'_>) -> Done {
    let conflict = match args.get(3).unwrap_or(b"APPEND") {
        w if is(w, "APPEND") => Conflict::Refuse,
        w if is(w, "REPLACE") => Conflict::Replace,
        w if is(w, "FLUSH") => Conflict::Flush,
        _ => {
            return Err(Fail::error(
                "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
    };
    let codes = payload::functions(&args[2], shared.node.storage().settings().max_value_bytes as u64);
    let mut libraries = Vec::new();
    for code in codes.ok_or_else(|| Fail::error("DUMP payload version or checksum are wrong"))? {
        libraries.push(compile(shared, &code)?);
        tokio::task::yield_now().await;
    }
    store(shared, libraries, conflict).await
}

async fn store(shared: &Shared, libraries: Vec<Library>, conflict: Conflict) -> Done {
    Ok(shared.node.config().change_functions(|all| add(all, libraries, conflict)).await?)
}

/// Runs the code of a library, to learn its name and its functions.
fn compile(shared: &Shared, code: &[u8]) -> Result<Library, Fail> {
    let budget = budget(shared, LOAD_TIME)?;
    let (line, _) = lua::split_shebang(code).ok_or_else(|| Fail::error("Missing library metadata"))?;
    let mut words = line[2..].split_ascii_whitespace();
    if let Some(engine) =
        Some(words.next().unwrap_or_default()).filter(|engine| !engine.eq_ignore_ascii_case("lua"))
    {
        return Err(Fail::error(format_args!("Engine '{engine}' not found")));
    }
    let mut name = None;
    for word in words {
        let value = word
            .strip_prefix("name=")
            .ok_or_else(|| Fail::error(format_args!("Invalid metadata value given: {word}")))?;
        if name.replace(value.trim_matches('"')).is_some() {
            return Err(Fail::error("Invalid metadata value, name argument was given multiple times"));
        }
    }
    let name = name.ok_or_else(|| Fail::error("Library name was not given"))?.to_owned();
    if !is_valid_name(&name) {
        let what = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";
        return Err(Fail::error(what));
    }
    let text = str::from_utf8(code)
        .map_err(|_| Fail::error("the code of a library must be UTF-8: escape other bytes"))?;
    match lua::functions_of(code, &budget) {
        Ok(functions) if functions.is_empty() => Err(Fail::error("No functions registered")),
        Ok(functions) => Ok(Library { name, code: text.to_owned(), functions }),
        Err(Failure::Aborted(Abort::Time)) => Err(Fail::error("FUNCTION LOAD timeout")),
        Err(failure) => Err(fail_of(failure, &budget)),
    }
}

fn add(all: &mut Vec<Library>, new: Vec<Library>, conflict: Conflict) -> NodeResult<()> {
    all.retain(|old| match conflict {
        Conflict::Refuse => true,
        Conflict::Replace => new.iter().all(|library| library.name != old.name),
        Conflict::Flush => false,
    });
    all.extend(new);
    let (mut libraries, mut functions) = (HashSet::new(), HashSet::new());
    if let Some(library) = all.iter().find(|library| !libraries.insert(&library.name)) {
        return Err(Error::invalid(format!("Library '{}' already exists", library.name)));
    }
    let mut named = all.iter().flat_map(|library| &library.functions);
    match named.find(|function| !functions.insert(function.name.to_ascii_lowercase())) {
        Some(function) => Err(Error::invalid(format!("Function {} already exists", function.name))),
        None => Ok(()),
    }
}

fn delete(all: &mut Vec<Library>, name: &[u8]) -> NodeResult<()> {
    let number = all.iter().position(|library| library.name.as_bytes() == name);
    number.map(|number| drop(all.remove(number))).ok_or_else(|| Error::invalid("Library not found"))
}

fn list(functions: &Functions, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (mut words, mut pattern, mut has_code) = (Words::new(args, 2), None, false);
    while let Some(word) = words.next() {
        match word {
            w if is(w, "WITHCODE") && !has_code => has_code = true,
            w if is(w, "LIBRARYNAME") && pattern.is_none() => {
                pattern = Some(scan::checked(
                    words.next().ok_or_else(|| Fail::error("library name argument was not given"))?,
                )?);
            }
            w => {
                return Err(Fail::error(format_args!(
                    "Unknown argument {}",
                    w[..w.len().min(128)].escape_ascii()
                )));
            }
        }
    }
    let is_wanted = |library: &&Arc<Library>| {
        pattern.is_none_or(|pattern| glob::matches(pattern, library.name.as_bytes()))
    };
    let wanted: Vec<_> = functions.libraries.iter().filter(is_wanted).collect();
    reply.array(wanted.len());
    for library in wanted {
        reply.map(3 + usize::from(has_code));
        reply.bulks(["library_name", &library.name, "engine", "LUA", "functions"]);
        reply.array(library.functions.len());
        for function in &library.functions {
            reply.map(3);
            reply.bulks(["name", &function.name, "description"]);
            reply.bulk_or_nil(function.description.as_deref().map(str::as_bytes));
            reply.bulk(b"flags");
            reply.set(function.flags.len());
            function.flags.iter().for_each(|flag| reply.simple(flag));
        }
        if has_code {
            reply.bulks(["library_code", &library.code]);
        }
    }
    Ok(())
}

/// `running_script` is always nil: any number of them may run at a time.
fn stats(functions: &Functions, reply: &mut Reply<'_>) {
    reply.map(2);
    reply.bulk(b"running_script");
    reply.nil();
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    for (name, count) in
        [("libraries_count", functions.libraries.len()), ("functions_count", functions.count())]
    {
        reply.bulk(name.as_bytes());
        reply.int(count as i64);
    }
}
