//! Commands on the expiry of single fields of a hash.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

use super::collections::change;
use super::expiry::{ExpiryOption, Unit, condition};
use crate::facts::{Cost, Events, Returns, UpdateFacts};
use crate::{
    Call, CommandError, Context, DataCommand, ExpireCondition, ExpiryArg, KeyEvent, NewExpiry,
    Reply, State, TtlFormat,
};
use quorate_core::model::{Fields, Millis, Packed};

/// An operation on fields of a hash and when they expire.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FieldsUpdate {
    /// `HEXPIRE` and similar commands
    #[serde(rename = "e")]
    Expire(ExpiryArg, ExpireCondition, Packed),
    /// `HTTL` and similar commands
    #[serde(rename = "t")]
    Ttl(TtlFormat, Packed),
    /// `HPERSIST`
    #[serde(rename = "p")]
    Persist(Packed),
    /// `HGETEX`; with nothing, the expiry stays.
    #[serde(rename = "g")]
    Get(Option<NewExpiry>, Packed),
    /// `HGETDEL`
    #[serde(rename = "d")]
    Take(Packed),
    /// `HSETEX`: each field is followed by its value.
    #[serde(rename = "s")]
    Set(SetFields, Packed),
}

/// The options of `HSETEX`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetFields {
    /// `FXX`: only if all fields exist; `FNX`: only if none does.
    pub have_fields: Option<bool>,
    /// `XX`: only if the key exists; `NX`: only if it does not.
    pub has_key: Option<bool>,
    /// When the fields expire.
    pub expiry: NewExpiry,
}

impl FieldsUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use {KeyEvent as E, UpdateFacts as F};
        let facts = match self {
            Self::Expire(at, _, fields) | Self::Get(Some(NewExpiry::At(at)), fields) => {
                F::consumer(fields.bytes(), &[]).causing(Events::ByTime {
                    at: *at,
                    future: &[E::HExpire],
                    past: &[E::HDel],
                })
            }
            Self::Ttl(_, fields) => F::read(fields.bytes()),
            Self::Persist(fields) | Self::Get(Some(NewExpiry::Never), fields) => {
                F::consumer(fields.bytes(), &[E::HPersist])
            }
            Self::Get(None | Some(NewExpiry::Keep), fields) => F::consumer(fields.bytes(), &[]),
            Self::Take(fields) => F::consumer(fields.bytes(), &[E::HDel]),
            Self::Set(options, pairs) => match options.expiry {
                NewExpiry::At(at) => F::producer(pairs.bytes(), &[]).causing(Events::ByTime {
                    at,
                    future: &[E::HSet, E::HExpire],
                    past: &[E::HSet, E::HDel],
                }),
                NewExpiry::Never | NewExpiry::Keep => F::producer(pairs.bytes(), &[E::HSet]),
            },
        };
        facts.returning(Returns::Part).doing(Cost::Editing)
    }

    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        let (names, width) = match self {
            Self::Expire(_, _, names) | Self::Ttl(_, names) | Self::Persist(names) => (names, 1),
            Self::Get(_, names) | Self::Take(names) => (names, 1),
            Self::Set(_, pairs) => (pairs, 2),
        };
        let names = names.iter().step_by(width);
        if !matches!(self, Self::Set(..)) {
            context.check_array(names.clone().count())?;
        }
        let facts = self.facts();
        let written = (!facts.access.is_read()).then_some(facts.bytes);
        with_live_fields(names, written, state, context, |state| {
            self.make_if_fits(state, context)
        })
    }

    fn make_if_fits(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        let facts = self.facts();
        let bytes = |state: &State| state.held_bytes() + state.expiries_bytes();
        // The name of a field that expires is stored once more, with the time.
        let most = bytes(state).saturating_add(facts.bytes.saturating_mul(5) + HEADER_BYTES_MAX);
        // The limit falls with `max_memory`. What is above it now can still shrink.
        let bytes_max = context.collection_bytes_max().max(bytes(state));
        // If the result may be too large, a copy is needed to undo the change. This is rare.
        let before = (most > bytes_max).then(|| state.clone());
        let reply = self.make(state, context);
        if before.is_some() && !facts.access.is_read() {
            // An expiry in the past makes the value shorter.
            state.drop_expired_fields(context.now);
        }
        match before.filter(|_| state.is_changed() && bytes(state) > bytes_max) {
            Some(before) => {
                *state = before;
                Err(Reply::too_long(context.collection_bytes_max()))
            }
            None => reply,
        }
    }

    fn make(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        let now = context.now;
        match self {
            Self::Expire(at, condition, fields) => each(fields, state, |field, state, before| {
                let at = at.moment(now, context.lead);
                if before.is_some_and(|before| before <= now) {
                    // It was named twice.
                    return -2;
                }
                if !condition.is_met(before, at) {
                    return 0;
                }
                state.expire_field(field, Some(at));
                if at > now { 1 } else { 2 }
            }),
            Self::Ttl(format, fields) => each(fields, state, |_, _, before| {
                format.show(before, now, context.lead)
            }),
            Self::Persist(fields) => each(fields, state, |field, state, before| {
                if before.is_none() {
                    return -1;
                }
                state.expire_field(field, None);
                1
            }),
            Self::Get(expiry, names) => {
                let values = values(names, state)?;
                if let Some(expiry) = expiry {
                    for (name, value) in names.iter().zip(&values) {
                        if *value != Reply::Nil && *expiry != NewExpiry::Keep {
                            state.expire_field(name, moment(*expiry, context));
                        }
                    }
                }
                Ok(Reply::Array(values))
            }
            Self::Take(names) => {
                let mut values = values(names, state)?;
                let mut taken = HashSet::new();
                for (name, value) in names.iter().zip(&mut values) {
                    if !taken.insert(name) {
                        *value = Reply::Nil;
                    }
                }
                let taken = change(state, 0, context, |fields: &mut Fields| {
                    match names.iter().filter(|name| fields.remove(name)).count() {
                        0 => Err(Reply::Nil),
                        _ => Ok(Reply::Ok),
                    }
                });
                if taken.is_ok() {
                    names.iter().for_each(|name| state.forget_expiry(name));
                }
                Ok(Reply::Array(values))
            }
            Self::Set(options, pairs) => options.set(pairs, state, context),
        }
    }
}

