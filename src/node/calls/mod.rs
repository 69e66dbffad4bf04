//! Calls to other nodes. Each is a [`PeerCall`], which tells the rest of the node what its response shows about the peer.

pub(crate) mod canvass;
pub mod collector;
mod headroom;
mod leases;
mod marks;
pub(crate) mod outbox;
mod queueing;
mod silence;
mod standing_marks;
mod uses;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::admission::MeasuredCall;
use crate::context::NodeContext;
use quorate_core::model::NodeTag;
use quorate_core::wire::call::{Call, NoReply};
use quorate_core::wire::{FrameError, LeaseMarks, Operation};
use quorate_env::Clock;
use quorate_net::{CallError, FrameContext, Lane, Operations, Response, Transport};
use quorate_protocol::Contacts;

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
    /// The node again, if the call is for requests on keys.
    on_keys: Option<&'a Arc<NodeContext>>,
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
            on_keys: None,
        }
    }

    /// Prepares a call for requests on keys. The clock and the lease marks of its response are noted before its answers are read.
    pub(crate) fn call_on_keys(
        self: &Arc<Self>,
        to: NodeTag,
        lane: Lane,
        deadline: Instant,
    ) -> PeerCall<'_> {
        PeerCall {
            on_keys: Some(self),
            ..self.call(to, lane, deadline)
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

    /// Tells the admission the time of a call on keys. Use it if a client waits, and the call takes long only if the peer is busy.
    pub(crate) const fn measured(mut self, is_measured: bool) -> Self {
        self.is_measured = is_measured;
        self
    }

    /// Sets [`Operations::is_held`] for a single operation.
    pub(crate) const fn held(mut self, is_held: bool) -> Self {
        self.is_held = is_held;
        self
    }

    /// Sends one request. `None`: there was no reply, or none that `take` wants.
    pub fn ask<'a, C, T>(
        self,
        request: C,
        take: impl FnOnce(C::Reply<'_>) -> Option<T> + Send + 'static,
    ) -> Asked<T>
    where
        C: Call + Into<Operation<'a>>,
        T: Send + 'static,
    {
        let sent = self.send_one(request, |reply, _| Ok(reply.ok().and_then(take)));
        Asked(sent.ok())
    }

    /// Sends a request whose reply does not matter. `Some`: the peer has answered, if only with a refusal.
    pub fn notify<'a>(self, request: impl Into<Operation<'a>>) -> Asked<()> {
        let operations = self.frame(&request.into());
        Asked(self.send(&operations, |_| Ok(Some(()))).ok())
    }

    /// Sends one request. `read` gets the reply, and the response that it borrows from.
    pub fn send_one<'a, C, T>(
        self,
        request: C,
        read: impl for<'r> FnOnce(Result<C::Reply<'r>, NoReply>, &Response<'r>) -> Result<T, FrameError>
        + Send
        + 'static,
    ) -> Result<Pending<T>, CallError>
    where
        C: Call + Into<Operation<'a>>,
        T: Send + 'static,
    {
        let operations = self.frame(&request.into());
        self.send(&operations, |response| {
            read(response.reply_to::<C>()?, response)
        })
    }

    fn frame(self, operation: &Operation<'_>) -> Operations {
        let mut operations = Operations::new(FrameContext {
            ring: self.ring,
            ..self.node.flushes.frame_context(self.node.env.clock.wall())
        });
        operations.is_held = self.is_held;
        operations.push(operation);
        operations
    }

    /// Sends a frame. The future resolves to the response as `read` decodes it. For the errors, see [`Self::send_to`].
    pub fn send<T: Send + 'static>(
        self,
        operations: &Operations,
        read: impl FnOnce(&mut Response<'_>) -> Result<T, FrameError> + Send + 'static,
    ) -> Result<Pending<T>, CallError> {
        let (sink, replied) = awaited(read);
        self.send_to(operations, sink)?;
        Ok(replied)
    }

    /// Sends a frame. `sink` gets the response, or the error that ends the call, on the task that reads from the peer.
    ///
    /// # Errors
    /// When the frame cannot be sent now. Then `sink` is not called. If `sink` fails, the connection is closed.
    pub fn send_to(
        self,
        operations: &Operations,
        sink: impl FnOnce(Result<Response<'_>, CallError>) -> Result<(), FrameError> + Send + 'static,
    ) -> Result<(), CallError> {
        let observer = self.observer(operations.bytes());
        let observed = move |reply: Result<Response<'_>, CallError>| {
            if let Some(observer) = observer {
                observer.on_end(&reply);
            }
            sink(reply)
        };
        self.node.transport.call(
            self.to,
            self.lane,
            operations,
            self.deadline,
            Box::new(observed),
        )
    }

    /// Notes that a frame of length `bytes` is sent. `None`: nothing is to be learned from its response.
    fn observer(self, bytes: usize) -> Option<CallObserver> {
        let Self { node, to, lane, .. } = self;
        if !self.is_timed && self.on_keys.is_none() {
            return None;
        }
        let sent = node.env.clock.monotonic();
        if self.is_timed {
            node.contacts.on_sent(to, sent);
        }
        let is_measured = self.is_measured && self.on_keys.is_some();
        Some(CallObserver {
            to,
            sent,
            clock: Arc::clone(&node.env.clock),
            timed: self.is_timed.then(|| Arc::clone(&node.contacts)),
            measured: is_measured
                .then(|| node.admission.on_sent(to, lane, bytes, sent))
                .flatten(),
            on_keys: self.on_keys.cloned(),
        })
    }
}

