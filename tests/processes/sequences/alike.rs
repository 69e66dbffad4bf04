//! When two replies count as equal, and which differences are intended.

use support::resp::items;

use super::grammar::Words;

/// The result of comparing two replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Same,
    Different,
    /// An intended difference, after which the keys have different contents: the rest cannot be compared.
    Apart,
}

/// Compares the replies to a command. `queued` has the commands of the transaction if the command is `EXEC`.
pub(super) fn compare(command: &Words, queued: &[Words], expected: &[u8], got: &[u8]) -> Outcome {
    if expected == got {
        return Outcome::Same;
    }
    if is_sum_of_many_digits(command, expected) {
        return Outcome::Apart;
    }
    let are_arrays = expected.starts_with(b"*") && got.starts_with(b"*");
    if are_arrays && !queued.is_empty() && command[0] == b"EXEC" {
        let (expected, got) = (items(expected), items(got));
        if expected.len() != got.len() || expected.len() != queued.len() {
            return Outcome::Different;
        }
        let mut outcomes = queued.iter().zip(expected).zip(got);
        let first = outcomes.find_map(|((command, expected), got)| {
            let outcome = compare(command, &[], expected, got);
            (outcome != Outcome::Same).then_some(outcome)
        });
        return first.unwrap_or(Outcome::Same);
    }
    if let Some(outcome) = compare_random(command, expected, got) {
        return outcome;
    }
    if is_alike(command, expected, got) || is_meant(command, expected, got) {
        return Outcome::Same;
    }
    Outcome::Different
}

/// Compares replies whose order is random, or which entries they have. `None`: they are neither.
fn compare_random(command: &Words, expected: &[u8], got: &[u8]) -> Option<Outcome> {
    let is_error = |reply: &[u8]| reply.starts_with(b"-");
    if is_error(expected) || is_error(got) || expected.first() != got.first() {
        return None;
    }
    let has_word = |wanted: &[u8]| command.iter().any(|word| word == wanted);
    if command[0].windows(3).any(|part| part == b"LEX") || has_word(b"BYLEX") {
        // A range of names is defined only if all members have the same score.
        return Some(Outcome::Apart);
    }
    if expected.starts_with(b"$") {
        match &command[0][..] {
            b"SPOP" => return Some(Outcome::Apart),
            b"SRANDMEMBER" | b"ZRANDMEMBER" | b"HRANDFIELD" => return Some(Outcome::Same),
            _ => {}
        }
    }
    let sorted = |reply| {
        let mut items: Vec<&[u8]> = items(reply).into_iter().flat_map(of_page).collect();
        items.sort_unstable();
        items
    };
    let (expected, got) = (sorted(expected), sorted(got));
    let has_all = command.get(2).is_some_and(|count| count == b"100");
    let is_same = match &command[0][..] {
        b"SMEMBERS" | b"SSCAN" | b"SUNION" | b"SINTER" | b"SDIFF" => expected == got,
        b"SPOP" | b"SRANDMEMBER" | b"ZRANDMEMBER" | b"HRANDFIELD" if has_all => expected == got,
        b"SPOP" if expected.len() == got.len() => return Some(Outcome::Apart),
        b"SRANDMEMBER" | b"ZRANDMEMBER" | b"HRANDFIELD" => expected.len() == got.len(),
        _ => return None,
    };
    Some(if is_same {
        Outcome::Same
    } else {
        Outcome::Different
    })
}

/// The pages of a scan are arrays in an array.
fn of_page(item: &[u8]) -> Vec<&[u8]> {
    match item.first() {
        Some(b'*') => items(item),
        _ => vec![item],
    }
}

/// Whether a command may leave a newer version of a key that does not exist. `WATCH` can take that for a change.
pub(super) fn may_delete(command: &Words) -> bool {
    let deleting: [&[u8]; 4] = [b"DEL", b"UNLINK", b"EXPIRE", b"PEXPIRE"];
    // These lock all their keys, and unlock those that they do not change.
    let of_several: [&[u8]; 16] = [
        b"LMPOP",
        b"ZMPOP",
        b"RENAME",
        b"COPY",
        b"MSETNX",
        b"LMOVE",
        b"RPOPLPUSH",
        b"SMOVE",
        b"SUNION",
        b"SINTER",
        b"SDIFF",
        b"ZUNION",
        b"ZINTER",
        b"ZDIFF",
        b"BITOP",
        b"EVAL",
    ];
    let mut names = deleting
        .into_iter()
        .chain(of_several)
        .chain([&b"ZRANGESTORE"[..]]);
    names.any(|name| command[0].starts_with(name))
}