impl SetFields {
    fn set(self, pairs: &Packed, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        let fields: Fields = state.take()?;
        let is_there = state.known().is_some();
        let mut names = pairs.iter().step_by(2);
        let is_met = self.has_key.is_none_or(|has| has == is_there)
            && self
                .have_fields
                .is_none_or(|have| names.all(|name| fields.get(name).is_some() == have));
        state.keep(fields);
        if !is_met {
            return Ok(Reply::Integer(0));
        }
        change(state, pairs.bytes(), context, |fields: &mut Fields| {
            let mut parts = pairs.iter();
            while let (Some(name), Some(value)) = (parts.next(), parts.next()) {
                fields.set(name, value);
            }
            Ok(Reply::Integer(1))
        })?;
        if self.expiry != NewExpiry::Keep {
            let at = moment(self.expiry, context);
            for name in pairs.iter().step_by(2) {
                state.expire_field(name, at);
            }
        }
        Ok(Reply::Integer(1))
    }
}

/// Runs a command that uses only these fields, none of which it finds if it has expired. `written`: the size of its arguments,
/// if it may write.
///
/// Other fields that have expired stay, so that the cost of a command does not depend on their number. A write removes more
/// of them than it can add, and all of them if it may need their room.
pub(super) fn with_live_fields<'a, N: Iterator<Item = &'a [u8]> + Clone>(
    names: N,
    written: Option<usize>,
    state: &mut State,
    context: Context<'_>,
    run: impl FnOnce(&mut State) -> Result<Reply, Reply>,
) -> Result<Reply, Reply> {
    let now = context.now;
    state.drop_expired_among(names.clone(), now);
    if let Some(bytes) = written.filter(|_| state.expired_fields(now) > 0) {
        let most = state.held_bytes() + state.expiries_bytes() + 5 * bytes + SUM_BYTES_MAX;
        if most > context.collection_bytes_max() {
            state.drop_expired_fields(now);
        } else {
            state.drop_earliest_fields(names.clone().count() + DROPPED_PER_WRITE, now);
        }
    }
    let reply = run(state);
    state.drop_expired_among(names, now);
    reply
}

