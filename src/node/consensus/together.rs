//! Updates of many keys that the client's node decides itself, all together: one frame to each peer requests the promises
//! for all keys, and one more has all results.
//!
//! This is for keys that nobody else updates at the moment. Each key is decided for itself, so that none waits for another.
//! One round is tried: what it does not decide goes to the first home of its key, which puts the updates of all nodes in
//! one order.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use super::answer::HomeReply;
use super::budget::Budget;
use super::homes::Homes;
use super::large::LargePromises;
use super::proposer::Proposer;
use super::reach::reach;
use super::reply_queue::ReplyQueue;
use super::round::Round;
use crate::model::Version;
use crate::net::LARGE_BYTES;
use crate::protocol::{UpdateAction, UpdateOp, Updated, Updates};
use crate::store::PREFETCH_KEYS;

/// How the attempt to decide updates of a key has ended.
#[derive(Debug)]
pub(super) enum Tried {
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
}

/// What an item does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// It waits for replies of homes.
    Waits,
    Ended,
}

impl Proposer {
    /// Tries to decide updates of different keys in one round. Reports the result of each as soon as it is known, by its
    /// place in the batch.
    pub(super) async fn try_together(
        &self,
        batch: Vec<(Bytes, Updates)>,
        mut report: impl FnMut(usize, Tried) + Send,
    ) {
        let replies = ReplyQueue::default();
        let (keys, all_updates): (Vec<Bytes>, Vec<Updates>) = batch.into_iter().unzip();
        // Boxed: an item takes most of a kilobyte.
        let mut items: Vec<Option<Box<Item<'_>>>> = Vec::with_capacity(keys.len());
        // Each has a ballot of its own, in rising order.
        let mut ballots: Vec<Version> = Vec::with_capacity(keys.len());
        let mut left = 0;
        for (place, (key, updates)) in keys.iter().zip(all_updates).enumerate() {
            if place % PREFETCH_KEYS == 0 {
                self.parts().0.replica.prefetch(keys[place..].iter());
            }
            match self.begin_together(place, key, updates, &replies) {
                Ok((item, Step::Waits)) => {
                    left += 1;
                    ballots.push(item.op.ballot());
                    items.push(Some(item));
                }
                Ok((item, Step::Ended)) => report(place, self.end_together(*item)),
                Err(updates) => {
                    let left = Tried::Left {
                        updates,
                        is_preempted: false,
                    };
                    report(place, left);
                }
            }
        }
        self.flush();
        while left > 0 {
            let ends = items.iter().flatten().map(|item| item.round.end);
            let Some(end) = ends.min() else {
                return;
            };
            let Some(arrived) = replies.next_all(end).await else {
                for item in &mut items {
                    let is_late = |item: &mut Box<Item<'_>>| item.round.end <= end;
                    if let Some(mut late) = item.take_if(is_late) {
                        let action = late.op.on_slow();
                        match action.map_or(Step::Ended, |next| self.advance(&mut late, next)) {
                            Step::Waits => *item = Some(late),
                            Step::Ended => {
                                left -= 1;
                                report(late.place, self.end_together(*late));
                            }
                        }
                    }
                }
                self.flush();
                continue;
            };
            for reply in arrived {
                let Ok(number) = ballots.binary_search(&reply.ballot()) else {
                    continue;
                };
                let Some(item) = &mut items[number] else {
                    continue;
                };
                let step = self.on_reply_together(item, reply);
                if step == Step::Ended
                    && let Some(item) = items[number].take()
                {
                    left -= 1;
                    report(item.place, self.end_together(*item));
                }
            }
            self.flush();
        }
    }

    /// Requests the promises of a key's homes. `Err`: this cannot be done now.
    fn begin_together<'a>(
        &'a self,
        place: usize,
        key: &'a Bytes,
        updates: Updates,
        replies: &ReplyQueue,
    ) -> Result<(Box<Item<'a>>, Step), Updates> {
        let (parts, outbox) = self.parts();
        let view = Arc::clone(&parts.view.borrow());
        let hashed = self.hashed(key, &view);
        let reach = reach(&view, hashed.hash, parts.self_tag);
        if reach.got < reach.need {
            return Err(updates);
        }
        let Ok(ballot) = self.stamp_past(Version {
            hlc: updates.begun,
            ..Version::default()
        }) else {
            return Err(updates);
        };
        let homes = Homes::new(parts, outbox, &view, hashed);
        let begun = parts.env.clock.monotonic();
        let mut op = UpdateOp::new(self.plan(&homes, reach.need), vec![updates]);
        let mut round = Round {
            key,
            homes,
            need: reach.need,
            budget: Budget::new(begun, parts.timeout.min(TIMEOUT_MAX)),
            is_busy: false,
            is_own: true,
            replies: replies.clone(),
            end: begun,
            large: LargePromises::default(),
            acknowledged: 0,
            first_acknowledged: None,
            own_waits: false,
        };
        op.begin(ballot, self.now());
        round.begin_request(begun, 0);
        self.stats().prepares.fetch_add(1, Ordering::Relaxed);
        let own = round.homes.send_prepare(ballot, round.end, replies);
        let mut item = Box::new(Item { place, op, round });
        let step = own.map_or(Step::Waits, |own| self.on_reply_together(&mut item, own));
        Ok((item, step))
    }

    fn on_reply_together(&self, item: &mut Item<'_>, reply: HomeReply) -> Step {
        if matches!(reply, HomeReply::PromisedLarge { .. }) {
            // Only a home knows how long the value is, and how much time it takes.
            return Step::Ended;
        }
        let action = self.on_reply(&mut item.op, reply, &mut item.round);
        action.map_or(Step::Waits, |action| self.advance(item, action))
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
                UpdateAction::Finished | UpdateAction::Retry { .. } | UpdateAction::Promise => {
                    return Step::Ended;
                }
            };
            match next {
                Some(next) => action = next,
                None => return Step::Waits,
            }
        }
    }

    fn end_together(&self, Item { mut op, round, .. }: Item<'_>) -> Tried {
        // This has no effect if it has finished.
        op.on_deadline();
        let is_preempted = op.is_preempted();
        if let Some(ballot) = op.unused() {
            round.homes.release(ballot);
        }
        let (mut outcomes, _) = op.outcomes();
        let Some((mut updates, updated)) = outcomes.pop() else {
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

/// A round takes up to a third of the timeout. After a second, others have to be asked, however long the client waits.
const TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// Keys whose updates one task decides together: about a millisecond of work at a time.
pub(super) const KEYS_TOGETHER_MAX: usize = 128;
/// Updates of longer values are decided alone.
pub(super) const ALONE_BYTES: usize = LARGE_BYTES / 16;
