//! Parses the first line of a script (`#!lua flags=...`), and checks whether the script can be
//! compiled.

use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Lua, LuaOptions, StdLib};

use super::error::ScriptError;
use super::fault::{first_line, root};
use super::limit::{Ended, MEMORY_MAX};
use crate::SCRIPT_SOURCE_BYTES_MAX;

/// A script without its shebang line.
#[derive(Debug, Clone, Copy)]
pub(super) struct Program<'a> {
    /// The source to compile. Line numbers stay the same.
    pub(super) source: &'a [u8],
    /// The script has a shebang line with the flag `no-writes`.
    pub(super) is_read_only: bool,
    /// The script has a shebang line without the flag `no-writes`.
    pub(super) may_write: bool,
    /// The script has a shebang line with the flag `allow-oom`.
    pub(super) allows_oom: bool,
}

/// Parses the first line of a script.
pub(super) fn program(source: &[u8]) -> Result<Program<'_>, ScriptError> {
    if source.len() > SCRIPT_SOURCE_BYTES_MAX {
        return Err(ScriptError::TooLong);
    }
    if !source.starts_with(b"#!") {
        return Ok(Program {
            source,
            is_read_only: false,
            may_write: false,
            allows_oom: false,
        });
    }
    let end = source.iter().position(|byte| *byte == b'\n');
    let (line, source) = source.split_at(end.ok_or(ScriptError::Shebang)?);
    let line = String::from_utf8_lossy(line);
    if line.contains(['"', '\'']) {
        return Err(ScriptError::QuotedEngine);
    }
    let mut words = line.split_ascii_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(ScriptError::Engine(engine.to_owned()));
    }
    let mut is_read_only = false;
    let mut allows_oom = false;
    for option in words {
        let Some(flags) = option.strip_prefix("flags=") else {
            return Err(ScriptError::Option(option.to_owned()));
        };
        for flag in flags.split(',').filter(|_| !flags.is_empty()) {
            if !FLAGS.contains(&flag) {
                return Err(ScriptError::Flag(flag.to_owned()));
            }
            is_read_only |= flag == FLAGS[0];
            allows_oom |= flag == FLAGS[1];
        }
    }
    Ok(Program {
        source,
        is_read_only,
        may_write: !is_read_only,
        allows_oom,
    })
}

/// Checks whether a script can be compiled. The time depends on the length of the script: some hundredths of a second for the
/// longest.
pub fn check(source: &[u8]) -> Result<(), ScriptError> {
    let program = program(source)?;
    let compiled = Lua::new_with(StdLib::NONE, LuaOptions::default()).and_then(|lua| {
        lua.set_memory_limit(MEMORY_MAX)?;
        compile(&lua, program).map(drop)
    });
    compiled.map_err(|error| match root(&error) {
        Error::MemoryError(_) => ScriptError::Limit(Ended::Memory(MEMORY_MAX)),
        error => ScriptError::Syntax(first_line(error)),
    })
}

/// Compiles a script. Precompiled bytecode is refused, because it could crash or take over this
/// process.
pub(super) fn compile(lua: &Lua, program: Program<'_>) -> mlua::Result<Function> {
    if program.source.len() > SHORT_SOURCE_BYTES_MAX && branches(program.source) > BRANCHES_MAX {
        return Err(Error::runtime(format!(
            "it has the words and, or, elseif and break more than {BRANCHES_MAX} times"
        )));
    }
    let chunk = lua.load(program.source).set_name("=user_script");
    chunk.set_mode(ChunkMode::Text).into_function()
}

/// At least as many as the jumps that the compiler may have to chain. Its time is quadratic in the length of a chain.
fn branches(source: &[u8]) -> usize {
    let words = source.split(|byte| !byte.is_ascii_alphabetic());
    words
        .filter(|word| matches!(*word, b"and" | b"or" | b"elseif" | b"break"))
        .count()
}

/// In one chain, so many take about a second. A MiB of ordinary Lua has a fifth of them.
const BRANCHES_MAX: usize = 25_000;
/// The longest source that is compiled in a moment whatever it contains.
const SHORT_SOURCE_BYTES_MAX: usize = 64 * 1024;

/// The flags of Redis. Only the first two have an effect here.
const FLAGS: [&str; 5] = [
    "no-writes",
    "allow-oom",
    "allow-stale",
    "no-cluster",
    "allow-cross-slot-keys",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_lines_are_read_as_in_redis() {
        for (source, expected) in [
            ("return 1", Ok((false, false))),
            ("#!lua\nreturn 1", Ok((false, true))),
            ("#!lua  \nreturn 1", Ok((false, true))),
            ("#!lua flags=\nreturn 1", Ok((false, true))),
            ("#!lua flags=no-writes\nreturn 1", Ok((true, false))),
            (
                "#!lua flags=allow-stale,no-writes flags=allow-oom\nreturn 1",
                Ok((true, false)),
            ),
            ("#!lua", Err("ERR Invalid script shebang")),
            ("#!lua \"\n", Err("ERR Invalid engine in script shebang")),
            (
                "#!js\nreturn 1",
                Err("ERR Unexpected engine in script shebang: #!js"),
            ),
            (
                "#!lua name=x\n",
                Err("ERR Unknown lua shebang option: name=x"),
            ),
            (
                "#!lua flags=NO-WRITES\n",
                Err("ERR Unexpected flag in script shebang: NO-WRITES"),
            ),
        ] {
            let read = program(source.as_bytes());
            let read = read.map(|program| (program.is_read_only, program.may_write));
            let read = read.map_err(|error| error.to_string());
            assert_eq!(read, expected.map_err(str::to_owned), "{source}");
        }
    }

    #[test]
    fn what_cannot_be_compiled_is_no_script() {
        assert_eq!(check(b"#!lua\nreturn nosuch"), Ok(()));
        assert_eq!(
            check(b"\nreturn )").map_err(|error| error.to_string()),
            Err("ERR Error compiling script (new function): user_script:2: unexpected symbol near ')'".to_owned())
        );
        assert!(check(&vec![b' '; SCRIPT_SOURCE_BYTES_MAX + 1]).is_err());
        assert!(check(b"\x1bLua").is_err());
    }
}
