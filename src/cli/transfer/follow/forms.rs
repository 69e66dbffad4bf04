//! Rewrites a command of the stream in the form that a client would send.
//!
//! A server passes on only commands that have had an effect, so their conditions are met. It also leaves options in them
//! that it accepts only from its primary, or that only some servers have.

use super::stream::StreamWrite;
use quorate_command::CommandKind;
use quorate_core::resp::integer;

/// When something expires, as a command says it. Times are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timing {
    Never,
    Kept,
    At(u64),
    /// From the moment at which the source has run the command.
    After(u64),
}

impl Timing {
    /// `unit`: the option of `SET` that means the same.
    pub(super) fn of(unit: &[u8], number: &[u8]) -> Option<Self> {
        let number = u64::try_from(integer(number)?).unwrap_or(0);
        Some(match &unit.to_ascii_uppercase()[..] {
            b"PXAT" => Self::At(number),
            b"EXAT" => Self::At(number.saturating_mul(1000)),
            b"PX" => Self::After(number),
            b"EX" => Self::After(number.saturating_mul(1000)),
            _ => return None,
        })
    }

    /// What the options of a command like `SET` say, once it has no others. `None`: it has.
    pub(super) fn in_options(options: &[Vec<u8>]) -> Option<Self> {
        match options {
            [] => Some(Self::Never),
            [word] if word.eq_ignore_ascii_case(b"KEEPTTL") => Some(Self::Kept),
            [word] if word.eq_ignore_ascii_case(b"PERSIST") => Some(Self::Never),
            [unit, number] => Self::of(unit, number),
            _ => None,
        }
    }
}

/// Removes what the cluster does not need.
pub(super) fn simplify(kind: CommandKind, write: &mut StreamWrite) {
    use CommandKind as K;
    match kind {
        K::Set => drop_options(write, 3, SET_OPTIONS),
        K::MSetEx => drop_options(write, after_pairs(write), SET_OPTIONS),
        K::HSetEx => drop_options(write, 2, SET_OPTIONS),
        K::XAdd | K::XTrim => drop_options(write, 2, STREAM_OPTIONS),
        _ => {}
    }
}

/// Where the options of `MSETEX` begin.
pub(super) fn after_pairs(write: &StreamWrite) -> usize {
    let pairs = integer(write.word(1)).and_then(|count| usize::try_from(count).ok());
    let words = pairs.unwrap_or(0).saturating_mul(2).saturating_add(2);
    words.min(write.words.len())
}

/// Goes through the options from this place on, up to the first word that is none.
fn drop_options(write: &mut StreamWrite, mut place: usize, options: &[(&str, usize, Fate)]) {
    let find = |word: &[u8]| {
        let mut all = options.iter();
        all.find(|(name, ..)| word.eq_ignore_ascii_case(name.as_bytes()))
    };
    while let Some((_, arguments, fate)) = find(write.word(place)) {
        // The sign of a trim is optional.
        let has_sign = *fate == Fate::Kept && matches!(write.word(place + 1), b"=" | b"~");
        let end = (place + 1 + arguments + usize::from(has_sign)).min(write.words.len());
        match fate {
            Fate::Kept => place = end,
            Fate::Dropped => drop(write.words.drain(place..end)),
        }
    }
}

#[derive(PartialEq, Eq)]
enum Fate {
    Kept,
    Dropped,
}

/// Each with the number of its arguments.
const SET_OPTIONS: &[(&str, usize, Fate)] = &[
    ("PXAT", 1, Fate::Kept),
    ("EXAT", 1, Fate::Kept),
    ("PX", 1, Fate::Kept),
    ("EX", 1, Fate::Kept),
    ("KEEPTTL", 0, Fate::Kept),
    ("NX", 0, Fate::Dropped),
    ("XX", 0, Fate::Dropped),
    ("FNX", 0, Fate::Dropped),
    ("FXX", 0, Fate::Dropped),
    ("GET", 0, Fate::Dropped),
    ("IFEQ", 1, Fate::Dropped),
    ("IFNE", 1, Fate::Dropped),
    ("IFDEQ", 1, Fate::Dropped),
    ("IFDNE", 1, Fate::Dropped),
];
/// A server has turned a trim with `~` and `LIMIT` into an exact one.
const STREAM_OPTIONS: &[(&str, usize, Fate)] = &[
    ("MAXLEN", 1, Fate::Kept),
    ("MINID", 1, Fate::Kept),
    ("NOMKSTREAM", 0, Fate::Kept),
    ("LIMIT", 1, Fate::Dropped),
    ("KEEPREF", 0, Fate::Dropped),
    ("IDMP", 2, Fate::Dropped),
    ("IDMPAUTO", 1, Fate::Dropped),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_options_are_dropped() {
        for (sent, simple) in [
            ("SET nx nx NX GET pxat 5", "SET nx nx pxat 5"),
            ("SET k v IFEQ KEEPTTL", "SET k v"),
            ("SET k v IFEQ", "SET k v"),
            ("MSETEX 1 NX NX NX PXAT 5", "MSETEX 1 NX NX PXAT 5"),
            ("MSETEX 9 a", "MSETEX 9 a"),
            (
                "HSETEX h FNX PXAT 5 FIELDS 1 NX XX",
                "HSETEX h PXAT 5 FIELDS 1 NX XX",
            ),
            (
                "XADD s KEEPREF MAXLEN = 5 LIMIT 9 1-1 LIMIT 2",
                "XADD s MAXLEN = 5 1-1 LIMIT 2",
            ),
            ("XTRIM s MINID 5 LIMIT 9", "XTRIM s MINID 5"),
        ] {
            let mut write = StreamWrite::of(sent);
            simplify(CommandKind::of(write.word(0)).unwrap(), &mut write);
            assert_eq!(write, StreamWrite::of(simple));
        }
    }
}
