//! Updates of many keys that the client's node decides itself, all together: one frame to each peer requests the promises
//! for all keys, and one more has all results. For keys of which this node is a home, the second is usually enough.
//!
//! This is for keys that nobody else updates at the moment. Each key is decided for itself, so that none waits for another.
//! One round is tried: what it does not decide goes to the first home of its key, which puts the updates of all nodes in
//! one order.
//!
//! Only a majority is asked for its promises at first: this node and its fastest peers (a *thrifty* proposer: Moraru,
//! Andersen, Kaminsky, *There Is More Consensus in Egalitarian Parliaments*, 2013). The other homes are asked as soon as one
//! of these refuses or is slow, or if their promises leave a doubt. The result always goes to all homes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::Proposer;
use super::answer::HomeReply;
use super::homes::Homes;
use super::large::LargePromises;
use super::reply_queue::ReplyQueue;
use super::round::Round;
use crate::consensus::budget::Budget;
use quorate_core::model::Version;
use quorate_core::model::cache_line::PREFETCH_KEYS;
use quorate_core::ring::View;
use quorate_env::Now;
use quorate_net::LARGE_BYTES;
use quorate_protocol::{UpdateAction, UpdateOp, Updated, Updates, Voters};

/// How the attempt to decide updates of a key has ended.
#[derive(Debug)]
pub(crate) enum Tried {
    /// They were applied, as far as there are replies.
    Applied(Updates, Updated),
    /// They are still to be decided.
    Left {
        updates: Updates,
        /// Another proposer is active. Otherwise homes did not vote in time, or this would have taken too long here.
        is_preempted: bool,
    },
}

/// Updates of one key in progress.
struct Item<'a> {
    /// Its place in the batch.
    place: usize,
    op: UpdateOp,
    round: Round<'a>,
    /// The homes that were asked for their promises.
    asked: Voters,
    /// How many of those that were asked first have not replied.
    awaited: u8,
}

/// The keys that are decided together, and what is the same for all of them.
struct Batch<'a, R> {
    /// Boxed: an item takes most of a kilobyte. `None`: it has ended.
    items: Vec<Option<Box<Item<'a>>>>,
    /// In rising order, each with the number of its item.
    ballots: Vec<(Version, usize)>,
    /// How many items have not ended.
    left: usize,
    replies: ReplyQueue,
    view: Arc<View>,
    /// When it began, or was last woken.
    now: Now,
    /// When the homes that were asked first count as slow; `None`: all were asked.
    slow_at: Option<Instant>,
    report: R,
}

/// What an item does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// It waits for replies of homes.
    Waits,
    /// Its offer has failed without a rival, so it tries a round with a prepare.
    Prepares,
    Ended,
}

impl Proposer {
    /// Tries to decide updates of different keys in one round. Reports the result of each as soon as it is known, by its
    /// place in the batch.
    pub(crate) async fn try_together(
        &self,
        batch: Vec<(Bytes, Updates)>,
        report: impl FnMut(usize, Tried) + Send,
    ) {
        let (node, count) = (self.parts().0, batch.len());
        let (keys, all_updates): (Vec<Bytes>, Vec<Updates>) = batch.into_iter().unzip();
        let mut batch = Batch {
            items: Vec::with_capacity(count),
            ballots: Vec::with_capacity(count),
            left: 0,
            replies: ReplyQueue::with_capacity(count),
            view: Arc::clone(&node.view.borrow()),
            now: node.env.clock.now(),
            slow_at: None,
            report,
        };
        for (place, (key, updates)) in keys.iter().zip(all_updates).enumerate() {
            if place % PREFETCH_KEYS == 0
                && let Some(replica) = node.replica()
            {
                replica.prefetch_for_votes(keys[place..].iter());
            }
            if let Err(updates) = self.begin_together(place, key, updates, &mut batch) {
                let left = Tried::Left {
                    updates,
                    is_preempted: false,
                };
                (batch.report)(place, left);
            }
        }
        self.flush();
        let mut arrived = VecDeque::with_capacity(count);
        while batch.left > 0 {
            let ends = batch.items.iter().flatten().map(|item| item.round.end);
            let Some(end) = ends.chain(batch.slow_at).min() else {
                return;
            };
            batch.replies.take_all(&mut arrived, end).await;
            batch.now = node.env.clock.now();
            match arrived.is_empty() {
                true => self.on_slow_together(end, &mut batch),
                false => self.on_replies_together(&mut arrived, &mut batch),
            }
            self.flush();
        }
    }

