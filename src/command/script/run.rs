//! Runs Lua 5.1 scripts on the state of their key.
//!
//! Scripts have the same environment as in Redis: `KEYS`, `ARGV`, `redis.call`, tables, strings, numbers and JSON.
//! They have no access to files, to other keys, or to any clock except that of `TIME`. Their steps, time, memory and reply
//! are limited, and nothing that a script changes is there for the next one.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use mlua::{Error, Function, MultiValue, Value};

use super::calls::{Calls, rights_of};
use super::convert::{DEPTH_MAX, from_reply, sequence, to_reply};
use super::error::ScriptError;
use super::fault::{Raised, error_text, first_line, lua_line, root};
use super::limit::Ended;
use super::machine::Machine;
use super::meter::Meter;
use super::shebang::{Program, program};
use super::tally::ScriptTally;
use super::{redis, script_name};
use crate::{Context, Host, OUT_OF_MEMORY, Reply, Script, State, States};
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
    let events = host.event_count();
    let mut reply = run(script, keys, &mut states, host, context);
    if !states.growth.fits(context.bounds.headroom) {
        states.restore(0);
        host.truncate_events(events);
        reply = context.limit.exceed(OUT_OF_MEMORY);
    }
    *state = states.into_one();
    reply
}

/// The outcome of a script, or else why it was ended.
fn unless_ended(outcome: mlua::Result<Reply>, meter: &Meter) -> Result<mlua::Result<Reply>, Ended> {
    match outcome {
        _ if meter.ended() == Some(Ended::OtherKey) => Err(Ended::OtherKey),
        Err(error) if matches!(root(&error), Error::MemoryError(_)) => Err(meter.out_of_memory()),
        outcome => meter.ended().map_or(Ok(outcome), Err),
    }
}

/// The reply to a script whose changes are discarded. `refusal`: the error of its command that has met a limit.
fn undone(ended: Ended, mut refusal: Option<Reply>, context: Context<'_>) -> Reply {
    if ended == Ended::OtherKey {
        context.limit.note_incomplete();
        refusal = None;
    } else {
        context.limit.note_exceeded();
    }
    refusal.unwrap_or_else(|| Reply::Error(format!("ERR {ended}; nothing that it did is applied")))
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
    let meter = match Meter::begin(context.limit) {
        Ok(meter) => meter,
        Err(ended) => return Reply::Error(format!("ERR {ended}")),
    };
    let before = states.checkpoint();
    let events = host.event_count();
    let database = states.database();
    let mut machine = match Machine::take(&meter) {
        Ok(machine) => machine,
        Err(error) => return Reply::Error(error_text(&error, &script_name(&script.source))),
    };
    let meter = Rc::clone(&machine.meter);
    meter.randomize(host.next_seed(context.seed.rotate_left(32) ^ context.limit.nonce()));
    let mut tally = ScriptTally::default();
    let mut refusal = None;
    // An earlier change of the batch may have set it.
    context.limit.take_exceeded();
    states.growth.is_working = program.allows_oom;
    let calls = Calls {
        states,
        host,
        context,
        meter: &meter,
        tally: &mut tally,
        is_read_only,
        rights,
        time: None,
        has_role: program.may_write,
        refusal: &mut refusal,
    };
    let args = &script.args;
    let outcome = run_in(&mut machine, program, Invocation { keys, args }, calls);
    // `SELECT` lasts until the end of the script.
    states.select(database);
    states.growth.is_working = false;
    if (states.is_incomplete() || host.is_incomplete()) && meter.ended() != Some(Ended::Killed) {
        host.on_incomplete();
        meter.end(Ended::OtherKey);
    }
    context.limit.end(meter.steps());
    context.limit.take_exceeded();
    let outcome = unless_ended(outcome, &meter);
    meter.finish();
    machine.recycle();
    let is_repeated = matches!(outcome, Err(Ended::OtherKey));
    let reply = match outcome {
        Ok(Ok(reply)) => reply,
        Ok(Err(error)) => Reply::Error(error_text(&error, &script_name(&script.source))),
        Err(ended) => {
            context.limit.on_ended(ended);
            states.restore(before);
            host.truncate_events(events);
            undone(ended, refusal, context)
        }
    };
    if !is_repeated {
        context.limit.count_calls(tally.finish(&reply));
    }
    reply
}

/// What a script is called with.
#[derive(Clone, Copy)]
struct Invocation<'a> {
    keys: &'a [Bytes],
    args: &'a Packed,
}

/// Runs a script in a virtual machine.
fn run_in(
    machine: &mut Machine,
    program: Program<'_>,
    invocation: Invocation<'_>,
    calls: Calls<'_>,
) -> mlua::Result<Reply> {
    let function = match machine.prepare(program) {
        Ok(function) => function,
        Err(error) if matches!(root(&error), Error::MemoryError(_)) => return Err(error),
        Err(error) => {
            let error = ScriptError::Syntax(first_line(&error));
            return Ok(Reply::Error(error.to_string()));
        }
    };
    call(machine, &function, invocation, calls)
}

