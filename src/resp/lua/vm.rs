//! Compiles and runs scripts. Each thread has one Lua state, and drops it when a script reaches a limit.

use std::{cell::Cell, rc::Rc, sync::Arc};

use mlua::{Error, Function, Lua, LuaOptions, StdLib, Table, Value, chunk::ChunkMode};

use super::{
    calls,
    guard::{Abort, Budget, Guard},
    library::{self, Settings},
    patched::{read_only, reset_collector},
    register::{Registered, register_function},
    server::{self, Buffers, Refusal, Server, with_server},
    source::{Source, split_shebang},
};
use crate::{
    node::{
        access::Grant,
        functions::{FunctionInfo, Library},
    },
    resp::wire::{reply::Reply, request::Args},
};

/// The memory that a state may keep between runs, in addition to that of a run. Beyond it the state is replaced.
const KEPT_MAX: usize = 32 << 20;
/// The most library instances that a state keeps.
const INSTANCES_MAX: usize = 200;
/// The longest text of an error.
const ERROR_LEN_MAX: usize = 64 << 10;
/// Caught errors of fewer bytes than this cause no garbage collection.
const ERROR_GARBAGE_MIN: usize = 1 << 20;
/// Lua's message for an allocation that has failed.
const NO_MEMORY: &[u8] = b"not enough memory";

const SCRIPT_CHUNK: &str = "@user_script";
const LIBRARY_CHUNK: &str = "@user_function";

thread_local!(static VM: Cell<Option<Box<Vm>>> = const { Cell::new(None) });

/// The script or function to run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Program<'a> {
    Script(&'a Source),
    /// A function. Each API key has its own instance of a library, because its local variables outlast a call.
    Function {
        library: &'a Arc<Library>,
        name: &'a str,
        caller: Option<&'a Arc<Grant>>,
    },
}

/// Why a script has no result.
#[derive(Debug)]
pub(crate) enum Failure {
    /// An error reply. The script's earlier writes are kept.
    Error(String),
    /// The script was aborted, and its writes must be dropped.
    Aborted(Abort),
}

/// Checks that a script compiles.
pub(crate) fn check(source: &Source, budget: &Budget) -> Result<(), Failure> {
    with_vm(budget, |vm| vm.script(source).map(drop))
}

/// Loads a library, to learn its functions.
pub(crate) fn functions_of(code: &[u8], budget: &Budget) -> Result<Vec<FunctionInfo>, Failure> {
    with_vm(budget, |vm| vm.load_library(code).map(|registered| registered.functions))
}

/// Runs a program with its keys and arguments, and writes its result.
pub(crate) fn run(
    program: Program<'_>,
    given: [Args<'_>; 2],
    budget: &Budget,
    server: &mut dyn Server,
    reply: &mut Reply<'_>,
) -> Result<(), Failure> {
    with_vm(budget, |vm| vm.run(program, given, server, reply))
}

fn with_vm<T>(budget: &Budget, work: impl FnOnce(&mut Vm) -> Result<T, Failure>) -> Result<T, Failure> {
    // After a panic the state is not put back.
    let mut vm = VM.take().map_or_else(|| Vm::new().map(Box::new), Ok)?;
    vm.guard.begin(budget);
    vm.lua.set_memory_limit(vm.lua.used_memory().saturating_add(budget.memory))?;
    let result = work(&mut vm);
    let result = vm.guard.aborted().map_or(result, |why| Err(Failure::Aborted(why)));
    let has_limit = matches!(result, Err(Failure::Aborted(why)) if why != Abort::ByServer);
    if !has_limit && vm.settings.has_tuned_collector.take() {
        reset_collector(&vm.lua)?;
    }
    if !has_limit && vm.is_small() {
        VM.set(Some(vm));
    }
    result
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match cause(&error) {
            Error::MemoryError(_) => Failure::Aborted(Abort::Memory),
            cause if cause.downcast_ref::<Refusal>().is_some() => Failure::Error(message(cause)),
            cause => Failure::Error(format!("ERR {}", message(cause))),
        }
    }
}

fn cause(error: &Error) -> &Error {
    match error {
        Error::CallbackError { cause: inner, .. } => cause(inner),
        error => error,
    }
}

fn tracebacks_len(error: &Error) -> usize {
    match error {
        Error::CallbackError { traceback, cause } => traceback.len() + tracebacks_len(cause),
        _ => 0,
    }
}

