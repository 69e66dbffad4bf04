//! Collects operations for peers, so that those for one peer travel in one frame.

use std::sync::Arc;

use tokio::time::Instant;

use crate::context::NodeContext;
use quorate_core::model::{NodeTag, PartitionId};
use quorate_core::wire::{FrameError, OPERATIONS_MAX};
use quorate_net::{CallError, FrameContext, LARGE_BYTES, Lane, Operations, Response};

/// Frames that are being filled. `T` says what the answer to one operation is for.
#[derive(Debug)]
pub(crate) struct Outbox<T> {
    frames: Vec<OpenFrame<T>>,
    /// The most bytes that a frame with several operations may have.
    frame_bytes_max: usize,
    /// How many operations a new frame has room for.
    pub(crate) usual_count: usize,
    /// How many bytes a new frame has room for.
    pub(crate) usual_bytes: usize,
}

/// Operations for one peer, and what their answers are for.
#[derive(Debug)]
pub(crate) struct OpenFrame<T> {
    pub(crate) to: NodeTag,
    pub(crate) kind: FrameKind,
    pub(crate) operations: Operations,
    /// One for each operation, in their order.
    pub(crate) expected: Vec<T>,
}

/// Only operations of the same kind share a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameKind {
    pub(crate) lane: Lane,
    /// The operation moves a large value. Others must not wait for it or fail with it.
    pub(crate) is_alone: bool,
    /// The time until the response is a sample of the peer's latency.
    pub(crate) is_timed: bool,
    /// The time until the response shows how busy the peer is. That is not so if it waits for a disk.
    pub(crate) is_measured: bool,
    pub(crate) keys: FrameKeys,
}

/// Whose keys a frame is about. A response says only once, for all its answers, whether the peer is a complete home of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameKeys {
    /// Keys of any partitions.
    Any,
    /// Keys that the peer stands in for, so that it is never complete.
    StoodInFor,
    /// Keys of one partition.
    Of(PartitionId),
}

/// A frame that could not be sent.
pub(crate) struct Unsent<T> {
    pub(crate) error: CallError,
    pub(crate) expected: Arc<Vec<T>>,
}

impl<T> Outbox<T> {
    pub(crate) const fn new(frame_bytes_max: usize) -> Self {
        Self {
            frames: Vec::new(),
            frame_bytes_max,
            usual_count: 0,
            usual_bytes: 0,
        }
    }

    /// The last frame of this kind for a peer, if it has room for one more operation of about the given size.
    pub(crate) fn last_frame(
        &mut self,
        to: NodeTag,
        kind: FrameKind,
        bytes: usize,
    ) -> Option<&mut OpenFrame<T>> {
        let place = self.place_with_room(to, kind, bytes)?;
        self.frames.get_mut(place)
    }

    /// The frame for an operation of about the given size. Operations of one kind reach a peer in their order.
    pub(crate) fn frame(
        &mut self,
        to: NodeTag,
        kind: FrameKind,
        bytes: usize,
    ) -> &mut OpenFrame<T> {
        if let Some(place) = self.place_with_room(to, kind, bytes) {
            return &mut self.frames[place];
        }
        let mut frame = OpenFrame {
            to,
            kind,
            operations: Operations::default(),
            expected: Vec::new(),
        };
        if !kind.is_alone {
            frame.operations.reserve(self.usual_bytes.min(LARGE_BYTES));
            frame.expected.reserve(self.usual_count);
        }
        self.frames.push_mut(frame)
    }

    pub(crate) fn frames_mut(&mut self) -> &mut [OpenFrame<T>] {
        &mut self.frames
    }

    /// Takes all frames out. Those that have grown large go to the lane for large frames.
    pub(crate) fn take(&mut self) -> Vec<OpenFrame<T>> {
        for frame in &mut self.frames {
            if frame.operations.bytes() >= LARGE_BYTES && frame.kind.lane != Lane::Bulk {
                frame.kind.lane = Lane::Large;
            }
        }
        std::mem::take(&mut self.frames)
    }

    fn place_with_room(&self, to: NodeTag, kind: FrameKind, bytes: usize) -> Option<usize> {
        let is_alike = |frame: &OpenFrame<T>| frame.to == to && frame.kind == kind;
        let place = self.frames.iter().rposition(is_alike)?;
        let operations = &self.frames[place].operations;
        let has_room = operations.bytes() + bytes <= self.frame_bytes_max
            && operations.count() < OPERATIONS_MAX;
        (has_room && !kind.is_alone).then_some(place)
    }
}

impl<T: Send + Sync + 'static> OpenFrame<T> {
    /// Sends the frame. `on_reply` gets the response, with what its answers are for.
    pub(crate) fn send(
        mut self,
        node: &Arc<NodeContext>,
        context: FrameContext,
        deadline: Instant,
        on_reply: impl FnOnce(&[T], Result<Response<'_>, CallError>) -> Result<(), FrameError>
        + Send
        + 'static,
    ) -> Result<(), Unsent<T>> {
        self.operations.set_context(context);
        // A call that is refused drops its sink.
        let expected = Arc::new(self.expected);
        let of_sink = Arc::clone(&expected);
        let mut call = node
            .call_on_keys(self.to, self.kind.lane, deadline)
            .measured(self.kind.is_measured);
        if self.kind.is_timed {
            call = call.timed();
        }
        call.send_to(&self.operations, move |reply| on_reply(&of_sink, reply))
            .map_err(|error| Unsent { error, expected })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::wire::call;

    const SMALL: FrameKind = FrameKind {
        keys: FrameKeys::Any,
        lane: Lane::Foreground,
        is_alone: false,
        is_timed: true,
        is_measured: true,
    };

    #[test]
    fn operations_share_a_frame_by_peer_and_kind_and_keep_their_order() {
        let alone = FrameKind {
            is_alone: true,
            ..SMALL
        };
        let mut outbox = Outbox::new(1_000);
        let added = [
            (1, SMALL, 10),
            (2, SMALL, 10),
            (1, alone, 10),
            (1, alone, 10),
            (1, SMALL, 10),
            (1, SMALL, 1_000),
            (1, SMALL, 10),
        ];
        for (number, (peer, kind, bytes)) in added.into_iter().enumerate() {
            let frame = outbox.frame(NodeTag(peer), kind, bytes);
            frame.operations.push(call::Interest);
            frame.expected.push(number);
        }
        let frames = Vec::from_iter(outbox.take().into_iter().map(|frame| frame.expected));
        assert_eq!(frames, [vec![0, 4], vec![1], vec![2], vec![3], vec![5, 6]]);
    }
}
