//! Chooses where a transaction runs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use super::work::{Location, Work};
use super::{Transactions, lock};
use quorate_command::Pace;
use quorate_core::model::{KeyLock, NodeTag, Published};
use quorate_protocol::runner::defers_to;
use quorate_protocol::times::{SILENCE_MIN, absent_after};
use quorate_protocol::{Contact, Precedence};

impl Work {
    /// Whether a runner can take the transaction. Those that are long, watched or tracked need the node of their client.
    pub(super) fn may_move(&self) -> bool {
        let [commands] = &self.slices[..] else {
            return false;
        };
        let multi_keys = || commands.iter().map(|(_, multi_key)| multi_key);
        let messages =
            multi_keys().filter_map(|multi_key| multi_key.message().map(Published::bytes));
        let sources = multi_keys().filter_map(|multi_key| Some(multi_key.script()?.source.len()));
        self.watched.is_empty()
            && self.listings.is_empty()
            && !self.notes_writes
            && self.pace != Pace::Long
            && self.keys.len() <= KEYS_MAX
            && self.bytes + messages.sum::<usize>() + sources.max().unwrap_or(0) <= BYTES_MAX
            && multi_keys().all(|multi_key| multi_key.can_be_sent())
            && !lock(&self.notes).host.wants_reads()
    }
}

impl Transactions {
    /// The place of a transaction that is about to begin.
    pub(super) fn place(&self, work: &Work) -> Location {
        let node = &self.0.node;
        // A native client may exit at any time, and its ledgers would stay.
        let may_move = work.place != Location::Here
            && node.service.is_some()
            && work.may_move()
            && !self.is_alone();
        if !may_move {
            return Location::Here;
        }
        let now = node.env.clock.monotonic();
        let hashes = self.hashes(work);
        let busy = self.0.queues.busy(&hashes);
        let known = match work.place {
            Location::Runner(named) => Some(named),
            Location::Any | Location::Here => lock(&node.busy_keys).runner(&hashes, now),
        };
        let runner = match (known, busy.first()) {
            (Some(known), _) => self.or_successor(known),
            (None, None) => return Location::Any,
            // Their groups share their pins, and need no term for that.
            (None, Some(_))
                if (work.steps.is_some() || work.reads_no_value())
                    && self.has_pins()
                    && work.suits_pins() =>
            {
                return Location::Any;
            }
            (None, Some(_)) if self.may_run_terms() => Some(node.self_tag),
            (None, Some(key)) => self.first_home(*key),
        };
        let Some(runner) = runner else {
            return Location::Here;
        };
        lock(&self.0.node.busy_keys).redirect(&hashes, runner);
        if work.keeps_runners() {
            self.on_busy(&busy, runner);
        }
        Location::Runner(runner)
    }

    /// The runner for transactions that have found this lock on a key.
    pub(super) fn runner_after(&self, key: &Bytes, owner: KeyLock) -> Option<NodeTag> {
        match self.0.updater.runner_of(owner.id) {
            Some(holding) => self.or_successor(holding),
            None => self.first_home(self.0.node.hasher.hash(key)),
        }
    }

    /// The runner that has this lock, if this one defers to it.
    pub(super) fn senior_runner(&self, owner: KeyLock) -> Option<NodeTag> {
        let node = &self.0.node;
        let other = self.0.updater.runner_of(owner.id)?;
        let is_alive = !node.contacts.is_late(other, node.env.clock.monotonic())
            && !self.0.updater.is_overdue(owner);
        (defers_to(node.self_tag, other) && is_alive && self.is_fit(other)).then_some(other)
    }

    /// Whether [`Self::is_in_terms`] can be true of any key.
    #[inline]
    pub(crate) fn has_runners(&self) -> bool {
        self.0.has_runners.load(Ordering::Relaxed)
    }

    /// Whether transactions keep a key so busy that a term probably holds it.
    pub(crate) fn is_in_terms(&self, key: &[u8]) -> bool {
        let node = &self.0.node;
        let now = node.env.clock.monotonic();
        let busy = lock(&node.busy_keys);
        if !busy.has_terms(now) {
            self.0.has_runners.store(false, Ordering::Relaxed);
        }
        busy.is_in_term(node.hasher.hash(key), now)
    }

