//! One replica's answer to one operation.

use bytes::Bytes;

use crate::replica::Written;
use quorate_command::Reply;
use quorate_core::model::{Record, RecordRef, Summary, Version};
use quorate_core::msgpack::sharing;
use quorate_core::wire::call::{self, CallReply as _, ExpiryReply, StateReply, WriteReply};
use quorate_core::wire::{Answer, FrameError, FrameReader, Refusal};
use quorate_net::{LARGE_BYTES, Response};
use quorate_protocol::ReadReply;
use quorate_store::ExpiryChange;

/// An answer that no longer borrows from its frame.
pub(super) enum ReplicaReply {
    Read(ReadReply),
    /// See [`call::ReadReply::Replies`].
    Evaluated(ReadReply, Option<Vec<Reply>>),
    /// The requested part of the state of a mergeable value.
    State(ReadReply, Bytes),
    /// The requested part of a mergeable value's state has this many bytes, and is sent only for a large request.
    Larger(usize),
    Written(Written),
    /// See [`WriteReply::Stored`].
    Stored,
    Expiry {
        change: ExpiryChange,
        is_complete: bool,
    },
    Failed(Option<Refusal>),
}

impl ReplicaReply {
    /// Reads the next answer of a response. A value that is not large is copied, if `has_room` for its length: as a slice,
    /// it would keep a buffer with many others in memory, for as long as its client does not read it. Also returns whether
    /// the answer is final.
    pub(super) fn read(
        response: &mut Response<'_>,
        has_room: impl FnOnce(usize) -> bool,
    ) -> Result<(Self, bool), FrameError> {
        let answer: Answer<'_> = response.answers.read()?;
        if let Some(StateReply::State { part, held }) = StateReply::of(answer) {
            let state = response.frame.slice_ref(part);
            return Ok((Self::state(state, held, response.is_complete), false));
        }
        let keep = |record: RecordRef<'_>| match record.value_bytes() {
            LARGE_BYTES.. => Some(response.keep(record)),
            bytes => has_room(bytes).then(|| record.to_record()),
        };
        let is_final = answer.is_final();
        let reply = || Self::of(answer.plain(), response.is_complete, keep);
        Ok((sharing(response.frame, reply), is_final))
    }

    fn state(state: Bytes, held: Summary, is_complete: bool) -> Self {
        Self::State(
            ReadReply {
                held: Some(held),
                record: None,
                is_complete,
                floor: Version::default(),
            },
            state,
        )
    }

    /// Converts an answer for the coordinator. `keep` makes a record owned, if there is room for it.
    pub(super) fn of(
        answer: Answer<'_>,
        is_complete: bool,
        keep: impl FnOnce(RecordRef<'_>) -> Option<Record>,
    ) -> Self {
        let read = |held, record, floor| ReadReply {
            held,
            record,
            is_complete,
            floor,
        };
        let none = Version::default();
        // Reads and writes share frames, so the answer shows what was requested.
        if let Some(reply) = call::ReadReply::of(answer) {
            return match reply {
                call::ReadReply::Record { record } => {
                    let record = record.map(RecordRef::from);
                    Self::Read(read(record.map(Summary::of), record.and_then(keep), none))
                }
                call::ReadReply::Summary { held } => Self::Read(read(held, None, none)),
                call::ReadReply::Evicted { up_to } => Self::Read(read(None, None, up_to)),
                call::ReadReply::Replies { held, replies } => {
                    let replies = replies.map(|replies| FrameReader::new(replies).read());
                    match replies.transpose() {
                        Ok(replies) => Self::Evaluated(read(Some(held), None, none), replies),
                        Err(_) => Self::Failed(None),
                    }
                }
            };
        }
        if let Some(reply) = WriteReply::of(answer) {
            return match reply {
                WriteReply::Applied { prior } => Self::Written(Written::Applied(prior)),
                WriteReply::Superseded { by } => Self::Written(Written::Superseded(by)),
                WriteReply::Promised { ballot } => Self::Written(Written::Promised(ballot)),
                WriteReply::Stored => Self::Stored,
            };
        }
        if let Some(reply) = ExpiryReply::of(answer) {
            let change = match reply {
                ExpiryReply::Done {
                    now_held,
                    expired_at_before,
                } => ExpiryChange::Done {
                    now_held,
                    expired_at_before,
                },
                ExpiryReply::Superseded { by } => ExpiryChange::Superseded { by },
                ExpiryReply::Evicted { up_to } => return Self::Read(read(None, None, up_to)),
            };
            return Self::Expiry {
                change,
                is_complete,
            };
        }
        match answer.reply_to::<call::State<'_>>() {
            Ok(StateReply::State { part, held }) => {
                Self::state(Bytes::copy_from_slice(part), held, is_complete)
            }
            Ok(StateReply::Larger { bytes }) => Self::Larger(bytes as usize),
            Ok(StateReply::Missing { evicted }) => Self::Read(read(None, None, evicted)),
            Err(failure) => Self::Failed(failure.refusal()),
        }
    }
}