fn moment(expiry: NewExpiry, context: Context<'_>) -> Option<Millis> {
    match expiry {
        NewExpiry::At(at) => Some(at.moment(context.now, context.lead)),
        NewExpiry::Never | NewExpiry::Keep => None,
    }
}

fn values(names: &Packed, state: &mut State) -> Result<Vec<Reply>, Reply> {
    let fields: Fields = state.take()?;
    let values = names.iter().map(|name| fields.get(name).into()).collect();
    state.keep(fields);
    Ok(values)
}

/// Replies with a number for each field: -2 if it does not exist.
fn each(
    names: &Packed,
    state: &mut State,
    mut number: impl FnMut(&[u8], &mut State, Option<Millis>) -> i64,
) -> Result<Reply, Reply> {
    let mut replies = values(names, state)?;
    for (name, reply) in names.iter().zip(&mut replies) {
        let before = state.field_expiry(name);
        let exists = *reply != Reply::Nil;
        *reply = Reply::Integer(if exists {
            number(name, state, before)
        } else {
            -2
        });
    }
    Ok(Reply::Array(replies))
}

/// The fields behind `FIELDS` and their number, each with so many arguments.
fn fields(call: Call<'_>, place: usize, width: usize) -> Result<Packed, CommandError> {
    if call.upper(place) != b"FIELDS" {
        return Err(CommandError::NoFields);
    }
    let count = call.integer(place + 1)?;
    let Some(count) = usize::try_from(count).ok().filter(|count| *count > 0) else {
        return Err(CommandError::FieldCount);
    };
    match count.checked_mul(width) == Some(call.len() - place - 2) {
        true => Ok(call.args.pack(place + 2)),
        false => Err(CommandError::FieldsMismatch),
    }
}

/// `HEXPIRE key time [NX | XX | GT | LT] FIELDS count field...` and similar commands
pub(crate) fn expire<'a>(call: Call<'a>, unit: Unit) -> Result<DataCommand<'a>, CommandError> {
    let has_option = call.upper(3) != b"FIELDS";
    let end = 3 + usize::from(has_option);
    let condition = condition(call, 3..end)?;
    let at = unit.read(call.word(2), call.kind.name())?;
    if matches!(at, ExpiryArg::After(..0) | ExpiryArg::At(..0)) {
        return Err(CommandError::InvalidExpire(call.kind.name()));
    }
    call.update(FieldsUpdate::Expire(at, condition, fields(call, end, 1)?))
}

