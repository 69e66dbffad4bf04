//! Runs Lua 5.1 scripts on the state of their key.
//!
//! Scripts have the same environment as in Redis: `KEYS`, `ARGV`, `redis.call`, tables, strings, numbers and JSON.
//! They have no access to files, to other keys, or to any clock except `TIME`. Their steps, time, memory and reply
//! are limited, and nothing that a script changes is there for the next one.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, MultiValue, StdLib, Value, VmState};

use super::calls::{Calls, rights_of};
use super::convert::{DEPTH_MAX, from_reply, sequence, shown, to_reply};
use super::error::ScriptError;
use super::fault::{
    ERROR_BYTES_MAX, Raised, error_text, first_line, lua_line, placed, root, without_prelude,
};
use super::limit::{Ended, Meter};
use super::shebang::{Program, compile, program};
use super::tally::ScriptTally;
use super::{bit, json, library, msgpack, redis, script_name, structs};
use crate::{Context, Host, Reply, Script, State, States};
use quorate_core::model::Packed;

/// Runs a script that uses at most one key.
pub(crate) fn run_on_one(
    script: &Script,
    state: &mut State,
    host: &mut Host,
    context: Context<'_>,
) -> Reply {
    let keys: &[Bytes] = script.key.as_slice();
    let key = script.key.as_deref();
    let mut states = States::one(context.database, key, std::mem::take(state));
    let reply = run(script, keys, &mut states, host, context);
    *state = states.into_one();
    reply
}

/// Runs a script with these `KEYS`, and returns its reply.
///
/// Changes that a script made before an error are kept, as in Redis. If it exceeded a limit, all
/// its changes are discarded.
pub(crate) fn run(
    script: &Script,
    keys: &[Bytes],
    states: &mut States,
    host: &mut Host,
    context: Context<'_>,
) -> Reply {
    let program = match program(&script.source) {
        Ok(program) if script.is_read_only && program.may_write => {
            return Reply::Error(NOT_READ_ONLY.to_owned());
        }
        Ok(program) => program,
        Err(error) => return Reply::Error(error.to_string()),
    };
    let rights = match script.rights.as_deref().map(rights_of).transpose() {
        Ok(rights) => rights,
        Err(reply) => return reply,
    };
    let is_read_only = script.is_read_only || program.is_read_only;
    let meter = match context.limit.begin() {
        Ok(meter) => meter,
        Err(ended) => return Reply::Error(format!("ERR {ended}")),
    };
    let before = states.checkpoint();
    let events = host.event_count();
    let database = states.database();
    let machine = match Machine::take(&meter) {
        Ok(machine) => machine,
        Err(error) => return Reply::Error(error_text(&error, &script_name(&script.source))),
    };
    let meter = Rc::clone(&machine.meter);
    let invocation = Invocation {
        keys,
        args: &script.args,
    };
    meter.randomize(host.next_seed(context.seed.rotate_left(32) ^ context.limit.nonce()));
    let mut tally = ScriptTally::default();
    let calls = Calls {
        states,
        host,
        context,
        meter: &meter,
        tally: &mut tally,
        is_read_only,
        rights,
        time: None,
    };
    let outcome = run_in(&machine, program, invocation, calls);
    // `SELECT` lasts until the end of the script.
    states.select(database);
    if (states.is_incomplete() || host.is_incomplete()) && meter.ended() != Some(Ended::Killed) {
        host.on_incomplete();
        meter.end(Ended::OtherKey);
    }
    context.limit.end(&meter);
    let outcome = match outcome {
        _ if meter.ended() == Some(Ended::OtherKey) => Err(Ended::OtherKey),
        Err(error) if matches!(root(&error), Error::MemoryError(_)) => Err(meter.out_of_memory()),
        outcome => meter.ended().map_or(Ok(outcome), Err),
    };
    meter.finish();
    machine.recycle();
    let is_repeated = matches!(outcome, Err(Ended::OtherKey));
    let reply = match outcome {
        Ok(Ok(reply)) => reply,
        Ok(Err(error)) => Reply::Error(error_text(&error, &script_name(&script.source))),
        Err(ended) => {
            states.restore(before);
            host.truncate_events(events);
            Reply::Error(format!("ERR {ended}; nothing that it did is applied"))
        }
    };
    if is_repeated {
        context.limit.note_incomplete();
    } else {
        context.limit.count_calls(&tally.finish(&reply));
    }
    reply
}