fn message(cause: &Error) -> String {
    match cause {
        Error::RuntimeError(text) | Error::SyntaxError { message: text, .. } => text.clone(),
        cause => cause.to_string(),
    }
}

/// The value of an error, as a script that has caught it sees it: errors of commands and libraries are strings.
/// `garbage` counts the bytes of such errors: Lua owns them, but does not know their size.
fn caught(lua: &Lua, guard: &Guard, garbage: &Cell<usize>, problem: Value) -> mlua::Result<Value> {
    guard.check()?;
    match problem {
        Value::String(text) if *text.as_bytes() == *NO_MEMORY => Err(guard.abort(Abort::Memory)),
        Value::Error(error) => match cause(&error) {
            Error::MemoryError(_) => Err(guard.abort(Abort::Memory)),
            cause => {
                let text = message(cause);
                garbage.update(|bytes| bytes + text.len() + tracebacks_len(&error));
                if garbage.get() > ERROR_GARBAGE_MIN.max(lua.used_memory() / 4) {
                    garbage.set(0);
                    lua.gc_collect()?;
                }
                lua.create_string(text).map(Value::String)
            }
        },
        Value::Table(table) => {
            Ok(Some(table.raw_get("err")?).filter(Value::is_string).unwrap_or(Value::Table(table)))
        }
        problem => Ok(problem),
    }
}

/// The reply to an error that nothing has caught.
fn uncaught(problem: Value) -> Failure {
    let cut = |text: &[u8]| String::from_utf8_lossy(&text[..text.len().min(ERROR_LEN_MAX)]).into_owned();
    Failure::Error(match problem {
        Value::Error(error) => return (*error).into(),
        Value::String(text) if *text.as_bytes() == *NO_MEMORY => return Failure::Aborted(Abort::Memory),
        Value::String(text) => format!("ERR {}", cut(&text.as_bytes())),
        Value::Table(table) => match table.raw_get("err") {
            Ok(Value::String(text)) => cut(&text.as_bytes()),
            _ => "ERR unknown error".to_owned(),
        },
        Value::Integer(number) => format!("ERR {number}"),
        Value::Number(number) => format!("ERR {number}"),
        problem => format!("ERR {}", problem.type_name()),
    })
}

/// The line of the innermost function that a client has written.
fn current_line(lua: &Lua) -> Option<usize> {
    let line_at = |level| {
        lua.inspect_stack(level, |frame| {
            let is_own =
                frame.source().source.is_some_and(|name| name == SCRIPT_CHUNK || name == LIBRARY_CHUNK);
            frame.current_line().filter(|_| is_own)
        })
    };
    (1..20).map_while(line_at).flatten().next()
}

/// A library that is loaded for one API key.
struct Instance {
    library: Arc<Library>,
    caller: Option<Arc<Grant>>,
}

struct Vm {
    lua: Lua,
    guard: Rc<Guard>,
    settings: Rc<Settings>,
    /// Where the last error was raised.
    line: Rc<Cell<Option<usize>>>,
    globals: Table,
    load_library: Function,
    note_line: Function,
    buffers: Buffers,
    /// Scripts by their digests, and the callbacks of instances by their numbers. Rust can hold only 8,000 Lua values.
    loaded: Table,
    instances: Vec<Instance>,
}

impl Vm {
    fn new() -> mlua::Result<Vm> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        let (guard, settings, line) = (Guard::install(&lua)?, Rc::default(), Rc::<Cell<_>>::default());
        let host = library::table(&lua, &guard, &settings)?;
        host.set("redis", calls::with_commands(&lua, server::table(&lua, &guard)?)?)?;
        let own = guard.clone();
        let register = move |lua: &Lua, values| register_function(lua, &own, values);
        host.set("register_function", lua.create_function(register)?)?;
        let (own, garbage) = (guard.clone(), Cell::new(0));
        host.set("caught", lua.create_function(move |lua, problem| caught(lua, &own, &garbage, problem))?)?;
        let own = guard.clone();
        host.set("is_aborted", lua.create_function(move |_, ()| Ok(own.check().is_err()))?)?;
        host.set("read_only", lua.create_function(read_only)?)?;
        let noted = line.clone();
        let note_line = move |lua: &Lua, ()| Ok(noted.replace(current_line(lua)));
        host.set("note_line", lua.create_function(note_line)?)?;
        let (globals, load_library, note_line) =
            lua.load(include_str!("sandbox.lua")).set_name("=sandbox").call(host)?;

