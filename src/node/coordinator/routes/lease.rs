//! The route `Lease`: this node answers a read by itself, under a lease or a standing grant.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::admission::of_plain;
use crate::coordinator::request::{Action, Outcome, Request, RequestError};
use crate::coordinator::slot::{Deferred, Next, Slot};
use crate::coordinator::{CommandPart, Coordinator};
use crate::drivers::leases::{LocalReads, LocalValue, NotCached};
use quorate_core::model::{Body, HashedKey, Kind, Level, Millis, Stamp, Summary};
use quorate_net::LARGE_BYTES;
use quorate_protocol::snapshot::Fingerprint;
use quorate_protocol::{KeyUse, Route};

/// Answers those of these requests that take this route, or sends them on to their homes. Their values count against `room`.
/// Returns whether it has waited for cached values, so that later reads may have been answered before earlier ones.
pub(in crate::coordinator) async fn run(
    coordinator: &Coordinator,
    slots: &mut [&mut Slot],
    room: &mut usize,
) -> bool {
    let Some(reads) = coordinator.local_reads() else {
        return false;
    };
    if let [slot] = slots
        && slot.large_bytes.is_some()
        && slot.route() == Some(Route::Lease)
    {
        slot.next = Next::Take(Route::Quorum);
        if let Some(outcome) = Box::pin(read_long(coordinator, slot)).await {
            coordinator.count_route(Route::Lease, 1);
            slot.fill(outcome);
        }
    }
    let coming = answer(coordinator, slots, room);
    let is_open = |slot: &Slot| slot.route().is_some_and(|route| route != Route::Shared);
    // If other requests go to the homes, these may as well go with them.
    if !coming.is_empty()
        && coming.len() == slots.iter().filter(|slot| is_open(slot)).count()
        && Box::pin(reads.await_copies(&coming, false)).await
    {
        for slot in slots.iter_mut().filter(|slot| is_open(slot)) {
            slot.next = Next::Take(Route::Lease);
        }
        answer(coordinator, slots, room);
        return true;
    }
    false
}

/// Takes the moment at which the reads of a step take effect. Those that leases have answered are looked up again after it, and go
/// to their homes if they have changed. Single reads that were all answered in their order need no second look.
pub(in crate::coordinator) fn look_again(
    coordinator: &Coordinator,
    slots: &mut [&mut Slot],
    has_waited: bool,
    room: &mut usize,
) {
    let mut observed = slots
        .iter()
        .filter(|slot| slot.observed.is_some())
        .peekable();
    if observed.peek().is_none() {
        return;
    }
    let is_single_hit =
        |slot: &&mut Slot| slot.next == Next::Done && slot.part == CommandPart::Only;
    let are_in_order = !has_waited && observed.all(is_single_hit);
    let node = coordinator.node();
    let (moment, _) = coordinator.0.moments.now(node);
    let wall = node.env.clock.wall();
    for slot in slots {
        let Some(read) = slot.observed.as_mut().map(|read| &mut read.latest) else {
            continue;
        };
        read.until = moment;
        // A long value is copied by itself, and reports no state.
        if slot.next != Next::Done || read.state.is_none() {
            continue;
        }
        let again = |reads| {
            look_up(
                reads,
                &slot.request.key,
                slot.hash,
                slot.request.level,
                wall,
            )
            .ok()
        };
        if are_in_order
            || coordinator
                .local_reads()
                .and_then(again)
                .map(|cached| Fingerprint::of(cached.held, false))
                == read.state
        {
            read.from = moment;
        } else {
            read.state = None;
            *room += slot
                .outcome
                .take()
                .as_ref()
                .map_or_default(Outcome::value_bytes);
            slot.next = Next::Take(Route::Quorum);
        }
    }
}

/// Gives up the cached values of keys that these requests are about to update. Returns those keys and their hashes.
pub(in crate::coordinator) fn before_updates(
    coordinator: &Coordinator,
    slots: &[&mut Slot],
) -> Vec<(Bytes, u64)> {
    let is_update = |slot: &&&mut Slot| {
        matches!(slot.route(), Some(Route::Update | Route::AsUpdate))
            && slot.request.level == Level::Quorum
            && !matches!(&slot.request.action, Action::Update(change) if change.only_reads() || change.is_script())
    };
    let Some(reads) = coordinator.local_reads() else {
        return Vec::new();
    };
    let updates = slots.iter().filter(is_update);
    let keys = Vec::from_iter(updates.map(|slot| (slot.request.key.clone(), slot.hash)));
    let dropped = reads.drop_copies(keys.iter().map(|(key, hash)| (key, *hash)));
    reads.ask_with(&[], dropped, Some);
    keys
}