/// What a script is called with.
#[derive(Clone, Copy)]
struct Invocation<'a> {
    keys: &'a [Bytes],
    args: &'a Packed,
}

/// A sandboxed virtual machine.
///
/// To create one takes longer than most scripts, so each thread keeps the last one. A script cannot affect the next:
/// the prelude gives each its own environment, and nothing that a script can change is in another's.
struct Machine {
    lua: Lua,
    meter: Rc<Meter>,
    /// Prepares the environment of a script.
    seal: Function,
    /// Calls a script.
    main: Function,
}

thread_local! {
    static KEPT: Cell<Option<Machine>> = const { Cell::new(None) };
}

impl Machine {
    /// The virtual machine that this thread has kept, or a new one. `meter` counts the steps of the script.
    fn take(meter: &Meter) -> mlua::Result<Self> {
        if let Some(kept) = KEPT.take() {
            kept.meter.renew(meter);
            // The limit may have changed, or be that of another node in this process.
            kept.lua.set_memory_limit(kept.meter.memory_max())?;
            return Ok(kept);
        }
        let own = Rc::new(Meter::default());
        own.renew(meter);
        let lua = new_machine(&own)?;
        let (seal, main) = prelude(&lua)?.call(())?;
        Ok(Self {
            lua,
            meter: own,
            seal,
            main,
        })
    }

    /// Keeps the virtual machine for the next script, unless the last script was stopped or has used much memory.
    fn recycle(self) {
        self.lua.remove_global_hook();
        if self.meter.ended().is_none() && self.lua.used_memory() <= KEPT_BYTES_MAX {
            KEPT.set(Some(self));
        }
    }
}

