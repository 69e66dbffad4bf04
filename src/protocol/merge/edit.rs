//! Changes of mergeable values, and the deltas that carry them out.

use std::collections::BTreeSet;

use bytes::{Buf, Bytes};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use super::read::Observed;
use quorate_core::model::{DotRange, Dots, ENTRY_BYTES, HlcTime, Kind, Mergeable, Millis, Packed};
use quorate_core::wire::{DotsWanted, StatePart};

/// A change of a mergeable value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    /// Replaces the siblings in a context by a value, and sets the expiry.
    Put(Dots, Bytes, Option<Millis>),
    /// Removes the siblings in a context.
    Remove(Dots),
    /// Adds to a counter.
    Add(i64),
    /// Replaces the increments that were read by one, and sets the expiry.
    Reset(i64, Option<Millis>),
    /// Adds members to a set.
    Insert(Packed),
    /// Removes members from a set.
    Discard(Packed),
    /// Removes everything that was read.
    Clear,
    /// Sets the expiry.
    Expire(Option<Millis>),
}

/// How far a value may grow.
#[derive(Debug, Clone, Copy)]
pub struct EditLimits {
    /// The maximum number of siblings.
    pub siblings_max: u32,
    /// The maximum size in bytes.
    pub bytes_max: usize,
}

/// Why a request for a mergeable value was refused. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum MergeError {
    /// The command does not fit the keyspace.
    #[error("keyspace_conflict makes this key {}", usage(*.0))]
    Unsupported(Kind),
    /// The context was not issued for this key.
    #[error(
        "the context is not one of this key in this cluster; nothing was changed: get one with QUORATE SGET"
    )]
    Context,
    /// There are too many siblings.
    #[error(
        "the key has {0} siblings or more (siblings_max); nothing was changed: read them with QUORATE SGET, and \
         replace them with QUORATE SSET and their context"
    )]
    Siblings(u32),
    /// The value would be too long.
    #[error(
        "a mergeable value can have {0} bytes (a quarter of max_value_bytes); nothing was changed"
    )]
    TooBig(u32),
    /// One command has too many members.
    #[error("one command can change 65535 members of a mergeable set; nothing was changed")]
    Members,
    /// The counter would overflow.
    #[error("increment or decrement would overflow")]
    Overflow,
    /// A counter is set to something else than a number.
    #[error("value is not an integer or out of range")]
    NotAnInteger,
}

fn usage(kind: Kind) -> &'static str {
    if kind == Kind::Counter {
        "a mergeable counter: change it with INCRBY, DECRBY, SET, DEL or EXPIRE"
    } else if kind == Kind::MergeableSet {
        "a mergeable set: change it with SADD, SREM, DEL or EXPIRE"
    } else {
        "a value with siblings: change it with QUORATE SSET, QUORATE SDEL, SET, DEL or EXPIRE"
    }
}

impl EditLimits {
    /// Checks the length of a value.
    pub fn check(self, bytes: usize) -> Result<(), MergeError> {
        let error = MergeError::TooBig(u32::try_from(self.bytes_max).unwrap_or(u32::MAX));
        (bytes <= self.bytes_max).ok_or(error)
    }
}

/// A delta that may still need its dots.
#[derive(Debug)]
pub struct Planned {
    delta: Mergeable,
    values: Vec<Bytes>,
    amount: Option<i64>,
    is_change: bool,
    /// The new value of a counter, or how many members or keys are affected, as far as the read has shown.
    pub result: i64,
}

impl Edit {
    /// The hashes of the members that the edit changes, for [`StatePart::Members`]. `None`: it needs [`StatePart::Lengths`].
    pub fn members(&self) -> Result<Option<Vec<u8>>, MergeError> {
        let (Self::Insert(members) | Self::Discard(members)) = self else {
            return Ok(None);
        };
        if members.iter().nth(u16::MAX.into()).is_some() {
            return Err(MergeError::Members);
        }
        let mut hashes: Vec<_> = members.iter().map(member_hash).collect();
        hashes.sort_unstable();
        Ok(Some(hashes.into_flattened()))
    }