/// Completes the leases of plain writes, and asks for those of the `updated` keys. Call it when the requests have their outcomes, and
/// their recalls have closed.
pub(in crate::coordinator) fn after_writes(
    coordinator: &Coordinator,
    slots: &mut [&mut Slot],
    updated: &[(Bytes, u64)],
) {
    let Some(reads) = coordinator.local_reads() else {
        return;
    };
    if slots.iter().any(|slot| slot.written.is_some()) {
        let written = |slot: &mut &mut Slot| Some((slot.hash, Stamp::fresh(slot.written.take()?)));
        reads.on_written(slots.iter_mut().filter_map(written));
    }
    if !updated.is_empty() && slots.iter().all(|slot| slot.error().is_none()) {
        reads.lease_aside(updated, KeyUse::Update);
    }
}

/// Answers the reads whose values can be had at once, and reserves leases for those that have none. Returns the hashes of the keys
/// whose cached values may be valid in a moment.
fn answer(
    coordinator: &Coordinator,
    slots: &mut [&mut Slot],
    room: &mut usize,
) -> SmallVec<u64, 4> {
    let Some(reads) = coordinator.local_reads() else {
        return SmallVec::new();
    };
    let mut wanted = SmallVec::<_, 2>::new();
    let mut coming = SmallVec::new();
    let mut wall = None;
    let mut hits = 0;
    for slot in slots
        .iter_mut()
        .filter(|slot| slot.route() == Some(Route::Lease))
    {
        let request = &slot.request;
        let wall = *wall.get_or_insert_with(|| coordinator.node().env.clock.wall());
        let is_quorum = request.level == Level::Quorum;
        let mut next = Next::Take(Route::Quorum);
        let mut is_whole = false;
        match look_up(reads, &request.key, slot.hash, request.level, wall) {
            Ok(cached) if let Some(outcome) = outcome_of(&cached, &request.action, room) => {
                cached.count();
                hits += 1;
                if let Some(read) = &mut slot.observed {
                    // No copy is used shortly before its end.
                    read.on_found(cached.held, false);
                }
                slot.outcome = Some(outcome);
                next = Next::Done;
            }
            Ok(cached) if cached.is_short() && cached.is_here() && *room < LARGE_BYTES => {
                next = Next::Deferred(Deferred::NoRoom, None);
            }
            Ok(cached) => {
                is_whole = matches!(request.action, Action::Query(_))
                    && is_quorum
                    && reads.is_to_fetch(slot.hash);
                // It has to wait for its turn among the large values.
                if (is_whole || cached.is_kept() || matches!(request.action, Action::Get))
                    && let Some(held) = cached.long_string()
                {
                    let bytes = held.value_bytes.and_then(|bytes| bytes.try_into().ok());
                    let bytes = bytes.unwrap_or(usize::MAX);
                    next = Next::Deferred(Deferred::Large { bytes }, None);
                }
            }
            Err(NotCached::Wanted) if is_quorum => wanted.push((request.key.clone(), slot.hash)),
            Err(NotCached::Coming) if is_quorum => coming.push(slot.hash),
            Err(_) => {}
        }
        if is_whole {
            slot.request.action = Action::Get;
        }
        slot.next = next;
    }
    coordinator.count_route(Route::Lease, hits);
    if !wanted.is_empty() {
        reads.reserve(&wanted);
    }
    coming
}