/// Creates a virtual machine with its libraries.
fn new_machine(meter: &Rc<Meter>) -> mlua::Result<Lua> {
    let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
    let lua = Lua::new_with(libraries, LuaOptions::default())?;
    lua.set_memory_limit(meter.memory_max())?;
    let globals = lua.globals();
    globals.raw_set("redis", redis::library(&lua, meter)?)?;
    globals.raw_set("cjson", json::library(&lua, meter)?)?;
    globals.raw_set("cmsgpack", msgpack::library(&lua, meter)?)?;
    globals.raw_set("bit", bit::library(&lua, meter)?)?;
    globals.raw_set("struct", structs::library(&lua, meter)?)?;
    library::install(&lua, meter)?;
    let own = Rc::clone(meter);
    let caught = lua.create_function(move |lua, why: Value| caught(lua, why, &own))?;
    globals.raw_set("__caught", caught)?;
    let raise = lua.create_function(|_, text: mlua::LuaString| {
        let text = text.as_bytes();
        let text = shown(&text[..text.len().min(ERROR_BYTES_MAX)]);
        Err::<(), _>(Error::external(Raised(text, None)))
    })?;
    globals.raw_set("__raise", raise)?;
    Ok(lua)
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

/// Installs a hook that counts the steps of a script, once per `every` instructions.
///
/// Some steps take long, such as the comparison of long strings or the search in a long hash chain of a table. The
/// hook runs more often if steps take long, and if the script uses much memory.
fn count_steps(lua: &Lua, meter: &Rc<Meter>, every: u32) -> mlua::Result<()> {
    let own = Rc::clone(meter);
    lua.set_global_hook(
        HookTriggers::new().every_nth_instruction(every),
        move |lua, _| {
            let spent = own.spend(u64::from(every)).and_then(|()| own.check());
            spent.map_err(Error::external)?;
            let slowly = own.lap();
            let large = u32::try_from(lua.used_memory() / MEMORY_SMALL).unwrap_or(u32::MAX);
            let most = (STEPS_PER_HOOK / large.max(1)).max(1);
            let next = if slowly > LAP_MAX {
                every / 8
            } else {
                every.saturating_mul(2)
            };
            let next = next.clamp(1, most);
            if next != every {
                count_steps(lua, &own, next)?;
            }
            Ok(VmState::Continue)
        },
    )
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

/// Runs a script in a virtual machine.
fn run_in(
    machine: &Machine,
    program: Program<'_>,
    invocation: Invocation<'_>,
    calls: Calls<'_>,
) -> mlua::Result<Reply> {
    let Machine { lua, meter, .. } = machine;
    let function = match compile(lua, program) {
        Ok(function) => function,
        Err(error) if matches!(root(&error), Error::MemoryError(_)) => return Err(error),
        Err(error) => {
            let error = ScriptError::Syntax(first_line(&error));
            return Ok(Reply::Error(error.to_string()));
        }
    };
    count_steps(lua, meter, STEPS_PER_HOOK)?;
    meter.lap();
    call(machine, &function, invocation, calls)
}

fn call(
    machine: &Machine,
    function: &Function,
    invocation: Invocation<'_>,
    calls: Calls<'_>,
) -> mlua::Result<Reply> {
    let Machine {
        lua,
        meter,
        seal,
        main,
    } = machine;
    let Invocation { keys, args } = invocation;
    let context = calls.context;
    let calls = RefCell::new(calls);
    let carry_out = |words: MultiValue| calls.borrow_mut().carry_out(words);
    lua.scope(|scope| {
        let call = scope.create_function(|lua, words: MultiValue| match carry_out(words)? {
            Reply::Error(text) => Err(Error::external(Raised(text, Some(lua_line(lua))))),
            reply => from_reply(lua, &reply, meter),
        })?;
        let pcall = scope
            .create_function(|lua, words: MultiValue| from_reply(lua, &carry_out(words)?, meter))?;
        let allows = scope.create_function(|lua, words: MultiValue| {
            let no_command =
                || redis::raise(lua, "ERR Invalid command passed to redis.acl_check_cmd()");
            calls.borrow().allows(words)?.ok_or_else(no_command)
        })?;
        let environment = lua.create_table()?;
        let calls = lua.create_table()?;
        calls.raw_set("KEYS", sequence(lua, keys.iter(), meter)?)?;
        calls.raw_set("ARGV", sequence(lua, args.iter(), meter)?)?;
        calls.raw_set("call", call)?;
        calls.raw_set("pcall", pcall)?;
        calls.raw_set("allows", allows)?;
        seal.call::<()>((&environment, calls))?;
        function.set_environment(environment)?;
        let value: Value = main.call(function)?;
        to_reply(&value, DEPTH_MAX, context, meter)
    })
}

const NOT_READ_ONLY: &str = "ERR Can not execute a script with write flag using *_ro command.";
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
/// A virtual machine that uses more than this is not kept. Without a script it uses a tenth of that.
const KEPT_BYTES_MAX: usize = 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, Held, Limit};
    use quorate_core::model::{Database, Kind, Millis};

    const NOW: Millis = Millis(1_234_567);

    fn eval_on(state: &mut State, words: &[&str]) -> Reply {
        let context = Context {
            now: NOW,
            database: Database::default(),
            value_bytes_max: 1_000_000,
            seed: 0,
            limit: &Limit::of_steps(),
        };
        Change::of_words(words).map_or_else(|reply| reply, |change| change.make(state, context))
    }

    fn eval(source: &str) -> Reply {
        eval_on(&mut State::default(), &["EVAL", source, "1", "k", "a", "b"])
    }

    fn bulk(text: &str) -> Reply {
        Reply::Bulk(Bytes::copy_from_slice(text.as_bytes()))
    }

    #[test]
    #[expect(clippy::too_many_lines, reason = "a table")]
    fn values_go_in_and_out_as_in_redis() {
        for (source, outcome) in [
            ("return 1", Reply::Integer(1)),
            ("return 3.99", Reply::Integer(3)),
            ("return -1.5", Reply::Integer(-1)),
            ("return 'x'", bulk("x")),
            ("return true", Reply::Integer(1)),
            ("return false", Reply::Nil),
            ("return nil", Reply::Nil),
            ("", Reply::Nil),
            (
                "return {1, 'a', nil, 3}",
                Reply::Array(vec![Reply::Integer(1), bulk("a")]),
            ),
            ("return {ok='FINE'}", Reply::Status("FINE".to_owned())),
            ("return {err='BAD x'}", Reply::Error("BAD x".to_owned())),
            ("return {err='BAD \\0x'}", Reply::Error("BAD ".to_owned())),
            ("return {ok='A\\0b'}", Reply::Status("A".to_owned())),
            // The same key several times.
            (
                "redis.call('mset', KEYS[1], 1, KEYS[1], 2) return redis.call('mget', KEYS[1], KEYS[1])",
                Reply::Array(vec![bulk("2"), bulk("2")]),
            ),
            (
                "redis.call('set', KEYS[1], 1) return redis.call('exists', KEYS[1], KEYS[1])",
                Reply::Integer(2),
            ),
            (
                "redis.call('set', KEYS[1], 1) return redis.call('del', KEYS[1], KEYS[1])",
                Reply::Integer(1),
            ),
            ("return redis.REDIS_VERSION_NUM", Reply::Integer(0x07_04_00)),
            (
                "return redis.status_reply('FINE')",
                Reply::Status("FINE".to_owned()),
            ),
            (
                "return {KEYS[1], ARGV[1], ARGV[2], #ARGV}",
                Reply::Array(vec![bulk("k"), bulk("a"), bulk("b"), Reply::Integer(2)]),
            ),
            ("return redis.call('get', KEYS[1])", Reply::Nil),
            (
                "return redis.call('set', KEYS[1], 5)",
                Reply::Status("OK".to_owned()),
            ),
            (
                "redis.call('set', KEYS[1], 5) return redis.call('incrby', KEYS[1], 2)",
                Reply::Integer(7),
            ),
            (
                "redis.call('set', KEYS[1], 10/4) return redis.call('get', KEYS[1])",
                bulk("2.5"),
            ),
            ("return redis.call('time')[1]", bulk("1234")),
            (
                "return redis.sha1hex('')",
                bulk("da39a3ee5e6b4b0d3255bfef95601890afd80709"),
            ),
            ("return tostring(tonumber(ARGV[3]))", bulk("nil")),
            (
                "return cjson.encode({a={1,2},b='x'})",
                bulk("{\"a\":[1,2],\"b\":\"x\"}"),
            ),
            ("return cjson.decode('{\"a\":[7]}').a[1]", Reply::Integer(7)),
            (
                "return string.format('%d', 7) .. ('x'):rep(2) .. math.max(1, 2)",
                bulk("7xx2"),
            ),
            (
                "return redis.pcall('incr', KEYS[1], 1)['err']",
                bulk("ERR Wrong number of args calling Redis command from script"),
            ),
            (
                "redis.call('hset', KEYS[1], 'f', 'v') return redis.call('hgetall', KEYS[1])",
                Reply::Array(vec![bulk("f"), bulk("v")]),
            ),
            ("return redis.replicate_commands()", Reply::Integer(1)),
            ("return bit.bxor(7, 2)", Reply::Integer(5)),
            (
                "return cmsgpack.unpack(cmsgpack.pack({1, {2}}))[2][1]",
                Reply::Integer(2),
            ),
            (
                "return {struct.unpack('>I2s', struct.pack('>I2s', 258, 'x'))}",
                Reply::Array(vec![Reply::Integer(258), bulk("x"), Reply::Integer(5)]),
            ),
            // A float that does not fit into 64 bits.
            ("return 1e20", Reply::Integer(i64::MIN)),
            ("return 0/0", Reply::Integer(i64::MIN)),
            (
                "redis.call('set', KEYS[1], 0.1) return redis.call('get', KEYS[1])",
                bulk("0.10000000000000001"),
            ),
            ("return cjson.encode(2^53)", bulk("9.007199254741e+15")),
            ("return redis.call('echo', 'x')", bulk("x")),
            (
                "return redis.sha1hex(nil)",
                bulk("da39a3ee5e6b4b0d3255bfef95601890afd80709"),
            ),
            (
                "return redis.error_reply('oops')",
                Reply::Error("ERR oops".to_owned()),
            ),
            (
                "return redis.status_reply({})",
                Reply::Error("ERR wrong number or type of arguments".to_owned()),
            ),
            (
                "return select(2, pcall(error, {err='MY error'}))",
                bulk("MY error"),
            ),
            (
                "local ok, why = pcall(error, 'x') return {tostring(ok), why}",
                Reply::Array(vec![bulk("false"), bulk("x")]),
            ),
        ] {
            assert_eq!(eval(source), outcome, "{source}");
        }
    }

    #[test]
    fn locks_are_given_back_by_their_holders_only() {
        let release = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) \
                       else return 0 end";
        let held = Held {
            value: Bytes::from_static(b"token"),
            kind: Kind::String,
            expires_at: None,
        };
        let mut state = State::from(Some(held));
        for (token, outcome) in [("other", 0), ("token", 1), ("token", 0)] {
            let reply = eval_on(&mut state, &["EVAL", release, "1", "k", token]);
            assert_eq!(reply, Reply::Integer(outcome));
        }
        assert!(state.held().is_none() && state.is_changed());
    }

    #[test]
    fn scripts_cannot_harm_others() {
        for (source, part) in [
            (
                "x = 1",
                "ERR user_script:1: Attempt to modify a readonly table script: ",
            ),
            ("return os.time()", "nonexistent global variable 'os'"),
            ("return io", "nonexistent global variable 'io'"),
            (
                "return loadstring('return 1')",
                "nonexistent global variable 'loadstring'",
            ),
            (
                "rawset(string, 'format', 1)",
                "nonexistent global variable 'rawset'",
            ),
            ("string.format = nil", "readonly table"),
            ("setmetatable(string, {})", "protected metatable"),
            ("getmetatable('').__index = nil", "readonly table"),
            ("getmetatable('').__metatable = nil", "readonly table"),
            ("KEYS = 1", "readonly table"),
            ("redis = nil", "readonly table"),
            ("getmetatable(redis).__index = nil", "attempt to index"),
            ("while true do end", "steps"),
            (
                "while true do pcall(function() while true do end end) end",
                "steps",
            ),
            (
                "while true do xpcall(function() while true do end end, function() end) end",
                "steps",
            ),
            (
                "coroutine.wrap(function() while true do end end)()",
                "nonexistent global variable 'coroutine'",
            ),
            (
                "local t = {} while true do t[#t + 1] = ('x'):rep(100000) .. #t end",
                "memory",
            ),
            (
                "local function f() return f() + 1 end return f()",
                "stack overflow",
            ),
            ("return redis.call('get', 'other')", "not in KEYS"),
            (
                "return redis.call('eval', 'return 1', 0)",
                "not allowed from script",
            ),
            ("return redis.call('subscribe', 'x')", "script"),
            ("return redis.call()", "at least one argument"),
            (
                "return redis.call('get', {})",
                "must be strings or integers",
            ),
            ("return nosuch", "nonexistent global variable 'nosuch'"),
            ("error('mine')", "mine"),
            ("local t = {} t[1] = t return t", "nested too deeply"),
            (
                "return redis.call('incr', KEYS[1], 1)",
                "Wrong number of args",
            ),
            ("syntax error", "Error compiling script"),
        ] {
            let Reply::Error(text) = eval(source) else {
                panic!("{source} is no error: {:?}", eval(source))
            };
            assert!(text.contains(part), "{source}: {text}");
            // The next script is not affected.
            assert_eq!(eval("return string.format('%d', 7)"), bulk("7"), "{source}");
        }
    }

    #[test]
    fn errors_name_their_line_as_in_redis() {
        for (source, part) in [
            ("\n_G.x = 1", ", on @user_script:2."),
            ("error({err='MY own'})", "MY own script: "),
            (
                "local ok, e = pcall(redis.call, 'nosuch') error(e)",
                "ERR Unknown Redis command",
            ),
            (
                "return select(2, xpcall(function() redis.call('nosuch') end, function(e) return e end))",
                "ERR Unknown Redis command",
            ),
            ("string.rep()", "ERR user_script:1: bad argument"),
        ] {
            let reply = eval(source);
            assert!(
                matches!(&reply, Reply::Error(text) if text.contains(part)),
                "{source}: {reply:?}"
            );
        }
    }

    #[test]
    fn what_a_script_has_done_before_its_error_stays_as_in_redis() {
        let mut state = State::default();
        let source = "redis.call('set', KEYS[1], 'v') error('later')";
        let outcome = eval_on(&mut state, &["EVAL", source, "1", "k"]);
        assert!(matches!(outcome, Reply::Error(_)));
        assert_eq!(state.held().map(|held| &held.value[..]), Some(&b"v"[..]));
        let source = "return redis.call('set', KEYS[1], 'w')";
        let outcome = eval_on(&mut state, &["EVAL_RO", source, "1", "k"]);
        assert!(matches!(outcome, Reply::Error(text) if text.contains("read-only")));
        // This error comes before the one for the wrong arguments.
        let source = "return redis.call('set', KEYS[1], 'w', 'NX', 'XX')";
        let outcome = eval_on(&mut state, &["EVAL_RO", source, "1", "k"]);
        assert!(matches!(outcome, Reply::Error(text) if text.contains("read-only")));
    }
}