    /// Makes the delta, from the part of the state that [`Edit::members`] asks for.
    pub fn plan(
        self,
        read: &Observed,
        limits: EditLimits,
        now: HlcTime,
    ) -> Result<Planned, MergeError> {
        let state = &read.state;
        let mut plan = Planned {
            delta: state.delta(now),
            values: Vec::new(),
            amount: None,
            is_change: true,
            result: i64::from(!state.is_empty()),
        };
        if read.live_bytes == Some(0) && state.is_empty() && state.expires_at().is_some() {
            // As in Redis, a key that was emptied has lost its expiry.
            plan.delta.expire(None);
        }
        match self {
            Self::Put(context, value, expires_at) => {
                check_siblings(state, &context, value.len(), limits)?;
                plan.delta.remove(&context);
                plan.delta.expire(expires_at);
                plan.values.push(value);
            }
            Self::Remove(context) => plan.delta.remove(&context),
            Self::Add(amount) => {
                let sum = state.count().checked_add(amount);
                plan.result = sum.ok_or(MergeError::Overflow)?;
                plan.amount = Some(amount);
            }
            Self::Reset(amount, expires_at) => {
                plan.delta.remove(state.seen());
                plan.delta.expire(expires_at);
                plan.amount = Some(amount);
            }
            Self::Insert(members) => {
                // A member that is there gets a new dot too, so that it survives a concurrent removal.
                let members: BTreeSet<&[u8]> = members.iter().collect();
                let present = plan.remove_members(state, &members);
                let new = members.difference(&present);
                let growth: usize = new.map(|member| member.len() + ENTRY_BYTES).sum();
                if growth > 0 {
                    limits.check(read.live_bytes.unwrap_or(0).saturating_add(growth))?;
                }
                plan.result = (members.len() - present.len()) as i64;
                plan.values = members.into_iter().map(Bytes::copy_from_slice).collect();
            }
            Self::Discard(members) => {
                let present = plan.remove_members(state, &members.iter().collect());
                plan.result = present.len() as i64;
                plan.is_change = !present.is_empty();
            }
            Self::Clear => {
                plan.delta.remove(state.seen());
                plan.delta.expire(None);
            }
            Self::Expire(at) => {
                plan.delta.expire(at);
                plan.is_change = !state.is_empty();
            }
        }
        Ok(plan)
    }
}

/// Checks that a sibling of this length may be added. The entries of `state` are lengths.
fn check_siblings(
    state: &Mergeable,
    context: &Dots,
    bytes: usize,
    limits: EditLimits,
) -> Result<(), MergeError> {
    let siblings = state.entries();
    let staying = || siblings.iter().filter(|(dot, _)| !context.contains(*dot));
    if staying().count() == siblings.len() && siblings.len() >= limits.siblings_max as usize {
        return Err(MergeError::Siblings(limits.siblings_max));
    }
    let lengths = staying().map(|(_, length)| (&length[..]).try_get_u32().unwrap_or(0) as usize);
    limits.check(lengths.fold(bytes, usize::saturating_add))
}

impl Planned {
    /// Removes these members as far as they were read, and returns those.
    fn remove_members<'a>(
        &mut self,
        state: &'a Mergeable,
        members: &BTreeSet<&[u8]>,
    ) -> BTreeSet<&'a [u8]> {
        let entries = state.entries().iter();
        let present = entries.filter(|(_, member)| members.contains(&member[..]));
        let dots = present.clone().map(|(dot, _)| DotRange::from(*dot));
        self.delta.remove(&dots.collect());
        present.map(|(_, member)| &member[..]).collect()
    }

    /// The dots that the delta needs, if it adds something.
    #[must_use]
    pub fn wanted(&self) -> Option<DotsWanted> {
        // A sum that began long before this value belongs to an earlier one, which some replicas have purged.
        let earlier = Millis(self.delta.since().millis().0.saturating_sub(CONCURRENT_MS));
        (self.amount.is_some() || !self.values.is_empty()).then(|| DotsWanted {
            count: u16::try_from(self.values.len()).unwrap_or(u16::MAX),
            amount: self.amount,
            floor: self.delta.floor().max(HlcTime::from_millis(earlier)),
            after: self.delta.written(),
        })
    }

    /// The delta, with the dots that were issued for it; `None`: nothing has to be written.
    #[must_use]
    pub fn finish(mut self, issued: Option<DotRange>) -> Option<Mergeable> {
        if let Some(issued) = issued {
            self.delta.add(issued, self.values);
        }
        self.is_change.then_some(self.delta)
    }
}

/// Reduces a state to the part that a coordinator has requested.
pub fn reduce(state: &mut Mergeable, part: StatePart<'_>) {
    match part {
        StatePart::Whole => {}
        StatePart::Lengths => state.reduce(|value| {
            let length = u32::try_from(value.len()).expect("a value fits into a frame");
            *value = Bytes::copy_from_slice(&length.to_be_bytes());
            true
        }),
        StatePart::Members(hashes) => {
            let (hashes, _) = hashes.as_chunks();
            state.reduce(|member| hashes.binary_search(&member_hash(member)).is_ok());
        }
    }
}

/// A collision only makes a reply longer.
fn member_hash(member: &[u8]) -> [u8; 8] {
    xxh3_64(member).to_be_bytes()
}

/// The first writes of a value, which do not see each other, are closer together than this.
const CONCURRENT_MS: u64 = 10_000;