        let (loaded, instances) = (lua.create_table()?, Vec::new());
        Ok(Vm {
            lua,
            guard,
            settings,
            line,
            globals,
            load_library,
            note_line,
            buffers: Buffers::default(),
            loaded,
            instances,
        })
    }

    /// Whether the state is small enough to keep, after a garbage collection if needed.
    fn is_small(&self) -> bool {
        let fits = |max| self.lua.used_memory() <= max;
        self.instances.len() <= INSTANCES_MAX
            && (fits(KEPT_MAX) || self.lua.gc_collect().is_ok() && fits(KEPT_MAX / 2))
    }

    fn compile(&self, name: &str, text: &[u8], what: &str) -> Result<Function, Failure> {
        let chunk = self.lua.load(text).set_name(name).set_mode(ChunkMode::Text);
        let compiled = chunk.set_environment(self.globals.clone()).into_function();

        compiled.map_err(|error| match error {
            Error::MemoryError(_) => error.into(),
            error => Failure::Error(format!("ERR Error compiling {what}: {}", message(&error))),
        })
    }

    fn script(&self, source: &Source) -> Result<Function, Failure> {
        if let Some(compiled) = self.loaded.raw_get(&*source.digest)? {
            return Ok(compiled);
        }
        let compiled = self.compile(SCRIPT_CHUNK, &source.body, "script (new function)")?;
        self.loaded.raw_set(&*source.digest, &compiled)?;
        Ok(compiled)
    }

    fn load_library(&self, code: &[u8]) -> Result<Registered, Failure> {
        let chunk =
            self.compile(LIBRARY_CHUNK, split_shebang(code).map_or(code, |(_, body)| body), "function")?;
        self.lua.set_app_data(Registered { functions: Vec::new(), callbacks: self.lua.create_table()? });
        let outcome = self.load_library.call(chunk);
        let registered = self.lua.remove_app_data().expect("it was just set");
        match outcome? {
            (true, _) => Ok(registered),
            (false, problem) => Err(match uncaught(problem) {
                Failure::Error(text) => Failure::Error(format!("ERR Error registering functions: {text}")),
                aborted => aborted,
            }),
        }
    }

    /// The callbacks of a library, by their names in lower case.
    fn instance(&mut self, library: &Arc<Library>, caller: Option<&Arc<Grant>>) -> Result<Table, Failure> {
        let is_it =
            |known: &Instance| Arc::ptr_eq(&known.library, library) && known.caller.as_ref() == caller;
        if let Some(number) = self.instances.iter().position(is_it) {
            return Ok(self.loaded.raw_get(number)?);
        }
        let callbacks = self.load_library(library.code.as_bytes())?.callbacks;
        self.loaded.raw_set(self.instances.len(), &callbacks)?;
        self.instances.push(Instance { library: library.clone(), caller: caller.cloned() });
        Ok(callbacks)
    }

    fn run(
        &mut self,
        program: Program<'_>,
        given: [Args<'_>; 2],
        server: &mut dyn Server,
        reply: &mut Reply<'_>,
    ) -> Result<(), Failure> {
        let (function, name, chunk): (Function, _, _) = match program {
            Program::Script(source) => (self.script(source)?, &*source.digest, SCRIPT_CHUNK),
            Program::Function { library, name, caller } => {
                let callback = self.instance(library, caller)?.raw_get(name.to_ascii_lowercase())?;
                (callback, name, LIBRARY_CHUNK)
            }
        };

        self.settings.reset();
        self.line.set(None);
        let (lua, values, is_script) =
            (&self.lua, (&self.note_line, &self.globals, function), matches!(program, Program::Script(_)));
        match with_server(server, &self.guard, &mut self.buffers, || {
            calls::run(lua, values, is_script, given, reply)
        })? {
            None => Ok(()),
            Some(problem) => Err(match (uncaught(problem), self.line.get()) {
                (Failure::Error(text), Some(line)) => {
                    Failure::Error(format!("{text} script: {name}, on {chunk}:{line}."))
                }
                (Failure::Error(text), None) => Failure::Error(format!("{text} script: {name}")),
                (aborted, _) => aborted,
            }),
        }
    }
}
