//! What the outcomes of a batch mean for leases, and for the homes that were not asked.

use bytes::Bytes;
use smallvec::SmallVec;
use tokio::time::{Instant, timeout_at};

use super::item::{Item, Mode, Op};
use super::{Batch, State};
use crate::drivers::leases::requests::{Dropped, FoundState, StartedRequest};
use crate::state::leases::TIMEOUT_MIN;
use crate::trace::{self, Wait, Waits};
use quorate_core::model::{Body, Kind, Level, NodeTag, Stamp};
use quorate_net::LARGE_BYTES;
use quorate_protocol::{ReadOp, SESSION_AT_HOME, Voters, grants_needed};

impl Batch {
    /// Drops this node's cached values of the keys that are about to be written.
    pub(super) fn drop_copies(&self, state: &State) -> Dropped {
        let writes = state
            .items
            .iter()
            .filter(|item| !matches!(item.operation, Op::Read(_)));
        let reads = self.shared.local_reads.as_ref();
        reads.map_or_else(Dropped::new, |reads| {
            reads.drop_copies(writes.map(|item| (&item.key, item.hash)))
        })
    }

    /// Adds the requests for leases to the frames of the requests that have just started.
    pub(super) fn ask_for_leases(&self, state: &mut State, dropped: Dropped) {
        let Some(reads) = &self.shared.local_reads else {
            return;
        };
        let started = state.items.iter().filter_map(|item| {
            let written = self.leasable_write(item);
            let asked = match &item.operation {
                Op::Read(op) => Voters::those(op.homes(), |home| op.is_planned(home)),
                _ => written.map(|_| Voters::EVERYONE)?,
            };
            Some(StartedRequest {
                key: &item.key,
                hash: item.hash,
                asked,
                written,
            })
        });
        let started = SmallVec::<_, 4>::from_iter(started);
        reads.ask_with(&started, dropped, |ready| state.unsent.attach(ready));
    }

    /// The state and the value of a write that may take a lease: its acknowledgement waits for all recalls, and its frames have room for the lease request.
    pub(super) fn leasable_write<'a>(&self, item: &'a Item) -> Option<(Stamp, &'a Bytes)> {
        let Op::Write { op, payload } = &item.operation else {
            return None;
        };
        let is_plain = self.mode == Mode::Ordered
            && matches!(item.level(), Level::Quorum | Level::All)
            && payload.kind == Kind::String
            && payload.expiry_version.is_none()
            && !item.was_sloppy();
        let value = payload
            .value
            .as_ref()
            .filter(|value| is_plain && value.len() < LARGE_BYTES)?;
        Some((Stamp::fresh(op.version()), value))
    }

    /// Completes cached values with what the reads have fetched, and reports reads to the homes that were spared. That
    /// concerns the reads at `quorum`, and those of `QUORATE FETCH`.
    pub(super) fn note_reads(&self, items: &[Item]) {
        let found = items.iter().filter_map(|item| match &item.operation {
            Op::Read(op) => {
                let held = *op.outcome()?.as_ref().ok()?;
                let is_fetched =
                    held.is_some_and(|held| matches!(held.kind, Kind::Cached | Kind::Tag));
                (item.level() == Level::Quorum || is_fetched).then_some((item, op, held))
            }
            _ => None,
        });
        if let Some(reads) = &self.shared.local_reads {
            let states = found.clone().map(|(item, op, held)| {
                let value = held.zip(op.answered()).and_then(|(held, record)| {
                    let Body::Value(value) = &record.body else {
                        return None;
                    };
                    // The record of a partial read has no value.
                    let is_whole = held.value_bytes == Some(value.len() as u64);
                    (is_whole && record.stamp() == held.stamp).then_some(value)
                });
                let hash = item.hash;
                FoundState { hash, held, value }
            });
            reads.on_found(&SmallVec::<_, 4>::from_iter(states));
        }
        // A home that has answered by itself tells the others. But only a call shows that a silent one is back.
        let is_to_tell = |op: &ReadOp, home: &NodeTag| !op.is_final() || self.down.contains(home);
        let used = found
            .filter(|(_, op, held)| held.is_some() && !(op.is_final() && self.down.is_empty()));
        self.shared.node.uses.note(used.flat_map(|(item, op, _)| {
            let spared = op.spared().map(|home| self.homes(item.partition)[home]);
            spared
                .filter(move |home| is_to_tell(op, home))
                .map(|home| (home, item.hash))
        }));
    }

    /// When the outcomes may be returned, if leases that no home has recalled must run out first.
    pub(super) fn leases_run_out(&self, items: &[Item], now: Instant) -> Option<Instant> {
        let node = &self.shared.node;
        let may_be_leased = |item: &&Item| {
            (item.was_sloppy() || node.recalls.has_restarted())
                && !item.has_failed()
                && !item.is_final()
                && item.states.is_none()
                && !matches!(item.level(), Level::One | Level::LocalQuorum)
                && node.timeout >= TIMEOUT_MIN
                && node.alone_in(&self.view).is_none()
                && node.leases().is_none_or(|leases| leases.allows(&item.key))
        };
        let ends = items
            .iter()
            .filter(may_be_leased)
            .filter_map(|item| self.unrecalled_until(item, now));
        ends.max().filter(|end| now < *end)
    }

    /// Waits until such leases have run out, or late replies have made up for a home that has restarted.
    pub(super) async fn wait_out_leases(&self, part: usize, end: Instant) {
        let node = &self.shared.node;
        let begun = node.env.clock.monotonic();
        let must_wait = || {
            let state = self.lock();
            let items = &state.items[state.parts[part].items.clone()];
            self.leases_run_out(items, state.now.monotonic).is_some()
        };
        loop {
            let late_reply = self.late_reply.notified();
            if !must_wait() || timeout_at(end, late_reply).await.is_err() {
                break;
            }
        }
        let waited = node.env.clock.monotonic() - begun;
        node.recalls.count(waited);
        trace::note_admitted_waits(Waits::of(Wait::Recall, waited));
    }

    /// Until when a cached value may rest on homes that the request has not reached, or that have forgotten their
    /// grants. A home that has been silent for a session is taken to have renewed none.
    fn unrecalled_until(&self, item: &Item, now: Instant) -> Option<Instant> {
        let node = &self.shared.node;
        let homes = self.homes(item.partition).iter().enumerate();
        let ends = homes.filter_map(|(number, &home)| {
            if item.has_reached(number) {
                node.recalls.unknown_until(home, now)
            } else if item.was_sloppy() && node.liveness(&self.view, now).is_up(home) {
                Some(node.contacts.failing_since(home, now) + SESSION_AT_HOME)
            } else {
                Some(now)
            }
        });
        let (count, last) = ends.fold((0, now), |(count, last), end| (count + 1, last.max(end)));
        (count >= grants_needed(node.quorum)).then_some(last)
    }
}
