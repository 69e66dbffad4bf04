//! The clients of one node that wait for elements, in one line for each key.
//!
//! A waiter is *claimed* while a pop runs for it. Meanwhile no other line serves it or those behind it, and it cannot leave,
//! so an element that was taken always has its receiver.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use quorate_core::model::Kind;

/// Orders waiters: the microsecond of their arrival, and a number.
pub type WaitPlace = (u64, u64);

/// Waiters `W`, in lines that each have an `L`.
#[derive(Debug)]
pub struct WaitingLines<W, L> {
    waiters: BTreeMap<WaitPlace, Waiter<W>>,
    lines: BTreeMap<Bytes, (L, BTreeSet<WaitPlace>)>,
    last_number: u64,
    bytes: usize,
}

#[derive(Debug)]
struct Waiter<W> {
    inner: W,
    keys: Vec<Bytes>,
    kind: Kind,
    is_claimed: bool,
    is_leaving: bool,
}

impl<W, L> Default for WaitingLines<W, L> {
    fn default() -> Self {
        Self {
            waiters: BTreeMap::new(),
            lines: BTreeMap::new(),
            last_number: 0,
            bytes: 0,
        }
    }
}

impl<W, L> WaitingLines<W, L> {
    /// The memory of all waiters and lines.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes + self.lines.len() * LINE_BYTES
    }

    /// The memory of a waiter that shares no line with others.
    #[must_use]
    pub fn bytes_alone(keys: &[Bytes]) -> usize {
        bytes_of(keys) + keys.len() * LINE_BYTES
    }

    /// Whether a waiter for these keys fits.
    #[must_use]
    pub fn has_room(&self, keys: &[Bytes], bytes_max: usize) -> bool {
        let new = keys
            .iter()
            .filter(|key| !self.lines.contains_key(*key))
            .count();
        self.bytes() + bytes_of(keys) + new * LINE_BYTES <= bytes_max
    }

    /// Adds a waiter for a value of this kind. `open` makes the lines that are missing.
    pub fn join(
        &mut self,
        since: u64,
        keys: Vec<Bytes>,
        kind: Kind,
        inner: W,
        open: impl Fn(&Bytes) -> L,
    ) -> WaitPlace {
        self.last_number += 1;
        let place = (since, self.last_number);
        for key in &keys {
            self.lines
                .entry(key.clone())
                .or_insert_with(|| (open(key), BTreeSet::new()))
                .1
                .insert(place);
        }
        self.bytes += bytes_of(&keys);
        self.waiters.insert(
            place,
            Waiter {
                inner,
                keys,
                kind,
                is_claimed: false,
                is_leaving: false,
            },
        );
        place
    }

    /// Claims the first waiters for a key that has a value of this kind. `attempt` gets each with the position of that key.
    pub fn claim<T>(
        &mut self,
        key: &Bytes,
        kind: Kind,
        most: usize,
        attempt: impl Fn(&W, usize) -> T,
    ) -> Vec<(WaitPlace, T)> {
        let mut claimed = Vec::new();
        for place in self
            .lines
            .get(key)
            .into_iter()
            .flat_map(|(_, places)| places)
        {
            let Some(waiter) = self
                .waiters
                .get_mut(place)
                .filter(|waiter| waiter.kind == kind)
            else {
                continue;
            };
            if claimed.len() == most || std::mem::replace(&mut waiter.is_claimed, true) {
                break;
            }
            claimed.push((
                *place,
                attempt(
                    &waiter.inner,
                    waiter.keys.iter().position(|own| own == key).unwrap_or(0),
                ),
            ));
        }
        claimed
    }

    /// The pop for a waiter has taken nothing.
    pub fn release(&mut self, place: WaitPlace) {
        match self.waiters.get_mut(&place) {
            Some(waiter) if !waiter.is_leaving => waiter.is_claimed = false,
            _ => drop(self.remove(place)),
        }
    }

    /// Drops a waiter as soon as no pop runs for it.
    pub fn leave(&mut self, place: WaitPlace) {
        match self.waiters.get_mut(&place) {
            Some(waiter) if waiter.is_claimed => waiter.is_leaving = true,
            _ => drop(self.remove(place)),
        }
    }

    /// Takes a waiter out of all its lines.
    pub fn remove(&mut self, place: WaitPlace) -> Option<W> {
        let waiter = self.waiters.remove(&place)?;
        self.bytes -= bytes_of(&waiter.keys);
        for key in &waiter.keys {
            self.lines
                .get_mut(key)
                .map(|(_, places)| places.remove(&place));
        }
        Some(waiter.inner)
    }

    /// The lines in which a waiter is.
    pub fn lines_of(&self, place: WaitPlace) -> impl Iterator<Item = &L> {
        let keys = self
            .waiters
            .get(&place)
            .into_iter()
            .flat_map(|waiter| &waiter.keys);
        keys.filter_map(|key| Some(&self.lines.get(key)?.0))
    }

    /// Since when the first in a line waits.
    #[must_use]
    pub fn waits_since(&self, key: &[u8]) -> Option<u64> {
        Some(self.lines.get(key)?.1.first()?.0)
    }

    /// Removes a line if it is empty. Returns whether it was.
    pub fn close(&mut self, key: &[u8]) -> bool {
        self.waits_since(key).is_none() && self.lines.remove(key).is_some()
    }

    /// The keys that have a line.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.lines.keys()
    }

    /// The number of waiters.
    #[must_use]
    pub fn count(&self) -> usize {
        self.waiters.len()
    }
}

/// A waiter has several copies of each key.
fn bytes_of(keys: &[Bytes]) -> usize {
    keys.iter().map(|key| 3 * key.len() + 160).sum()
}

/// The memory of a line, with its task and its watch.
const LINE_BYTES: usize = 2 * 1024;
