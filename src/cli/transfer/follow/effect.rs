//! What a command of the stream does, and whether the cluster can repeat it.

use super::expiries::{ExpiryChange, FieldChange, FieldExpiry};
use super::forms::{Timing, after_pairs, simplify};
use super::stream::StreamWrite;
use crate::cli::transfer::scope::Key;
use quorate_command::{CommandKind, keys_in};
use quorate_core::resp::{KeptRequest, integer};

/// What has to be done for a command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// The cluster runs the command too.
    Replay(Replayable),
    /// The listed keys are copied from the source, instead of replaying the command.
    Copy(Vec<Key>),
    /// One database is emptied, or all.
    Flush(Option<u32>),
    /// Only the source knows the command's keys.
    Unknown,
    /// Only a new snapshot shows what the command has done.
    Resync,
    /// A key has come from another shard.
    Reshard,
}

/// A command that the cluster can repeat.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Replayable {
    pub(super) keys: Vec<Key>,
    pub(super) expiry: ExpiryChange,
    /// Whether the command has a TTL that counts from now, as before Redis 7. That is too long by the lag.
    pub(super) is_relative: bool,
}

impl Effect {
    /// Finds the effect of a command, which it may rewrite. `now`: Unix time in milliseconds.
    pub(super) fn of(write: &mut StreamWrite, now: u64) -> Self {
        use CommandKind as K;
        let kind = CommandKind::of(write.word(0));
        let first = Key::new(write.database, write.word(1));
        if write.is("SWAPDB") {
            return Self::Resync;
        } else if write.is("RESTORE-ASKING") {
            return Self::Reshard;
        } else if write.is("RESTORE") && write.words.len() > 1 {
            // The payload hides when fields expire, and whether it has groups.
            return Self::Copy(vec![first]);
        } else if write.is("MOVE") {
            return Self::transfer(first, database_at(write, 2), write.word(1));
        } else if write.is_cut {
            let facts = kind.map(CommandKind::facts);
            let has_one_key =
                facts.is_some_and(|facts| (facts.first_key, facts.last_key) == (1, 1));
            return if has_one_key && write.words.len() > 1 {
                Self::Copy(vec![first])
            } else {
                Self::Resync
            };
        }
        match kind {
            Some(K::FlushAll) => Self::Flush(None),
            Some(K::FlushDb) => Self::Flush(Some(write.database)),
            Some(K::Copy) if let Some(place) = option(write, 3, b"DB") => {
                Self::transfer(first, database_at(write, place + 1), write.word(2))
            }
            // A server sends a script itself only if it was told to, and the script may use any key.
            Some(K::Eval | K::EvalSha) => Self::Resync,
            Some(kind) => {
                simplify(kind, write);
                Self::of_known(kind, write, now)
            }
            None => Self::Unknown,
        }
    }

    fn transfer(from: Key, database: u32, name: &[u8]) -> Self {
        Self::Replay(Replayable {
            keys: vec![from, Key::new(database, name)],
            expiry: ExpiryChange::Inherited,
            is_relative: false,
        })
    }

    fn of_known(kind: CommandKind, write: &StreamWrite, now: u64) -> Self {
        let request = KeptRequest::of_words(&write.words);
        let Ok(names) = keys_in(request.args()) else {
            return Self::Unknown;
        };
        let mut keys = Vec::from_iter(names.into_iter().map(|name| Key::new(write.database, name)));
        // What these store depends on keys that they do not name, or on the order of a search and its rounding.
        let has_pattern = || option(write, 2, b"BY").or_else(|| option(write, 2, b"GET"));
        if write.is("GEOSEARCHSTORE") {
            keys.truncate(1);
            return Self::Copy(keys);
        } else if write.is("GEORADIUS")
            || write.is("GEORADIUSBYMEMBER")
            || (write.is("SORT") && has_pattern().is_some())
        {
            return Self::Copy(Vec::from_iter(keys.pop()));
        }
        let timing = timing_of(kind, write);
        let expiry = timing.and_then(|timing| change_of(kind, write, timing, now));
        match expiry {
            Some(expiry) => Self::Replay(Replayable {
                keys,
                expiry,
                is_relative: matches!(timing, Some(Timing::After(_))),
            }),
            None => Self::Copy(keys),
        }
    }
}

/// The expiry that a command gives its keys or fields. `None`: it has options that are not known here.
fn timing_of(kind: CommandKind, write: &StreamWrite) -> Option<Timing> {
    use CommandKind as K;
    let in_unit = |unit: &[u8]| Timing::of(unit, write.word(2));
    let in_options = |from: usize| Timing::in_options(write.words.get(from..)?);
    match kind {
        K::Set => in_options(3),
        K::MSetEx => in_options(after_pairs(write)),
        K::GetEx if write.words.len() > 2 => in_options(2),
        K::HSetEx | K::HGetEx => {
            let options = &write.words[2..option(write, 2, b"FIELDS")?];
            Timing::in_options(options).filter(|_| kind == K::HSetEx || !options.is_empty())
        }
        K::PExpireAt | K::HPExpireAt => in_unit(b"PXAT"),
        K::ExpireAt | K::HExpireAt => in_unit(b"EXAT"),
        K::PExpire | K::PSetEx | K::HPExpire => in_unit(b"PX"),
        K::Expire | K::SetEx | K::HExpire => in_unit(b"EX"),
        K::Del | K::Unlink | K::GetDel | K::MSet | K::GetSet | K::Persist => Some(Timing::Never),
        K::HSet | K::HMSet | K::HSetNx | K::HDel | K::HGetDel | K::HPersist => Some(Timing::Never),
        _ => Some(Timing::Kept),
    }
}