fn call(
    machine: &Machine,
    function: &Function,
    invocation: Invocation<'_>,
    calls: Calls<'_>,
) -> mlua::Result<Reply> {
    let Machine {
        lua, meter, main, ..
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
        let clock = scope.create_function(|_, ()| {
            Ok(Duration::from_micros(calls.borrow_mut().read_clock()).as_secs_f64())
        })?;
        let keys = sequence(lua, keys.iter(), meter)?;
        let args = sequence(lua, args.iter(), meter)?;
        let value: Value = main.call((function, keys, args, call, pcall, allows, clock))?;
        to_reply(&value, DEPTH_MAX, context, meter)
    })
}

const NOT_READ_ONLY: &str = "ERR Can not execute a script with write flag using *_ro command.";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, Held, Limit};
    use quorate_core::model::{Database, Kind, Millis};

    const NOW: Millis = Millis(1_234_567);

    fn eval_on(state: &mut State, words: &[&str]) -> Reply {
        let context = Context {
            now: NOW,
            lead: quorate_core::model::Lead::NONE,
            database: Database::default(),
            value_bytes_max: 1_000_000,
            bounds: &crate::Bounds::PLAIN,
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
    #[expect(clippy::too_many_lines, reason = "a table")]
    fn scripts_cannot_harm_others() {
        for (source, part) in [
            (
                "x = 1",
                "ERR user_script:1: Attempt to modify a readonly table script: ",
            ),
            ("return os.time()", "attempt to call field 'time'"),
            ("return io", "nonexistent global variable 'io'"),
            (
                "return loadstring('return 1')",
                "nonexistent global variable 'loadstring'",
            ),
            ("rawset(string, 'format', 1)", "readonly table"),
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
                "collectgarbage('stop') local t = {} while true do t[#t + 1] = ('x'):rep(100000) .. #t end",
                "memory",
            ),
            ("while true do collectgarbage() end", "steps"),
            ("while true do cjson.new() end", "steps"),
            (
                "cjson.encode_sparse_array(false, 0) return cjson.encode({[2^50] = 1})",
                "the script took more",
            ),
            (
                "cjson.encode_max_depth(1e9) local t = {} t[1] = t return cjson.encode(t)",
                "excessive depth",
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
    fn a_script_sees_nothing_of_an_earlier_one() {
        let tables =
            "_G os string table math cjson cmsgpack bit struct redis server getmetatable('')";
        let view = tables
            .split(' ')
            .map(|table| format!("tostring(next({table})), "));
        let view = format!(
            "return {{{}#KEYS, #ARGV, type(next(ARGV, 2)), type(redis.call('get', KEYS[1])), cjson.encode(1/3), ('x'):rep(2)}}",
            view.collect::<String>()
        );
        let before = eval(&view);
        std::assert_matches!(before, Reply::Array(_));
        let tamper = [
            "table.insert($, 1)",
            "table.insert($, 1, 1)",
            "$.x = 1",
            "rawset($, 1, 1)",
            "setmetatable($, {})",
        ];
        let tamper = tamper
            .iter()
            .flat_map(|how| tables.split(' ').map(|table| how.replace('$', table)));
        let others = [
            "table.insert(KEYS, 1) ARGV.x = 1",
            "redis.setresp(3)",
            "cjson.encode_number_precision(3)",
            "cjson.encode_number_precision(3) while true do end",
            "redis.setresp(3) while true do end",
            "redis.setresp(3) redis.call('get', 'undeclared')",
        ];
        for source in tamper.chain(others.map(str::to_owned)) {
            eval(&source);
            assert_eq!(eval(&view), before, "{source}");
        }
    }

    #[test]
    fn no_script_can_stop_the_collector() {
        let litter = "for i = 1, 1000 do local garbage = ('x'):rep(100000) .. i end return 1";
        for option in ["'stop'", "'setpause', 1e9", "'setstepmul', 1"] {
            let source = format!("collectgarbage({option}) {litter}");
            assert_eq!(eval(&source), Reply::Integer(1), "{option}");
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
            std::assert_matches!(&reply, Reply::Error(text) if text.contains(part),
                "{source}: {reply:?}");
        }
    }

    #[test]
    fn what_a_script_has_done_before_its_error_stays_as_in_redis() {
        let mut state = State::default();
        let source = "redis.call('set', KEYS[1], 'v') error('later')";
        let outcome = eval_on(&mut state, &["EVAL", source, "1", "k"]);
        std::assert_matches!(outcome, Reply::Error(_));
        assert_eq!(state.held().map(|held| &held.value[..]), Some(&b"v"[..]));
        let source = "return redis.call('set', KEYS[1], 'w')";
        let outcome = eval_on(&mut state, &["EVAL_RO", source, "1", "k"]);
        std::assert_matches!(outcome, Reply::Error(text) if text.contains("read-only"));
        // This error comes before the one for the wrong arguments.
        let source = "return redis.call('set', KEYS[1], 'w', 'NX', 'XX')";
        let outcome = eval_on(&mut state, &["EVAL_RO", source, "1", "k"]);
        std::assert_matches!(outcome, Reply::Error(text) if text.contains("read-only"));
    }
}