    fn on_replies_together(
        &self,
        arrived: &mut VecDeque<HomeReply>,
        batch: &mut Batch<'_, impl FnMut(usize, Tried)>,
    ) {
        for number in 0.. {
            if number % PREFETCH_KEYS == 0 {
                // After a promise, or a yes to an offer, this node's own copy accepts the result.
                let items = arrived.iter().take(PREFETCH_KEYS).filter_map(|reply| {
                    let item = batch.items[batch.number_of(reply)?].as_ref()?;
                    (item.round.own_waits.is_some() || matches!(reply, HomeReply::Promised { .. }))
                        .then_some(item)
                });
                let keys = items.map(|item| item.round.key);
                if let Some(replica) = self.parts().0.replica() {
                    replica.prefetch_for_votes(keys);
                }
            }
            let Some(reply) = arrived.pop_front() else {
                return;
            };
            if let Some(number) = batch.number_of(&reply)
                && let Some(item) = batch.resume(number)
                && item.op.ballot() == reply.ballot()
            {
                let step = self.on_reply_together(item, reply);
                self.take_step(number, step, batch);
            }
        }
    }

    /// No reply has come until this time.
    fn on_slow_together(&self, now: Instant, batch: &mut Batch<'_, impl FnMut(usize, Tried)>) {
        let are_first_slow = batch.slow_at.take_if(|at| *at <= now).is_some();
        for number in 0..batch.items.len() {
            let Some(item) = batch.resume(number) else {
                continue;
            };
            if item.round.end <= now {
                let action = item.op.on_slow();
                let step = action.map_or(Step::Ended, |next| self.advance(item, next));
                self.take_step(number, step, batch);
            } else if are_first_slow {
                self.ask_rest(item);
            }
        }
    }

    fn take_step(
        &self,
        number: usize,
        mut step: Step,
        batch: &mut Batch<'_, impl FnMut(usize, Tried)>,
    ) {
        if step == Step::Prepares
            && let Some(item) = &mut batch.items[number]
            && let Ok(ballot) = self.stamp_past(item.op.ballot(), batch.now)
        {
            batch.ballots.push((ballot, number));
            item.asked = Voters::EVERYONE;
            let action = item.op.begin(ballot, batch.now.wall);
            step = self.advance(item, action);
        }
        if step != Step::Waits {
            self.end_item(number, batch);
        }
    }

    fn end_item(&self, number: usize, batch: &mut Batch<'_, impl FnMut(usize, Tried)>) {
        if let Some(item) = batch.items[number].take() {
            batch.left -= 1;
            (batch.report)(item.place, self.end_together(*item));
        }
    }

