//! The sandboxed virtual machines in which scripts run.
//!
//! To create one, or to compile a script, takes longer than most scripts run. So each thread keeps a machine with the scripts
//! that it has compiled. A script cannot affect the next: all that they share is read-only, as `prelude.lua` sees to,
//! or is reset.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, StdLib, Table, Value, VmState};

use super::convert::shown;
use super::fault::{ERROR_BYTES_MAX, Raised, placed, root, without_prelude};
use super::json_settings::JsonSettings;
use super::limit::MEMORY_MAX;
use super::meter::Meter;
use super::shebang::{Program, compile};
use super::{bit, json, library, msgpack, redis, structs};

pub(super) struct Machine {
    pub(super) lua: Lua,
    pub(super) meter: Rc<Meter>,
    /// Calls a script with its `KEYS`, its `ARGV` and the functions that need its node.
    pub(super) main: Function,
    json_settings: Rc<JsonSettings>,
    /// The globals of all scripts.
    environment: Table,
    /// Sources with their functions, the most recently used one last.
    compiled: Vec<(Bytes, Function)>,
}

thread_local! {
    static KEPT: Cell<Option<Box<Machine>>> = const { Cell::new(None) };
}

impl Machine {
    /// The virtual machine that this thread has kept, or a new one. `meter` counts the steps of the script.
    pub(super) fn take(meter: &Meter) -> mlua::Result<Box<Self>> {
        let machine = KEPT.take().map_or_else(Self::new, Ok)?;
        machine.meter.renew(meter);
        machine.json_settings.reset();
        Ok(machine)
    }

    /// Keeps the virtual machine for the next script, unless it holds much memory.
    pub(super) fn recycle(self: Box<Self>) {
        self.lua.remove_global_hook();
        if self.lua.used_memory() <= KEPT_BYTES_MAX {
            KEPT.set(Some(self));
        }
    }

    /// Compiles a script unless that was done before, and sets the limits for its run.
    pub(super) fn prepare(&mut self, program: Program<'_>) -> mlua::Result<Function> {
        let mut known = self.compiled.iter();
        match known.rposition(|(source, _)| source == program.source) {
            Some(place) => self.compiled[place..].rotate_left(1),
            None => self.compile(program)?,
        }
        let memory_max = self.lua.used_memory() + self.meter.memory_max();
        self.lua.set_memory_limit(memory_max)?;
        let steps = Steps {
            every: STEPS_PER_HOOK,
            memory_before: self.lua.used_memory(),
        };
        steps.count(&self.lua, &self.meter)?;
        self.meter.lap();
        Ok(self.compiled[self.compiled.len() - 1].1.clone())
    }

    fn compile(&mut self, program: Program<'_>) -> mlua::Result<()> {
        let mut bytes = 0;
        let kept = self.compiled.iter().rev().take(COMPILED_MAX - 1);
        let kept = kept.take_while(|(source, _)| {
            bytes += source.len();
            bytes <= COMPILED_BYTES_MAX
        });
        let dropped = self.compiled.len() - kept.count();
        self.compiled.drain(..dropped);
        self.lua.set_memory_limit(MEMORY_MAX)?;
        let function = compile(&self.lua, program)?;
        function.set_environment(self.environment.clone())?;
        // A slice would keep the input of its client in memory.
        self.compiled
            .push((Bytes::copy_from_slice(program.source), function));
        Ok(())
    }

    fn new() -> mlua::Result<Box<Self>> {
        let meter = Rc::new(Meter::default());
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        let globals = lua.globals();
        globals.raw_set("redis", redis::library(&lua, &meter)?)?;
        let json_settings = Rc::default();
        globals.raw_set("cjson", json::library(&lua, &meter, &json_settings)?)?;
        globals.raw_set("cmsgpack", msgpack::library(&lua, &meter)?)?;
        globals.raw_set("bit", bit::library(&lua, &meter)?)?;
        globals.raw_set("struct", structs::library(&lua, &meter)?)?;
        library::install(&lua, &meter)?;
        let own = Rc::clone(&meter);
        let caught = lua.create_function(move |lua, why: Value| caught(lua, why, &own))?;
        globals.raw_set("__caught", caught)?;
        let raise = lua.create_function(|_, text: mlua::LuaString| {
            let text = text.as_bytes();
            let text = shown(&text[..text.len().min(ERROR_BYTES_MAX)]);
            Err::<(), _>(Error::external(Raised(text, None)))
        })?;
        globals.raw_set("__raise", raise)?;
        let (environment, main) = prelude(&lua)?.call(())?;
        Ok(Box::new(Self {
            lua,
            meter,
            main,
            json_settings,
            environment,
            compiled: Vec::new(),
        }))
    }
}

