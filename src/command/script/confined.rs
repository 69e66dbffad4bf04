//! Recognizes scripts that can use no other key than `KEYS[1]`, so that a pipeline need not wait for them.

use super::Script;
use crate::CommandKind;

impl Script {
    /// Whether the script uses only its own key and publishes nothing. Only `true` is certain. Takes time linear in the
    /// source.
    ///
    /// Each call must look like `redis.call('name', KEYS[1], ...)` with a command of one key, and `KEYS` must appear nowhere
    /// else, except in one `local key = KEYS[1]`; the same rule then applies to that name. Comments and strings are
    /// searched like code, which errs on the safe side.
    #[must_use]
    pub fn is_confined(&self) -> bool {
        self.source.len() <= SOURCE_BYTES_MAX && is_confined(&self.source)
    }
}

fn is_confined(source: &[u8]) -> bool {
    let tokens = source.chunk_by(|a, b| is_word(*a) && is_word(*b));
    let tokens: Vec<&[u8]> = tokens
        .filter(|token| !token[0].is_ascii_whitespace())
        .collect();
    // Only the first statement is certain not to be part of a comment, a string or an inner scope.
    let (alias, mut rest) = match &tokens[..] {
        [b"local", name, b"=", b"KEYS", b"[", b"1", b"]", rest @ ..]
            if matches!(rest, [b"local" | b"if" | b"return" | b"redis" | b";", ..]) =>
        {
            (Some(*name), rest)
        }
        all => (None, all),
    };
    loop {
        rest = match rest {
            [] => return true,
            [b"redis", b".", b"call" | b"pcall", b"(", arguments @ ..] => {
                match after_own_key(arguments, alias) {
                    Some(rest) => rest,
                    None => return false,
                }
            }
            [
                b"redis",
                b".",
                b"error_reply" | b"status_reply" | b"sha1hex",
                rest @ ..,
            ] => rest,
            [
                b"redis" | b"server" | b"KEYS" | b"_G" | b"getfenv" | b"setfenv",
                ..,
            ] => return false,
            [name, ..] if Some(*name) == alias => return false,
            [_, rest @ ..] => rest,
        };
    }
}

/// The tokens after the name of a command and its key. `None`: the command may use another key than the script's own.
fn after_own_key<'a>(arguments: &'a [&'a [u8]], alias: Option<&[u8]>) -> Option<&'a [&'a [u8]]> {
    let [open @ (b"'" | b"\""), name, close, rest @ ..] = arguments else {
        return None;
    };
    let kind = CommandKind::of(name).filter(|_| open == close)?;
    let rest = match rest {
        [b")", ..] if kind == CommandKind::Time => return Some(rest),
        [b",", b"KEYS", b"[", b"1", b"]", rest @ ..] => rest,
        [b",", name, rest @ ..] if Some(*name) == alias => rest,
        _ => return None,
    };
    let facts = kind.facts();
    let has_one_key = match rest {
        [b")", ..] => true,
        [b",", ..] => facts.last_key == 1,
        _ => false,
    };
    let finds_others = facts.flags.contains(&"movablekeys") || kind == CommandKind::Move;
    let is_on_key = facts.first_key == 1 && !finds_others && facts.group != "pubsub";
    (is_on_key && has_one_key).then_some(rest)
}

const fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Longer scripts are not examined, because this is done for each call.
const SOURCE_BYTES_MAX: usize = 4 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_scripts_on_one_key_are_confined() {
        for source in [
            "return 1",
            "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call(\"DEL\",KEYS[1]) end",
            "local key = KEYS[1]\nlocal now = redis.call('time') redis.pcall('expire', key, 5)",
        ] {
            assert!(is_confined(source.as_bytes()), "{source}");
        }
    }

    #[test]
    fn scripts_that_may_use_more_are_not() {
        for source in [
            "redis.call('get', KEYS[1] .. ':a')",
            "redis.call('del', KEYS[1], 'b')",
            "redis.call('zunionstore', KEYS[1], 1, 'b')",
            "redis.call('sort_ro', KEYS[1], 'by', 'w*')",
            "redis.call('sort', KEYS[1], 'store', 'b')",
            "redis.call('georadius', KEYS[1], 1, 1, 1, 'm', 'store', 'b')",
            "redis.call('move', KEYS[1], 1)",
            "redis.call('publish', KEYS[1], 1)",
            "redis.call('spublish', KEYS[1], 1)",
            "redis.call('keys', KEYS[1])",
            "redis.call(ARGV[1], KEYS[1])",
            "redis.call('set', KEYS[1], redis.call('get', 'b'))",
            "KEYS[1] = 'b' redis.call('get', KEYS[1])",
            "local k = KEYS[1] .. 'b' redis.call('get', k)",
            "local k = KEYS[1] local k = 'b' redis.call('get', k)",
            "local call = redis.call call('get', 'b')",
            "_G['red' .. 'is'].call('get', 'b')",
        ] {
            assert!(!is_confined(source.as_bytes()), "{source}");
        }
    }
}