/// `HTTL key FIELDS count field...` and similar commands
pub(crate) fn ttl(call: Call<'_>, format: TtlFormat) -> Result<DataCommand<'_>, CommandError> {
    call.update(FieldsUpdate::Ttl(format, fields(call, 2, 1)?))
}

/// `HPERSIST key FIELDS count field...`
pub(crate) fn persist(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(FieldsUpdate::Persist(fields(call, 2, 1)?))
}

/// `HGETDEL key FIELDS count field...`
pub(crate) fn take(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(FieldsUpdate::Take(fields(call, 2, 1)?))
}

/// `HGETEX key [EX time | PX time | EXAT time | PXAT time | PERSIST] FIELDS count field...`
pub(crate) fn get(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let (expiry, place) = match call.upper(2).as_slice() {
        b"FIELDS" => (None, 2),
        b"PERSIST" => (Some(NewExpiry::Never), 3),
        _ => (Some(NewExpiry::At(expiry_at(call, 2)?)), 4),
    };
    call.update(FieldsUpdate::Get(expiry, fields(call, place, 1)?))
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX time | PX time | EXAT time | PXAT time | KEEPTTL] FIELDS count field value...`
pub(crate) fn set(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let mut options = SetFields {
        have_fields: None,
        has_key: None,
        expiry: NewExpiry::Never,
    };
    let mut place = 2;
    while place < call.len() && call.upper(place) != b"FIELDS" {
        match call.upper(place).as_slice() {
            b"FNX" if options.have_fields.is_none() => options.have_fields = Some(false),
            b"FXX" if options.have_fields.is_none() => options.have_fields = Some(true),
            b"NX" if options.has_key.is_none() => options.has_key = Some(false),
            b"XX" if options.has_key.is_none() => options.has_key = Some(true),
            b"KEEPTTL" if options.expiry == NewExpiry::Never => options.expiry = NewExpiry::Keep,
            _ if options.expiry == NewExpiry::Never => {
                options.expiry = NewExpiry::At(expiry_at(call, place)?);
                place += 1;
            }
            _ => return Err(CommandError::Syntax),
        }
        place += 1;
    }
    call.update(FieldsUpdate::Set(options, fields(call, place, 2)?))
}

fn expiry_at(call: Call<'_>, place: usize) -> Result<ExpiryArg, CommandError> {
    ExpiryOption::at(place, call, None)?.read(call.kind.name())
}

/// What comes before the first expiry.
const HEADER_BYTES_MAX: usize = 16;
/// More than the longest result of `HINCRBYFLOAT`.
const SUM_BYTES_MAX: usize = 8 * 1024;
/// How many expired fields a write removes beyond the number that it names. Removing this many takes a small part of a round
/// trip.
const DROPPED_PER_WRITE: usize = 8;

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{Change, Limit};
    use quorate_core::model::{HlcTime, NodeTag, Record, Version};

    /// Runs commands, each on the record that the one before has left, at this time.
    fn run(record: &mut Option<Record>, now: u64, command: &str) -> Reply {
        let context = Context {
            now: Millis(now),
            lead: quorate_core::model::Lead::NONE,
            database: quorate_core::model::Database::default(),
            value_bytes_max: 100_000,
            bounds: &crate::Bounds::PLAIN,
            seed: 0,
            limit: &Limit::at_once(),
        };
        let mut state = State::of(record.as_ref(), context.now);
        let reply = Change::of(command).make(&mut state, context);
        if state.is_changed() {
            let version = Version {
                hlc: HlcTime(now),
                node: NodeTag(1),
            };
            *record = Some(state.record(version));
        }
        reply
    }

    fn numbers(numbers: &[i64]) -> Reply {
        Reply::Array(numbers.iter().copied().map(Reply::Integer).collect())
    }

    /// Regression test: the homes refused the record only after it had been proposed.
    #[test]
    fn the_expiries_of_fields_count_for_the_longest_value() {
        let hash = &mut None;
        run(hash, 0, &format!("HSET h f {}", "v".repeat(99_970)));
        let before = hash.clone();
        let too_long = Reply::too_long(100_000);
        assert_eq!(run(hash, 0, "HPEXPIRE h 100 FIELDS 1 f"), too_long);
        assert_eq!(*hash, before);
        run(hash, 0, &format!("HSET h f {}", "v".repeat(99_900)));
        assert_eq!(run(hash, 0, "HPEXPIRE h 100 FIELDS 1 f"), numbers(&[1]));
        let more = format!("HSET h g {}", "v".repeat(70));
        assert_eq!(run(hash, 0, &more), too_long);
        run(hash, 0, "HPERSIST h FIELDS 1 f");
        assert_eq!(run(hash, 0, &more), Reply::Integer(1));
    }

    #[test]
    fn fields_expire_one_by_one_and_the_hash_with_the_last() {
        let hash = &mut None;
        run(hash, 0, "HSET h a 1 b 2 c 3");
        assert_eq!(
            run(hash, 0, "HPEXPIRE h 100 FIELDS 3 a b x"),
            numbers(&[1, 1, -2])
        );
        assert_eq!(
            run(hash, 10, "HPTTL h FIELDS 3 a c x"),
            numbers(&[90, -1, -2])
        );
        assert_eq!(run(hash, 10, "HPEXPIRE h 50 GT FIELDS 1 a"), numbers(&[0]));
        assert_eq!(run(hash, 10, "HPERSIST h FIELDS 2 b c"), numbers(&[1, -1]));
        assert_eq!(run(hash, 99, "HLEN h"), Reply::Integer(3));
        assert_eq!(run(hash, 100, "HLEN h"), Reply::Integer(2));
        assert_eq!(run(hash, 100, "HEXISTS h a"), Reply::Integer(0));
        // Writing a field removes its expiry, adding to it does not.
        run(hash, 100, "HPEXPIRE h 100 FIELDS 2 b c");
        run(hash, 110, "HSET h b 5");
        run(hash, 110, "HINCRBY h c 1");
        assert_eq!(run(hash, 110, "HPTTL h FIELDS 2 b c"), numbers(&[-1, 90]));
        assert_eq!(run(hash, 110, "HEXPIRE h 0 FIELDS 1 b"), numbers(&[2]));
        assert_eq!(run(hash, 110, "HLEN h"), Reply::Integer(1));
        assert_eq!(run(hash, 110, "TYPE h"), Reply::Status("hash".to_owned()));
        assert!(!hash.as_ref().unwrap().is_expired(Millis(199)));
        assert!(hash.as_ref().unwrap().is_expired(Millis(200)));
        assert_eq!(run(hash, 200, "EXISTS h"), Reply::Integer(0));
    }

    #[test]
    fn the_hash_keeps_its_own_expiry() {
        for (own, expected) in [("PERSIST h", -1), ("PEXPIRE h 100", 100)] {
            let hash = &mut None;
            run(hash, 0, "HSET h a 1");
            run(hash, 0, "HPEXPIRE h 100 FIELDS 1 a");
            run(hash, 0, own);
            assert_eq!(run(hash, 0, "PTTL h"), Reply::Integer(expected), "{own}");
            run(hash, 0, "HPERSIST h FIELDS 1 a");
            assert_eq!(run(hash, 0, "PTTL h"), Reply::Integer(expected), "{own}");
            let is_gone = hash.as_ref().unwrap().is_expired(Millis(100));
            assert_eq!(is_gone, expected != -1, "{own}");
        }
    }

    #[test]
    fn fields_are_written_and_read_with_their_expiry() {
        let hash = &mut None;
        assert_eq!(
            run(hash, 0, "HSETEX h FXX PX 100 FIELDS 1 a 1"),
            Reply::Integer(0)
        );
        assert_eq!(
            run(hash, 0, "HSETEX h FNX PX 100 FIELDS 2 a 1 b 2"),
            Reply::Integer(1)
        );
        assert_eq!(
            run(hash, 0, "HSETEX h KEEPTTL FIELDS 1 a 3"),
            Reply::Integer(1)
        );
        assert_eq!(run(hash, 0, "HPTTL h FIELDS 2 a b"), numbers(&[100, 100]));
        let bulk = |text: &'static str| Reply::Bulk(Bytes::from_static(text.as_bytes()));
        let reply = run(hash, 0, "HGETEX h PERSIST FIELDS 2 a x");
        assert_eq!(reply, Reply::Array(vec![bulk("3"), Reply::Nil]));
        assert_eq!(run(hash, 0, "HPTTL h FIELDS 2 a b"), numbers(&[-1, 100]));
        // A change of the whole hash keeps the expiry of its fields.
        run(hash, 0, "PEXPIRE h 1000");
        assert_eq!(run(hash, 0, "HPTTL h FIELDS 1 b"), numbers(&[100]));
        assert_eq!(
            run(hash, 0, "HGETDEL h FIELDS 1 b"),
            Reply::Array(vec![bulk("2")])
        );
        assert_eq!(run(hash, 0, "HLEN h"), Reply::Integer(1));
        std::assert_matches!(run(hash, 0, "SET h v"), Reply::Ok);
        assert_eq!(run(hash, 0, "HTTL h FIELDS 1 a"), Reply::wrong_type());
    }
}