/// The hook that counts the steps of a script.
///
/// Some steps take long, such as the comparison of long strings or the search in a long hash chain of a table. The
/// hook runs more often if steps take long, and if the script uses much memory.
#[derive(Clone, Copy)]
struct Steps {
    /// The number of instructions between two calls.
    every: u32,
    memory_before: usize,
}

impl Steps {
    fn count(self, lua: &Lua, meter: &Rc<Meter>) -> mlua::Result<()> {
        let own = Rc::clone(meter);
        let triggers = HookTriggers::new().every_nth_instruction(self.every);
        lua.set_global_hook(triggers, move |lua, _| {
            own.spend(self.every.into()).map_err(Error::external)?;
            let every = if own.lap() > LAP_MAX {
                own.check().map_err(Error::external)?;
                self.every / 8
            } else {
                self.every.saturating_mul(2)
            };
            let memory = lua.used_memory().saturating_sub(self.memory_before);
            let large = (memory / MEMORY_SMALL) as u32;
            let every = every.clamp(1, (STEPS_PER_HOOK / large.max(1)).max(1));
            if every != self.every {
                Self { every, ..self }.count(lua, &own)?;
            }
            Ok(VmState::Continue)
        })
    }
}

/// Converts an error that a script catches to the value that the script sees.
fn caught(lua: &Lua, why: Value, meter: &Meter) -> mlua::Result<Value> {
    if let Some(ended) = meter.ended() {
        return Err(Error::external(ended));
    }
    let is_memory = match &why {
        Value::Error(error) => matches!(root(error), Error::MemoryError(_)),
        Value::String(text) => *text == NO_MEMORY,
        _ => false,
    };
    if is_memory {
        return Err(Error::external(meter.out_of_memory()));
    }
    match why {
        Value::Error(error) => match root(&error).downcast_ref::<Raised>() {
            // As in Redis 7.
            Some(Raised(text, _)) => {
                let table = lua.create_table()?;
                table.raw_set("err", text.as_str())?;
                Ok(Value::Table(table))
            }
            None => Ok(Value::String(lua.create_string(placed(&error).0)?)),
        },
        Value::String(text) => {
            let bytes = text.as_bytes();
            let rest = without_prelude(&bytes);
            Ok(Value::String(lua.create_string(rest)?))
        }
        other => Ok(other),
    }
}

/// Loads the prelude. It is compiled only once for all virtual machines.
fn prelude(lua: &Lua) -> mlua::Result<Function> {
    static COMPILED: OnceLock<Vec<u8>> = OnceLock::new();
    let load = |code: &[u8], mode| {
        let chunk = lua.load(code).set_name("=prelude");
        chunk.set_mode(mode).into_function()
    };
    if let Some(code) = COMPILED.get() {
        return load(code, ChunkMode::Binary);
    }
    let prelude = load(PRELUDE.as_bytes(), ChunkMode::Text)?;
    let code = prelude.dump(false);
    if !code.is_empty() {
        let _another_was_first = COMPILED.set(code);
    }
    Ok(prelude)
}

/// The error that Lua catches when an allocation is refused. The prelude knows it too.
const NO_MEMORY: &str = "not enough memory";
const PRELUDE: &str = include_str!("prelude.lua");
/// Small enough to stop a script in time even if it does only slow steps, such as joining long
/// strings.
const STEPS_PER_HOOK: u32 = 32;
/// If more time passes between two calls of the hook, it is called more often.
const LAP_MAX: Duration = Duration::from_micros(500);
/// With this much memory no step takes long.
const MEMORY_SMALL: usize = 1024 * 1024;
/// A virtual machine that uses more than this is not kept. Its compiled scripts take up to half of that, and garbage
/// as much again.
const KEPT_BYTES_MAX: usize = 3 * 1024 * 1024;
/// The limits on the compiled scripts of a machine, by their number and by their sources.
const COMPILED_MAX: usize = 128;
const COMPILED_BYTES_MAX: usize = 384 * 1024;