/// Takes a long string from the cached values or copies it out of this node's store, if a lease allows it.
async fn read_long(coordinator: &Coordinator, slot: &Slot) -> Option<Outcome> {
    let request = &slot.request;
    let reads = coordinator.local_reads()?;
    let node = Arc::clone(&coordinator.0.node);
    let key = request.key.clone();
    let env = &coordinator.node().env;
    let cached = look_up(
        reads,
        &request.key,
        slot.hash,
        request.level,
        env.clock.wall(),
    )
    .ok()?;
    let held = cached.long_string()?;
    if cached.is_kept() {
        return outcome_of(&cached, &request.action, &mut { usize::MAX })
            .inspect(|_| cached.count());
    }
    let stored = node
        .replica()?
        .summary(node.hashed(&node.view.borrow(), &key));
    (matches!(request.action, Action::Get) && stored == Some(held)).then_some(())?;
    let demand = of_plain(1, usize::try_from(held.value_bytes?).ok()?);
    let Ok(_admitted) = node.admission.admit(demand).await else {
        return Some(Outcome::Failed(RequestError::Overloaded));
    };
    let read = move || {
        let key = node.hashed(&node.view.borrow(), &key);
        node.replica()?.read(key, |record| {
            let value = record
                .filter(|record| record.stamp() == held.stamp)?
                .value?;
            Some(node.env.tasks.free_aside(value.to_vec()))
        })
    };
    let value = env.tasks.offload(read).await.ok()??;
    cached.count();
    Some(Outcome::Value(Some(value)))
}

impl Coordinator {
    /// Takes the route `Lease` without waiting: shows the value of a key, if a lease allows it and the value is not large. `show`
    /// may run under a lock.
    pub fn read_local<T>(
        &self,
        key: &[u8],
        level: Level,
        wall: Millis,
        show: impl FnOnce(Option<(&[u8], Kind)>) -> T,
    ) -> Option<T> {
        let reads = self.local_reads()?;
        let hash = self.0.node.hasher.hash(key);
        if level == Level::Quorum {
            let mut show = Some(show);
            return reads.show_settled(key, hash, wall, |value| Some(show.take()?(value)))?;
        }
        let cached = reads.look_up(key, hash, wall).ok()?;
        cached.show(show).inspect(|_| cached.count())
    }

    /// The state of a key that this node, as its home, would serve to its own client now. Call it for the read of another node.
    #[must_use]
    pub fn servable_state(&self, key: HashedKey<'_>, wall: Millis) -> Option<Summary> {
        self.local_reads()?.servable_state(key, wall)
    }

    /// The values of these keys, as far as leases show them at once. Reserves leases for the others.
    pub(crate) fn read_leased(&self, keys: &[Bytes]) -> Vec<Option<Outcome>> {
        let mut slots = Vec::from_iter(keys.iter().map(|key| {
            let request = Request {
                key: key.clone(),
                action: Action::Get,
                level: Level::Quorum,
                is_sloppy: false,
            };
            Slot {
                next: Next::Take(Route::Lease),
                ..Slot::new(self.node(), request)
            }
        }));
        let mut room = usize::MAX;
        answer(self, &mut Vec::from_iter(&mut slots), &mut room);
        slots.into_iter().map(|slot| slot.outcome).collect()
    }
}

/// A read at level `one` is local on a home anyway, and must not make writes wait for standing grants.
fn look_up<'a>(
    reads: &'a LocalReads,
    key: &'a [u8],
    hash: u64,
    level: Level,
    wall: Millis,
) -> Result<LocalValue<'a>, NotCached> {
    if level == Level::Quorum {
        reads.look_up_settled(key, hash, wall)
    } else {
        reads.look_up(key, hash, wall)
    }
}

fn outcome_of(cached: &LocalValue<'_>, action: &Action, room: &mut usize) -> Option<Outcome> {
    let held = cached.summary();
    if matches!(action, Action::Summary) {
        return Some(Outcome::Summary(held));
    }
    if matches!(action, Action::Query(_))
        && let Some(Body::Large(large)) = cached.shared()
    {
        return Some(Outcome::Large(large));
    }
    let left = room
        .checked_sub(usize::try_from(held.and_then(|held| held.value_bytes).unwrap_or(0)).ok()?)?;
    let outcome = match (cached.body()?, held.map(|held| held.kind)) {
        (Body::Tombstone, _) => Outcome::Value(None),
        (Body::Value(value), None | Some(Kind::String)) => Outcome::Value(Some(value)),
        (Body::Value(value), Some(kind)) => Outcome::Collection(kind, value),
        (Body::Large(large), _) => Outcome::Large(large),
    };
    *room = left;
    Some(outcome)
}
