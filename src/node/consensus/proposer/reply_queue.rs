//! The queue of replies that a proposer receives from home nodes.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::answer::{HomeReply, failed, home_reply};
use quorate_core::model::{RecordRef, Version, lock};
use quorate_core::wire::FrameError;
use quorate_net::Response;

/// Received replies. Clones share them. Bounded by the number of requests, as each gets one reply.
#[derive(Debug, Clone, Default)]
pub struct ReplyQueue(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    replies: Mutex<VecDeque<HomeReply>>,
    wake: Notify,
}

impl ReplyQueue {
    /// A queue with room for the given number of replies.
    pub(crate) fn with_capacity(replies: usize) -> Self {
        Self(Arc::new(Inner {
            replies: Mutex::new(VecDeque::with_capacity(replies)),
            wake: Notify::new(),
        }))
    }

    /// Adds a reply, and wakes the round.
    pub fn push(&self, reply: HomeReply) {
        let mut replies = self.replies();
        replies.push_back(reply);
        // The proposer waits only while there is none.
        let is_first = replies.len() == 1;
        drop(replies);
        if is_first {
            self.0.wake.notify_one();
        }
    }

    /// The next reply; `None` if there was none until this time.
    pub async fn next(&self, until: Instant) -> Option<HomeReply> {
        loop {
            let reply = self.replies().pop_front();
            if reply.is_some() {
                return reply;
            }
            timeout_at(until, self.0.wake.notified()).await.ok()?;
        }
    }

    /// Moves all replies that have arrived into `arrived`, which must be empty. Waits for one until this time.
    pub(super) async fn take_all(&self, arrived: &mut VecDeque<HomeReply>, until: Instant) {
        loop {
            std::mem::swap(&mut *self.replies(), arrived);
            if !arrived.is_empty() || timeout_at(until, self.0.wake.notified()).await.is_err() {
                return;
            }
        }
    }

    fn replies(&self) -> MutexGuard<'_, VecDeque<HomeReply>> {
        // std Mutex: never held across an await.
        lock(&self.0.replies)
    }
}

/// Where the reply of a home to one request is to go.
#[derive(Debug, Clone, Default)]
pub struct Waiting {
    /// The position of the home in the preference list.
    pub home: usize,
    /// The ballot of the request.
    pub ballot: Version,
    /// The replies of the round.
    pub queue: ReplyQueue,
    /// Takes the reply instead of the queue.
    pub hook: Option<Arc<dyn ReplyHook>>,
}

/// Gets a home's reply in place of the round, which may have ended by then.
pub trait ReplyHook: std::fmt::Debug + Send + Sync {
    /// The home has replied.
    fn on_reply(&self, waiting: &Waiting, reply: HomeReply);

    /// The request could not be sent.
    fn on_unsent(&self, waiting: &Waiting) {
        waiting.fail();
    }
}

impl Waiting {
    /// Reports that there is no reply.
    pub fn fail(&self) {
        let reply = failed(self.home, self.ballot, None);
        self.queue.push(reply);
    }

    /// Reports that the request has not left this node.
    pub(super) fn on_unsent(&self) {
        match &self.hook {
            Some(hook) => hook.on_unsent(self),
            None => self.fail(),
        }
    }

    pub(super) fn report(&self, reply: HomeReply) {
        match &self.hook {
            Some(hook) => hook.on_reply(self, reply),
            None => self.queue.push(reply),
        }
    }

    /// Reads the next answer of a response.
    pub fn read(&self, response: &mut Response<'_>) -> Result<(), FrameError> {
        match self.answer(response) {
            Ok(reply) => {
                self.report(reply);
                Ok(())
            }
            Err(error) => {
                self.fail();
                Err(error)
            }
        }
    }

    fn answer(&self, response: &mut Response<'_>) -> Result<HomeReply, FrameError> {
        let answer = response.answers.read()?;
        let keep = |record: RecordRef<'_>| response.keep(record);
        Ok(home_reply(self.home, self.ballot, answer, keep))
    }
}
