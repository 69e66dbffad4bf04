//! Replaces the records of several keys at once, for the transactions of a node that is alone.
//!
//! Groups share their locks, so one thread cannot hold those of two. Instead it closes a gate: another thread that gets the lock
//! of a group meanwhile releases it and waits. Once the first has held each of its own groups for a moment, no other thread is in them.

use std::hash::BuildHasherDefault;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use dashmap::DashMap;
use dashmap::mapref::one::{Ref, RefMut};
use dashmap::try_result::TryResult;

use super::packed::ReadyRecord;
use super::{Applied, Arriving, Group, Store, group_of};
use quorate_core::model::{Changing, HashedKey, Millis, Record, Spread, Stamp, lock};

/// The groups of a store, behind the gate.
#[derive(Debug, Default)]
pub(super) struct GatedGroups {
    /// Only for what clients cannot see.
    pub(super) ungated: DashMap<u16, Group, BuildHasherDefault<Spread>>,
    is_closed: AtomicBool,
    /// Held while the gate is closed.
    gate: Mutex<()>,
}

/// A key of a transaction: the stamp of the record that it has found, and the record that it leaves if that is another one.
#[derive(Debug)]
pub struct Replacement<'a> {
    /// The key.
    pub key: HashedKey<'a>,
    /// What the key must still hold.
    pub held: Option<Stamp>,
    /// The new record.
    pub record: Option<Record>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "as for a map")]
impl GatedGroups {
    #[inline]
    pub(super) fn get(&self, number: &u16) -> Option<Ref<'_, u16, Group>> {
        self.enter(|| self.ungated.get(number))
    }

    #[inline]
    pub(super) fn get_mut(&self, number: &u16) -> Option<Changing<RefMut<'_, u16, Group>>> {
        self.enter(|| self.ungated.get_mut(number)).map(Changing)
    }

    #[inline(always)]
    pub(super) fn enter<T>(&self, lock_group: impl Fn() -> T) -> T {
        loop {
            let group = lock_group();
            if !self.is_closed.load(Ordering::Acquire) {
                return group;
            }
            drop(group);
            drop(lock(&self.gate));
        }
    }

    /// While this is held, no transaction is being written.
    pub(super) fn hold_gate(&self) -> MutexGuard<'_, ()> {
        lock(&self.gate)
    }

    /// Does not wait for long, because the holder of the lock may itself be waiting at the gate.
    fn while_closed(&self, number: u16) -> Option<Changing<RefMut<'_, u16, Group>>> {
        (0..TRIES_MAX).find_map(|_| match self.ungated.try_get_mut(&number) {
            TryResult::Present(group) => Some(Changing(group)),
            TryResult::Absent | TryResult::Locked => {
                std::hint::spin_loop();
                None
            }
        })
    }
}

/// Opens the gate, even after a panic.
struct Opener<'a>(&'a AtomicBool);

impl Drop for Opener<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

impl Store {
    /// Writes all new records, or none if any of the keys holds something else by now. Nobody sees a part of them.
    pub fn replace_together(&self, all: &[Replacement<'_>], now: Millis) -> bool {
        let mut written = all.iter().filter_map(|replacement| {
            let (record, ready) =
                ReadyRecord::if_large(replacement.key.bytes, replacement.record.as_ref()?);
            Some((replacement, record, ready))
        });
        if all.iter().all(|replacement| replacement.record.is_none()) {
            // Each key was the same between its two reads, so all were at the first of these.
            let is_same = |replacement: &Replacement<'_>| {
                self.stamp_in(&self.group_mut(replacement.key.partition), replacement.key)
                    == replacement.held
            };
            return all.len() <= 1 || all.iter().all(is_same);
        }
        if all.len() == 1
            && let Some((of, record, ready)) = written.next()
        {
            return self.replace(of.key, of.held, record, ready, now);
        }
        let written = Vec::from_iter(written);
        all.iter()
            .for_each(|replacement| drop(self.group_mut(replacement.key.partition)));
        // As for `replace`.
        let _no_flush = self.flushes.hold_off();
        let _gate = lock(&self.groups.gate);
        self.groups.is_closed.store(true, Ordering::SeqCst);
        let _opener = Opener(&self.groups.is_closed);
        if !all.iter().all(|replacement| self.may_replace(replacement)) {
            return false;
        }
        for (of, record, ready) in written {
            let arriving = Arriving {
                ready,
                ..Arriving::new(record)
            };
            let group = self.groups.ungated.get_mut(&group_of(of.key.partition));
            let applied = group.map(|mut group| self.apply_in(&mut group, of.key, arriving, now));
            debug_assert!(
                matches!(applied, Some(Applied::Applied { .. })),
                "it was checked"
            );
        }
        true
    }

    fn may_replace(&self, of: &Replacement<'_>) -> bool {
        let Some(group) = self.groups.while_closed(group_of(of.key.partition)) else {
            return false;
        };
        let newest = self
            .floor_in(&group, of.key, of.held)
            .max(of.held.unwrap_or_default().newest())
            .max(group.promises.of(of.key.hash).unwrap_or_default());
        self.stamp_in(&group, of.key) == of.held
            && of
                .record
                .as_ref()
                .is_none_or(|record| record.version > newest)
    }
}

/// Some tens of microseconds.
const TRIES_MAX: usize = 1_000;
