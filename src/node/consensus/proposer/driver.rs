//! The driver of [`UpdateOp`](quorate_protocol::UpdateOp): carries out the actions of one or many updates, and passes them the
//! replies of their acceptors.
//!
//! Who the acceptors are, and how long an update keeps trying, is up to its [`Proposal`].

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::answer::HomeReply;
use quorate_core::model::Version;
use quorate_core::model::cache_line::PREFETCH_KEYS;
use quorate_env::{Clock, Now};
use quorate_protocol::UpdateAction;

/// One state machine of updates, with its way to the acceptors. Where a method returns no action, the proposal waits.
///
/// While an asynchronous method waits, so do all other proposals of the driver. So only one that is driven alone may wait there.
pub trait Proposal: Send + Sized {
    /// The ballot of the present round.
    fn ballot(&self) -> Version;

    /// When [`Self::on_wake`] is due, unless a reply comes first.
    fn wakes_at(&self) -> Instant;

    /// Begins a round with a ballot above `past` after about this pause, or gives up.
    fn begin_round(
        &mut self,
        past: Version,
        pause: Duration,
    ) -> impl Future<Output = UpdateAction> + Send;

    /// Applies the updates to the state that the acceptors have reported.
    fn evaluate(&mut self) -> impl Future<Output = Option<UpdateAction>> + Send;

    /// Asks the acceptors to promise the ballot. Returns the reply of this node, if it has one at once.
    fn send_prepare(&mut self) -> Option<HomeReply>;

    /// Asks the acceptors to accept the result. Returns the reply of this node, if it has one at once.
    fn send_accept(&mut self) -> Option<HomeReply>;

    /// Waits for replies to any proposal of the driver, and adds them to `arrived`. Adds none if `until` comes first.
    fn receive(
        &mut self,
        arrived: &mut VecDeque<HomeReply>,
        until: Instant,
    ) -> impl Future<Output = ()> + Send;

    /// The driver has read the clock, and is about to call [`Self::on_reply`] or [`Self::on_wake`].
    fn resume(&mut self, now: Now);

    /// An acceptor has replied.
    fn on_reply(&mut self, reply: HomeReply) -> Option<UpdateAction>;

    /// No reply has come until `wakes_at`.
    fn on_wake(&mut self, wakes_at: Instant) -> Option<UpdateAction>;

    /// Announces which proposals get which replies next, so that their records can be loaded into the processor's cache
    /// together.
    fn prefetch<'a>(_next: impl Iterator<Item = (&'a Self, &'a HomeReply)>)
    where
        Self: 'a,
    {
    }
}

/// Drives proposals whose replies arrive in one queue. `on_end` gets each as soon as it has finished.
pub struct UpdateDriver<P, E> {
    /// Boxed: a proposal takes most of a kilobyte. `None`: it has ended.
    proposals: Vec<Option<Box<P>>>,
    /// The ballots in rising order, each with the number of its proposal.
    ballots: Vec<(Version, usize)>,
    on_end: E,
}

impl<P, E> std::fmt::Debug for UpdateDriver<P, E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UpdateDriver").finish_non_exhaustive()
    }
}

impl<P: Proposal, E: FnMut(Box<P>) + Send> UpdateDriver<P, E> {
    /// A driver with room for the given number of proposals.
    pub fn new(proposals: usize, on_end: E) -> Self {
        Self {
            proposals: Vec::with_capacity(proposals),
            ballots: Vec::with_capacity(proposals),
            on_end,
        }
    }

    /// Begins the first round of a proposal, with a ballot above `past`.
    pub async fn add(&mut self, proposal: Box<P>, past: Version) {
        self.proposals.push(Some(proposal));
        let first = UpdateAction::Retry {
            past,
            pause: Duration::ZERO,
        };
        self.perform(self.proposals.len() - 1, first).await;
    }

    /// Runs until all proposals have finished.
    pub async fn run(&mut self, clock: &dyn Clock) {
        let mut arrived = VecDeque::new();
        loop {
            let wake = self
                .proposals
                .iter()
                .flatten()
                .map(|proposal| proposal.wakes_at())
                .min();
            let Some((any, wake)) = self.proposals.iter_mut().flatten().next().zip(wake) else {
                return;
            };
            any.receive(&mut arrived, wake).await;
            if arrived.is_empty() {
                self.wake(wake, clock.now()).await;
            } else {
                self.deliver(&mut arrived, clock.now()).await;
            }
        }
    }

    async fn wake(&mut self, wake: Instant, now: Now) {
        let is_alone = self.proposals.len() == 1;
        for number in 0..self.proposals.len() {
            let proposal = self.proposals[number].as_deref_mut();
            if let Some(proposal) =
                proposal.filter(|proposal| is_alone || proposal.wakes_at() <= wake)
            {
                proposal.resume(now);
                if let Some(action) = proposal.on_wake(wake) {
                    self.perform(number, action).await;
                }
            }
        }
    }

    async fn deliver(&mut self, arrived: &mut VecDeque<HomeReply>, now: Now) {
        for delivered in 0.. {
            if delivered % PREFETCH_KEYS == 0 {
                let next = arrived.iter().take(PREFETCH_KEYS);
                P::prefetch(next.filter_map(|reply| {
                    Some((self.proposals[self.number_of(reply)?].as_deref()?, reply))
                }));
            }
            let Some(reply) = arrived.pop_front() else {
                return;
            };
            if let Some(number) = self.number_of(&reply)
                && let Some(proposal) = self.proposals[number].as_deref_mut()
            {
                proposal.resume(now);
                if let Some(action) = proposal.on_reply(reply) {
                    self.perform(number, action).await;
                }
            }
        }
    }

    /// Performs the actions of one proposal until it has to wait, or has finished.
    async fn perform(&mut self, number: usize, action: UpdateAction) {
        let mut next = Some(action);
        while let Some(action) = next
            && let Some(proposal) = self.proposals[number].as_deref_mut()
        {
            next = match action {
                UpdateAction::Retry { past, pause } => {
                    let action = proposal.begin_round(past, pause).await;
                    if !matches!(action, UpdateAction::Finished) {
                        self.ballots.push((proposal.ballot(), number));
                    }
                    Some(action)
                }
                UpdateAction::Promise => proposal
                    .send_prepare()
                    .and_then(|own| proposal.on_reply(own)),
                UpdateAction::Evaluate => proposal.evaluate().await,
                UpdateAction::Accept => proposal
                    .send_accept()
                    .and_then(|own| proposal.on_reply(own)),
                UpdateAction::Finished => {
                    self.proposals[number]
                        .take()
                        .into_iter()
                        .for_each(&mut self.on_end);
                    None
                }
            };
        }
    }

    /// The proposal that a reply is for.
    fn number_of(&self, reply: &HomeReply) -> Option<usize> {
        if self.proposals.len() == 1 {
            return Some(0);
        }
        let place = self
            .ballots
            .binary_search_by_key(&reply.ballot(), |(ballot, _)| *ballot);
        Some(self.ballots[place.ok()?].1)
    }
}

/// Drives one proposal until it has finished, and returns it.
pub async fn drive_alone<P: Proposal>(proposal: P, clock: &dyn Clock) -> Option<Box<P>> {
    let mut ended = None;
    let mut driver = UpdateDriver::new(1, |proposal| ended = Some(proposal));
    driver.add(Box::new(proposal), Version::default()).await;
    driver.run(clock).await;
    drop(driver);
    ended
}
