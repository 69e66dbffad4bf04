//! Reads that leases answer.

use std::sync::Arc;

use smallvec::SmallVec;

use super::{Action, Coordinator, Outcome, Request, RequestError};
use crate::admission::of_plain;
use crate::local_reads::requests::CopyReason;
use crate::local_reads::{LocalReads, LocalValue, NoCopy};
use quorate_core::model::{Body, Kind, Level, Millis, Summary};

impl Coordinator {
    /// Shows the value of a key, if a lease allows it and the value is not large. `show` may run under a lock.
    pub fn read_local<T>(
        &self,
        key: &[u8],
        level: Level,
        wall: Millis,
        show: impl FnOnce(Option<(&[u8], Kind)>) -> T,
    ) -> Option<T> {
        let reads = self
            .0
            .local_reads
            .as_ref()
            .filter(|_| takes_copies(level))?;
        let hash = self.0.node.hasher.hash(key);
        if level == Level::Quorum {
            let mut show = Some(show);
            return reads.show_settled(key, hash, wall, |value| Some(show.take()?(value)))?;
        }
        let copy = reads.look_up(key, hash, wall).ok()?;
        copy.show(show).inspect(|_| copy.count())
    }

    /// Copies a long string out of this node's store, if a lease allows it.
    pub(super) async fn read_long_local(&self, request: &Request) -> Option<Outcome> {
        let reads = self
            .0
            .local_reads
            .as_ref()
            .filter(|_| matches!(request.action, Action::Get) && takes_copies(request.level))?;
        let (node, key, env) = (
            Arc::clone(&self.0.node),
            request.key.clone(),
            &self.0.node.env,
        );
        let copy = look_up(
            reads,
            &request.key,
            node.hasher.hash(&key),
            request.level,
            env.clock.wall(),
        )
        .ok()?;
        let held = copy.long_string()?;
        let demand = of_plain(1, usize::try_from(held.value_bytes?).ok()?);
        let Ok(_admitted) = node.admission.admit(demand).await else {
            return Some(Outcome::Failed(RequestError::Overloaded));
        };
        let read = move || {
            let key = node.hashed(&node.view.borrow(), &key);
            node.replica()?.read(key, |record| {
                Some(
                    node.env.tasks.free_aside(
                        record
                            .filter(|record| record.stamp() == held.stamp)?
                            .value?
                            .to_vec(),
                    ),
                )
            })
        };
        let value = env.tasks.offload(read).await.ok()??;
        copy.count();
        Some(Outcome::Value(Some(value)))
    }

    /// Takes out the requests that copies answer, and makes slots for the copies that are missed. Their values count against `room`.
    pub(crate) fn take_hits(
        &self,
        requests: &mut Vec<Request>,
        room: &mut usize,
        has_copies: bool,
    ) -> Hits {
        let (mut hits, mut wanted, mut wall) = (Hits::default(), Vec::new(), None);
        requests.retain(|request| {
            let hash = self.0.node.hasher.hash(&request.key);
            if let Some(reads) = &self.0.local_reads
                && has_copies
                && request.is_read()
                && !matches!(request.action, Action::Dump)
                && takes_copies(request.level)
            {
                match look_up(
                    reads,
                    &request.key,
                    hash,
                    request.level,
                    *wall.get_or_insert_with(|| self.0.node.env.clock.wall()),
                ) {
                    Ok(copy) if let Some(outcome) = outcome_of(&copy, &request.action, room) => {
                        copy.count();
                        hits.outcomes.push((
                            hits.outcomes.len() + hits.others.len(),
                            LocalHit::Done(outcome),
                        ));
                        return false;
                    }
                    Ok(copy)
                        if matches!(request.action, Action::Get)
                            && let Some(held) = copy.long_string() =>
                    {
                        hits.outcomes.push((
                            hits.outcomes.len() + hits.others.len(),
                            LocalHit::Long(Box::new(request.clone()), held),
                        ));
                        return false;
                    }
                    Err(NoCopy::Wanted) if request.level == Level::Quorum => {
                        wanted.push((request.key.clone(), hash, CopyReason::Read));
                    }
                    Ok(copy)
                        if matches!(request.action, Action::Query(_)) && copy.lacks_value() =>
                    {
                        wanted.push((request.key.clone(), hash, CopyReason::LacksValue));
                    }
                    Ok(_) | Err(_) => {}
                }
            }
            hits.needs_majority |= match request.level {
                Level::One => false,
                Level::LocalQuorum => !self.0.node.view.borrow().has_zones(),
                Level::Quorum | Level::All | Level::Linearizable => true,
            };
            hits.others.push(hash);
            true
        });
        if let Some(reads) = self.0.local_reads.as_ref().filter(|_| !wanted.is_empty()) {
            reads.reserve(&wanted);
        }
        hits
    }
}

/// What copies have answered of some requests.
#[derive(Default)]
pub(crate) struct Hits {
    /// With the places of their requests.
    outcomes: Vec<(usize, LocalHit)>,
    /// The key hashes of the other requests.
    pub(super) others: SmallVec<[u64; 2]>,
    /// Whether one of these does.
    pub(super) needs_majority: bool,
}

/// A read that needs no other node.
pub(crate) enum LocalHit {
    Done(Outcome),
    /// It has to wait for its turn among the large values.
    Long(Box<Request>, Summary),
}

impl Hits {
    /// Puts the outcomes between those of the other requests.
    pub(crate) fn merge<T>(self, others: Vec<T>, of_outcome: impl Fn(LocalHit) -> T) -> Vec<T> {
        if self.outcomes.is_empty() {
            return others;
        }
        let (mut all, mut others) = (
            Vec::with_capacity(self.outcomes.len() + others.len()),
            others.into_iter(),
        );
        for (place, outcome) in self.outcomes {
            all.extend(others.by_ref().take(place - all.len()));
            all.push(of_outcome(outcome));
        }
        all.extend(others);
        all
    }
}

/// A read at level `one` is local on a home anyway, and must not make writes wait for standing grants.
fn look_up<'a>(
    reads: &'a LocalReads,
    key: &'a [u8],
    hash: u64,
    level: Level,
    wall: Millis,
) -> Result<LocalValue<'a>, NoCopy> {
    if level == Level::Quorum {
        reads.look_up_settled(key, hash, wall)
    } else {
        reads.look_up(key, hash, wall)
    }
}

/// A write at `local_quorum` need not reach any home that has granted its key.
const fn takes_copies(level: Level) -> bool {
    matches!(level, Level::Quorum | Level::One)
}

fn outcome_of(copy: &LocalValue<'_>, action: &Action, room: &mut usize) -> Option<Outcome> {
    let held = copy.summary();
    if matches!(action, Action::Summary) {
        return Some(Outcome::Summary(held));
    }
    if matches!(action, Action::Query(_))
        && let Some(Body::Large(large)) = copy.shared()
    {
        return Some(Outcome::Large(large));
    }
    let left = room
        .checked_sub(usize::try_from(held.and_then(|held| held.value_bytes).unwrap_or(0)).ok()?)?;
    let outcome = match (copy.body()?, held.map(|held| held.kind)) {
        (Body::Tombstone, _) => Outcome::Value(None),
        (Body::Value(value), None | Some(Kind::String)) => Outcome::Value(Some(value)),
        (Body::Value(value), Some(kind)) => Outcome::Collection(kind, value),
        (Body::Large(large), _) => Outcome::Large(large),
    };
    *room = left;
    Some(outcome)
}
