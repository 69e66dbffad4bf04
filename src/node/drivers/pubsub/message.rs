//! A message on its way between nodes.

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;

use quorate_core::model::Published;
use quorate_core::wire::{MessageId, Onward, Operation, WireMessage};
use quorate_net::LARGE_BYTES;

/// A [`WireMessage`] that owns its text.
#[derive(Debug)]
pub struct PeerMessage {
    /// See [`WireMessage::id`].
    pub id: Option<MessageId>,
    /// What subscribers get.
    pub message: Published,
    /// See [`WireMessage::onward`].
    pub onward: Onward,
    /// See [`WireMessage::is_probe`].
    pub is_probe: bool,
}

impl PeerMessage {
    /// The message in an operation of this frame, if it has one.
    #[must_use]
    pub fn received(frame: &Bytes, operation: &Operation<'_>) -> Option<Self> {
        let Operation::Message(WireMessage {
            id,
            kind,
            channel,
            text,
            onward,
            is_probe,
        }) = *operation
        else {
            return None;
        };
        // A long text is most of its frame.
        let text = if text.len() < LARGE_BYTES {
            Bytes::copy_from_slice(text)
        } else {
            frame.slice_ref(text)
        };
        Some(Self {
            id,
            message: Published {
                kind,
                channel: Bytes::copy_from_slice(channel),
                text,
            },
            onward,
            is_probe,
        })
    }

    pub(super) fn operation(&self, onward: Onward) -> Operation<'_> {
        let Published {
            kind,
            channel,
            text,
        } = &self.message;
        Operation::Message(WireMessage {
            id: self.id,
            kind: *kind,
            channel: ByteSlice::new(channel),
            text: ByteSlice::new(text),
            onward,
            is_probe: self.is_probe,
        })
    }
}
