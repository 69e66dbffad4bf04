//! A node's call to one peer, with a typed reply.

pub(crate) mod canvass;
pub mod collector;
mod leases;
mod marks;
mod queueing;
mod silence;
mod standing_marks;

use std::sync::Arc;

use tokio::time::Instant;

use self::collector::call;
use crate::context::NodeContext;
use quorate_core::model::NodeTag;
use quorate_core::wire::{Answer, FrameError, Operation};
use quorate_net::{CallError, FrameContext, Lane, Operations, Response};

/// A call that is being prepared. Once it is made, the request is sent even if nobody awaits the reply.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct PeerCall<'a> {
    node: &'a NodeContext,
    to: NodeTag,
    lane: Lane,
    deadline: Instant,
    ring: Option<u64>,
    is_timed: bool,
    is_measured: bool,
    is_held: bool,
}

impl NodeContext {
    /// Prepares a call that ends at the deadline at the latest.
    pub const fn call(&self, to: NodeTag, lane: Lane, deadline: Instant) -> PeerCall<'_> {
        PeerCall {
            node: self,
            to,
            lane,
            deadline,
            ring: None,
            is_timed: false,
            is_measured: false,
            is_held: false,
        }
    }
}

impl PeerCall<'_> {
    /// The peer was chosen in the ring of this version.
    pub const fn in_ring(mut self, ring: u64) -> Self {
        self.ring = Some(ring);
        self
    }

    /// The peer answers at once, so a call in the foreground shows how fast it is, or that it is silent.
    pub(crate) const fn timed(mut self) -> Self {
        self.is_timed = self.lane.shows_latency();
        self
    }

    /// A client waits for it, and it takes long only if the peer is busy. The admission learns its time.
    pub(crate) const fn measured(mut self, is_measured: bool) -> Self {
        self.is_measured = is_measured;
        self
    }

    /// Sets [`Operations::is_held`] for a single operation.
    pub(crate) const fn held(mut self, is_held: bool) -> Self {
        self.is_held = is_held;
        self
    }

    /// Sends one operation. `None`: there was no answer, or none that `expect` takes.
    pub fn ask<T, F>(
        self,
        operation: &Operation<'_>,
        expect: F,
    ) -> impl Future<Output = Option<T>> + Send + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(Answer<'_>) -> Option<T> + Send + 'static,
    {
        let called = self.send_one(operation, |response| Ok(expect(response.answers.read()?)));
        async { called.ok()?.await.ok()? }
    }

    /// Sends one operation. `read` decodes the response.
    pub fn send_one<T, F>(
        self,
        operation: &Operation<'_>,
        read: F,
    ) -> Result<impl Future<Output = Result<T, CallError>> + Send + use<T, F>, CallError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Response<'_>) -> Result<T, FrameError> + Send + 'static,
    {
        let mut operations = Operations::new(FrameContext {
            ring: self.ring,
            ..self.node.flushes.frame_context(self.node.env.clock.wall())
        });
        operations.is_held = self.is_held;
        operations.push(operation);
        self.send(&operations, read)
    }

    /// Sends a frame. For the errors, see [`call`].
    pub fn send<T, F>(
        self,
        operations: &Operations,
        read: F,
    ) -> Result<impl Future<Output = Result<T, CallError>> + Send + use<T, F>, CallError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Response<'_>) -> Result<T, FrameError> + Send + 'static,
    {
        let Self { node, to, .. } = self;
        let timing = self.is_timed.then(|| {
            let sent = node.env.clock.monotonic();
            node.contacts.on_sent(to, sent);
            (
                Arc::clone(&node.contacts),
                Arc::clone(&node.env.clock),
                sent,
            )
        });
        let measuring = self.is_measured.then(|| {
            let sent = node.env.clock.monotonic();
            let call = node
                .admission
                .on_sent(to, self.lane, operations.bytes(), sent)?;
            Some((
                Arc::clone(&node.admission),
                Arc::clone(&node.env.clock),
                call,
            ))
        });
        let read = move |response: &mut Response<'_>| {
            if let Some((admission, clock, call)) = measuring.flatten() {
                admission.on_answer(call, response.frame.len(), clock.monotonic());
            }

            if let Some((contacts, clock, sent)) = timing {
                let now = clock.monotonic();
                contacts.on_answer(to, now - sent, now);
            }
            read(response)
        };
        call(
            &node.transport,
            to,
            self.lane,
            operations,
            self.deadline,
            read,
        )
    }
}