/// `None` if the cluster would not arrive at the same expiry.
fn change_of(
    kind: CommandKind,
    write: &StreamWrite,
    timing: Timing,
    now: u64,
) -> Option<ExpiryChange> {
    use CommandKind as K;
    let at = match timing {
        Timing::At(at) => Some(at),
        Timing::After(ttl) => Some(now.saturating_add(ttl)),
        Timing::Never | Timing::Kept => None,
    };
    let listed = || option(write, 2, b"FIELDS").map(|place| place + 2);
    let (first, step, builds_on_them) = match kind {
        K::Rename | K::RenameNx | K::Copy => return Some(ExpiryChange::Inherited),
        K::HSet | K::HMSet | K::HSetNx => (2, 2, false),
        K::HIncrBy | K::HIncrByFloat => (2, 2, true),
        K::HDel => (2, 1, false),
        K::HSetEx => (listed()?, 2, timing == Timing::Kept),
        K::HGetDel => (listed()?, 1, false),
        K::HGetEx | K::HPersist | K::HPExpireAt | K::HExpireAt | K::HPExpire | K::HExpire => {
            (listed()?, 1, true)
        }
        _ if timing == Timing::Kept => return Some(ExpiryChange::Kept),
        K::GetEx | K::Persist | K::PExpireAt | K::ExpireAt | K::PExpire | K::Expire => {
            return Some(ExpiryChange::OfKey(at));
        }
        _ => return Some(ExpiryChange::Replaced(at)),
    };
    let has_condition = matches!(kind, K::HPExpireAt | K::HExpireAt) && first > 5;
    let expiry = match timing {
        Timing::Never => FieldExpiry::Set(None),
        Timing::Kept => FieldExpiry::Kept,
        Timing::At(at) if has_condition => FieldExpiry::Perhaps(at),
        Timing::At(at) => FieldExpiry::Set(Some(at)),
        // No server that has expiring fields sends this.
        Timing::After(_) => return None,
    };
    let names = write.words.iter().skip(first).step_by(step);
    let change = FieldChange::new(names, expiry, builds_on_them);
    Some(ExpiryChange::OfFields(change))
}

fn database_at(write: &StreamWrite, place: usize) -> u32 {
    let number = integer(write.word(place));
    number.map_or_default(|number| number.try_into().unwrap_or(0))
}

/// The first place of an option, from this one on.
fn option(write: &StreamWrite, from: usize, name: &[u8]) -> Option<usize> {
    (from..write.words.len()).find(|place| write.word(*place).eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effect(command: &str) -> Effect {
        Effect::of(&mut StreamWrite::of(command), 100)
    }

    #[test]
    fn every_form_of_an_expiry_is_replayed() {
        use ExpiryChange::{Kept, OfKey, Replaced};
        let field = |expiry, builds_on_it| {
            ExpiryChange::OfFields(FieldChange::new([&b"f"[..]], expiry, builds_on_it))
        };
        let at = |time| FieldExpiry::Set(Some(time));
        for (command, expiry, is_relative) in [
            ("INCR k", Kept, false),
            ("XGROUP SETID k g 1-1", Kept, false),
            ("set k PXAT pxat 9", Replaced(Some(9)), false),
            ("SET k v NX", Replaced(None), false),
            ("SET k v XX KEEPTTL", Kept, false),
            ("SET k v PX 9", Replaced(Some(109)), true),
            ("SETEX k 1 v", Replaced(Some(1100)), true),
            ("MSETEX 1 k v NX PXAT 9", Replaced(Some(9)), false),
            ("EXPIREAT k 2", OfKey(Some(2000)), false),
            ("EXPIRE k 2", OfKey(Some(2100)), true),
            ("GETEX k PERSIST", OfKey(None), false),
            ("HSET k f v", field(FieldExpiry::Set(None), false), false),
            ("HINCRBY k f 1", field(FieldExpiry::Kept, true), false),
            ("HSETEX k PXAT 9 FIELDS 1 f v", field(at(9), false), false),
            ("HPEXPIREAT k 9 FIELDS 1 f", field(at(9), true), false),
            (
                "HPEXPIREAT k 9 NX FIELDS 1 f",
                field(FieldExpiry::Perhaps(9), true),
                false,
            ),
        ] {
            let replay = Replayable {
                keys: vec![Key::new(2, b"k")],
                expiry,
                is_relative,
            };
            assert_eq!(effect(command), Effect::Replay(replay), "{command}");
        }
    }

    #[test]
    fn other_commands_are_made_up_for() {
        let key = || Key::new(2, b"k");
        for (command, expected) in [
            ("MOVE k 5", Effect::transfer(key(), 5, b"k")),
            ("COPY k l REPLACE DB 5", Effect::transfer(key(), 5, b"l")),
            ("SET k v UNHEARD", Effect::Copy(vec![key()])),
            ("RESTORE k 0 payload", Effect::Copy(vec![key()])),
            ("SORT l BY w* STORE k", Effect::Copy(vec![key()])),
            ("GEORADIUS l 1 1 5 km STORE k", Effect::Copy(vec![key()])),
            (
                "GEOSEARCHSTORE k l FROMMEMBER m BYRADIUS 5 km",
                Effect::Copy(vec![key()]),
            ),
            ("JSON.SET k . 1", Effect::Unknown),
            ("FLUSHDB ASYNC", Effect::Flush(Some(2))),
        ] {
            assert_eq!(effect(command), expected, "{command}");
        }
    }
}