/// Whether only one of the servers aborts a transaction. That is allowed if a key was deleted: to Quorate, a missing key is
/// unchanged if another client has created and deleted it meanwhile.
pub(super) fn is_refused(command: &Words, expected: &[u8], got: &[u8]) -> bool {
    let is_nil = |reply: &[u8]| reply == b"*-1\r\n" || reply == b"_\r\n";
    let is_either = expected.starts_with(b"*") || got.starts_with(b"*");
    command[0] == b"EXEC" && is_nil(expected) != is_nil(got) && is_either
}

/// Whether two replies have the same meaning: they differ only because of the time between the two servers, or in
/// the wording of an error.
fn is_alike(command: &Words, expected: &[u8], got: &[u8]) -> bool {
    let texts = (text(expected), text(got));
    match (expected.first(), got.first()) {
        (Some(b':'), Some(b':')) => {
            let (Ok(expected), Ok(got)) = (texts.0.parse::<i64>(), texts.1.parse::<i64>()) else {
                return false;
            };
            let apart = match &command[0][..] {
                b"PTTL" | b"PEXPIRETIME" => 1_000 * SECONDS_APART,
                b"TTL" | b"EXPIRETIME" => SECONDS_APART,
                b"EVAL" if command[1].windows(5).any(|part| part == b"'ttl'") => SECONDS_APART,
                _ => return false,
            };
            expected > 0 && got > 0 && expected.abs_diff(got) <= apart
        }
        (Some(b'-'), Some(b'-')) => {
            // Quorate checks the arguments before the type of the key.
            mistake(&texts.0) == mistake(&texts.1)
                || (texts.0.starts_with("WRONGTYPE") && texts.1.starts_with("ERR"))
        }
        _ => false,
    }
}

/// An error without its position in a script, and without the details of a wrong argument of a library function.
fn mistake(text: &str) -> &str {
    let text = text.split(" script: ").next().unwrap_or_default();
    if text.contains("bad argument") {
        "bad argument"
    } else {
        text
    }
}

/// Redis rounds sums to 17 digits. Quorate computes them exactly.
fn is_sum_of_many_digits(command: &Words, expected: &[u8]) -> bool {
    if !command[0].ends_with(b"FLOAT") || !expected.starts_with(b"$") {
        return false;
    }
    let length = expected.iter().position(|byte| *byte == b'\n').unwrap_or(0);
    let digits = expected[length..]
        .iter()
        .filter(|byte| byte.is_ascii_digit());
    digits.count() > 17
}

/// Intended differences, documented in `docs/reference/commands.md`.
fn is_meant(command: &Words, expected: &[u8], got: &[u8]) -> bool {
    let none = [
        &b":0\r\n"[..],
        b"$-1\r\n",
        b"_\r\n",
        b"*2\r\n$1\r\n0\r\n*0\r\n",
    ];
    let is_missing = none.contains(&expected);
    match &command[0][..] {
        // Redis 7.0 does not check the arguments if the key does not exist. Quorate checks them first, as do later
        // versions of Redis.
        b"BITCOUNT" | b"GETEX" | b"HSCAN" | b"LINDEX" => is_missing && got.starts_with(b"-ERR"),
        b"LSET" => expected == b"-ERR no such key\r\n" && got.starts_with(b"-ERR"),
        // `cjson` in Redis accepts numbers that are not valid JSON.
        b"EVAL" | b"EVAL_RO" if command[1].windows(12).any(|part| part == b"cjson.decode") => {
            let argument = command.last().map_or(&[][..], |word| &word[..]);
            argument.len() > 1 && argument.iter().all(u8::is_ascii_digit) && argument[0] == b'0'
        }
        // Two mistakes: a script that must not write, and an invalid number.
        b"EVAL_RO" => expected.starts_with(b"-ERR Write commands") && got.starts_with(b"-ERR"),
        // In Redis, the greatest integer overflows when it is converted to a float and back.
        b"EVAL" => expected == b":-9223372036854775808\r\n" && got == b":9223372036854775807\r\n",
        _ => false,
    }
}

fn text(reply: &[u8]) -> String {
    String::from_utf8_lossy(reply.get(1..).unwrap_or_default())
        .trim_end()
        .to_owned()
}

/// How much times may differ between the two servers, because the machine may be busy.
const SECONDS_APART: u64 = 10;