    /// Requests the promises of a key's homes. `Err`: this cannot be done now.
    fn begin_together<'a>(
        &'a self,
        place: usize,
        key: &'a Bytes,
        updates: Updates,
        batch: &mut Batch<'a, impl FnMut(usize, Tried)>,
    ) -> Result<(), Updates> {
        let (node, senders) = self.parts();
        let (view, now, replies) = (&batch.view, batch.now, &batch.replies);
        let begun = now.monotonic;
        let hashed = self.hashed(key, view);
        let reach = node.liveness(view, begun).reach(hashed.partition);
        if reach.got < reach.need {
            return Err(updates);
        }
        let past = Version {
            hlc: updates.begun,
            ..Version::default()
        };
        let Ok(ballot) = self.stamp_past(past, now) else {
            return Err(updates);
        };
        let homes = Homes::new(node, senders, view, hashed, now);
        let fastest = homes.fastest(view, reach.need);
        let mut op = UpdateOp::new(self.plan(&homes, reach.need), vec![updates]);
        let mut round = Round {
            key,
            homes,
            need: reach.need,
            budget: Budget::new(begun, node.timeout.min(TIMEOUT_MAX)),
            is_own: true,
            replies: replies.clone(),
            end: begun,
            earliest_end: begun,
            unasked: Voters::NOBODY,
            large: LargePromises::default(),
            acknowledged: 0,
            first_acknowledged: None,
            own_waits: None,
            lost_replies: Vec::new(),
        };
        let action = op.begin(ballot, now.wall);
        if let Some(own) = round.homes.own()
            && (fastest.is_some() || round.homes.may_offer(view))
        {
            op.try_one_round(own);
        }
        round.begin_request(0);
        let asked = fastest.map_or(Voters::EVERYONE, |(homes, _)| homes);
        // The others get at least half of the round.
        let wait_max = round.end.saturating_duration_since(begun) / 2;
        let wait = fastest.map(|(_, slow_after)| wait_max.min(SLOW_FACTOR * slow_after));
        batch.slow_at = batch.slow_at.max(wait.map(|wait| begun + wait));
        let mut item = Box::new(Item {
            place,
            op,
            round,
            asked,
            awaited: reach.need,
        });
        let step = self.advance(&mut item, action);
        batch.ballots.push((ballot, batch.items.len()));
        batch.items.push(Some(item));
        batch.left += 1;
        self.take_step(batch.items.len() - 1, step, batch);
        Ok(())
    }

    fn on_reply_together(&self, item: &mut Item<'_>, reply: HomeReply) -> Step {
        item.awaited = match reply {
            // Only a home knows how long the value is, and how much time it takes.
            HomeReply::PromisedLarge { promise, .. } => {
                self.note_large(item.round.key, promise.bytes);
                return Step::Ended;
            }
            HomeReply::Promised { .. } => item.awaited.saturating_sub(1),
            HomeReply::Failed { home, .. } => {
                item.round.homes.on_no_vote(home);
                0
            }
            HomeReply::Preempted { .. }
            | HomeReply::Accepted { .. }
            | HomeReply::Fetched { .. } => 0,
        };
        let action = self.on_reply(&mut item.op, reply, &mut item.round);
        if action.is_none() && item.awaited == 0 {
            self.ask_rest(item);
        }
        action.map_or(Step::Waits, |action| self.advance(item, action))
    }

    /// Requests the promises of the homes that were not asked yet, if they are still needed.
    fn ask_rest(&self, item: &mut Item<'_>) {
        let Item {
            op, round, asked, ..
        } = item;
        if op.is_preparing() && *asked != Voters::EVERYONE {
            let rest = std::mem::replace(asked, Voters::EVERYONE).others();
            self.stats().prepares.fetch_add(1, Ordering::Relaxed);
            let own = round.send_prepare(rest, op.ballot());
            debug_assert!(own.is_none(), "this node is among the first");
        }
    }

    /// Performs actions until the item has to wait.
    fn advance(&self, item: &mut Item<'_>, mut action: UpdateAction) -> Step {
        let Item { op, round, .. } = item;
        loop {
            let next = match action {
                UpdateAction::Evaluate => self.evaluate_at_once(op, round),
                UpdateAction::Accept => match self.send_accept(op, round) {
                    Some(own) => self.on_reply(op, own, round),
                    None => None,
                },
                UpdateAction::Promise => {
                    if op.is_refused() {
                        item.asked = Voters::EVERYONE;
                    }
                    let own = self.send_prepare(op, item.asked, round);
                    return own.map_or(Step::Waits, |own| self.on_reply_together(item, own));
                }
                UpdateAction::Retry { .. }
                    if op.offered().is_some() && !op.may_pass_next_round() =>
                {
                    return Step::Prepares;
                }
                UpdateAction::Finished | UpdateAction::Retry { .. } => {
                    return Step::Ended;
                }
            };
            match next {
                Some(next) => action = next,
                None => return Step::Waits,
            }
        }
    }

    fn end_together(&self, item: Item<'_>) -> Tried {
        let Item {
            mut op,
            round,
            asked,
            ..
        } = item;
        // This has no effect if it has finished.
        op.on_deadline();
        let is_preempted = op.is_preempted();
        if op.has_met_rival() {
            self.hand_over(round.key);
        }
        for ballot in op.unused() {
            round.homes.release(asked, ballot);
        }
        let Some((mut updates, updated)) = op.outcomes().pop() else {
            unreachable!("there is one outcome for the updates of one key");
        };
        match updated {
            Updated::Applied(_) | Updated::Lost(_) => {
                self.stats().count(&updates, &updated);
                Tried::Applied(updates, updated)
            }
            Updated::Unknown | Updated::NotApplied(_) | Updated::TooOld => {
                // A result that contains them may still be decided.
                updates.is_open |= matches!(updated, Updated::Unknown);
                Tried::Left {
                    updates,
                    is_preempted,
                }
            }
        }
    }
}

impl<'a, R> Batch<'a, R> {
    /// An item that has not ended, for its next step.
    fn resume(&mut self, number: usize) -> Option<&mut Item<'a>> {
        let item = self.items[number].as_deref_mut()?;
        item.round.homes.now = self.now;
        Some(item)
    }

    /// The item that a reply is for.
    fn number_of(&self, reply: &HomeReply) -> Option<usize> {
        let place = self
            .ballots
            .binary_search_by_key(&reply.ballot(), |(ballot, _)| *ballot)
            .ok()?;
        Some(self.ballots[place].1)
    }
}

/// Homes count as slow after so many times their 95th percentile, which one batch in twenty would exceed.
const SLOW_FACTOR: u32 = 2;
/// A round takes up to a third of the timeout. After a second, others have to be asked, however long the client waits.
const TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// Keys whose updates one task decides together: about a millisecond of work at a time.
pub(crate) const KEYS_TOGETHER_MAX: usize = 128;
/// Updates of longer values are decided alone.
pub(crate) const ALONE_BYTES: usize = LARGE_BYTES / 16;