    /// Later transactions on the keys with these hashes go to this runner at once.
    pub(super) fn on_busy(&self, hashes: &[u64], runner: NodeTag) {
        if !hashes.is_empty() {
            let mut busy = lock(&self.0.node.busy_keys);
            busy.on_transactions(hashes, runner, self.0.node.env.clock.monotonic());
            self.0.has_runners.store(true, Ordering::Relaxed);
        }
    }

    /// So do those on the busy keys of this transaction.
    pub(super) fn redirect(&self, work: &Work, runner: NodeTag) {
        lock(&self.0.node.busy_keys).redirect(&self.hashes(work), runner);
    }

    /// Whether this node is a member that can run terms now.
    pub(super) fn may_run_terms(&self) -> bool {
        let node = &self.0.node;
        let is_member =
            !node.neighbours.is_proxy() && node.view.borrow().member(node.self_tag).is_some();
        is_member
            && self
                .0
                .updater
                .proposer()
                .is_willing(node.env.clock.monotonic())
    }

    /// See [`ForwardedTransaction::silent`](quorate_protocol::runner::ForwardedTransaction::silent).
    pub(super) fn silent_runners(&self) -> Vec<(NodeTag, u32)> {
        let node = &self.0.node;
        let now = node.env.clock.monotonic();
        let shunned = lock(&self.0.shunned).members(now).into_iter();
        let silent =
            shunned.filter(|member| node.contacts.failing_since(*member, now) + SILENCE_MIN < now);
        let with_time = |member| {
            let time = now - node.contacts.failing_since(member, now);
            (member, u32::try_from(time.as_millis()).unwrap_or(u32::MAX))
        };
        silent.map(with_time).collect()
    }

    /// Takes a member for silent, as another node has found it, until it answers this one.
    pub(super) fn on_silent(&self, member: NodeTag, millis: u32) {
        let node = &self.0.node;
        let now = node.env.clock.monotonic();
        let is_other = member != node.self_tag && node.view.borrow().member(member).is_some();
        let time = Duration::from_millis(millis.into()).min(absent_after(node.timeout));
        let since = now.checked_sub(time).unwrap_or(now);
        if is_other && node.contacts.on_silent_for_other(member, since, now) {
            node.contacts
                .avoid(member, now + absent_after(node.timeout));
            drop(node.probe(member));
        }
    }

    pub(super) fn hashes(&self, work: &Work) -> Vec<u64> {
        let keys = work.keys.keys();
        keys.map(|key| self.0.node.hasher.hash(key)).collect()
    }

    /// This runner, or else one of the members after it. So all its senders go to the same one.
    fn or_successor(&self, runner: NodeTag) -> Option<NodeTag> {
        let view = Arc::clone(&self.0.node.view.borrow());
        let members = view.members().iter().map(|member| member.tag);
        let place = members.clone().position(|member| member == runner);
        let in_turn = members.cycle().skip(place.unwrap_or(0));
        in_turn
            .take(RUNNERS_TRIED)
            .find(|member| self.is_fit(*member))
    }

    fn is_fit(&self, runner: NodeTag) -> bool {
        let node = &self.0.node;
        if runner == node.self_tag {
            return self.may_run_terms();
        }
        let now = node.env.clock.monotonic();
        let view = Arc::clone(&node.view.borrow());
        node.liveness(&view, now).contact(runner) >= Contact::Late
            && !lock(&self.0.shunned).members(now).contains(&runner)
    }

    /// The first home of a key that may take forwarded transactions.
    fn first_home(&self, key_hash: u64) -> Option<NodeTag> {
        let node = &self.0.node;
        let now = node.env.clock.monotonic();
        let view = Arc::clone(&node.view.borrow());
        let shunned = lock(&self.0.shunned).members(now);
        let partition = view.params().partitions.of(key_hash);
        let liveness = node.liveness(&view, now);
        let home = liveness.proposer(partition, &shunned, Precedence::InOrder);
        home.filter(|home| self.is_fit(*home))
    }
}

/// If so many take no forwarded transactions, probably none does.
const RUNNERS_TRIED: usize = 3;
const KEYS_MAX: usize = 256;
const BYTES_MAX: usize = 256 * 1024;