/// Tells the rest of a node what the end of a call shows about its peer.
struct CallObserver {
    to: NodeTag,
    sent: Instant,
    clock: Arc<dyn Clock>,
    timed: Option<Arc<Contacts<Instant>>>,
    measured: Option<MeasuredCall>,
    on_keys: Option<Arc<NodeContext>>,
}

impl CallObserver {
    fn on_end(self, reply: &Result<Response<'_>, CallError>) {
        let now = self.clock.now();
        if let Some((node, call)) = self.on_keys.as_ref().zip(self.measured) {
            node.on_call_end(call, reply, now.monotonic);
        }
        let Ok(response) = reply else { return };
        let took = now.monotonic.saturating_duration_since(self.sent);
        if let Some(contacts) = self.timed {
            contacts.on_answer(self.to, took, now.monotonic);
        } else if let Some(node) = &self.on_keys {
            node.contacts.on_slow_answer(self.to, took, now.monotonic);
        }
        if let Some(node) = self.on_keys {
            let marks = response.leases.and_then(LeaseMarks::decode);
            node.full_homes.on_response(
                self.to,
                marks.as_ref().and_then(|marks| marks.headroom),
                now.monotonic,
            );
            if let Some(marks) = marks {
                node.note_marks(marks);
            }
            node.clock.note_peer(self.to, response.clock, now.monotonic);
            node.clock.note(response.clock, now.wall);
        }
    }
}

/// Sends a frame for a caller that has no [`NodeContext`], as [`PeerCall::send`] does.
///
/// # Errors
/// When the frame cannot be sent now.
pub fn call<T: Send + 'static>(
    transport: &Arc<dyn Transport>,
    to: NodeTag,
    lane: Lane,
    operations: &Operations,
    deadline: Instant,
    read: impl FnOnce(&mut Response<'_>) -> Result<T, FrameError> + Send + 'static,
) -> Result<Pending<T>, CallError> {
    let (sink, replied) = awaited(read);
    transport.call(to, lane, operations, deadline, Box::new(sink))?;
    Ok(replied)
}

/// A sink that decodes a response with `read`, and the future of the result.
#[expect(
    clippy::type_complexity,
    reason = "an alias cannot name an `impl` type"
)]
fn awaited<T: Send + 'static>(
    read: impl FnOnce(&mut Response<'_>) -> Result<T, FrameError> + Send + 'static,
) -> (
    impl FnOnce(Result<Response<'_>, CallError>) -> Result<(), FrameError> + Send + 'static,
    Pending<T>,
) {
    let (reply, replied) = oneshot::channel();
    let on_response = move |response: Result<Response<'_>, CallError>| {
        let read = match response {
            Ok(mut response) => Ok(read(&mut response)?),
            Err(error) => Err(error),
        };
        // An error means that the caller no longer waits.
        drop(reply.send(read));
        Ok(())
    };
    (on_response, Pending(replied))
}

/// The future of a decoded response.
#[derive(Debug)]
pub struct Pending<T>(oneshot::Receiver<Result<T, CallError>>);

impl<T> Future for Pending<T> {
    type Output = Result<T, CallError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let received = self.0.poll_unpin(context);
        received.map(|read| read.unwrap_or(Err(CallError::ConnectionLost)))
    }
}

/// The future of a reply, for a caller to which all failures are alike.
#[derive(Debug)]
pub struct Asked<T>(Option<Pending<Option<T>>>);

impl<T> Future for Asked<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            Some(sent) => sent.poll_unpin(context).map(|read| read.ok().flatten()),
            None => Poll::Ready(None),
        }
    }
}
