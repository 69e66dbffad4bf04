//! One replica's answer to one operation.

use crate::replica::Written;
use quorate_command::Reply;
use quorate_core::model::{Record, RecordRef, Summary, Version};
use quorate_core::wire::{Answer, FrameError, FrameReader, Refusal, from_wire};
use quorate_net::{LARGE_BYTES, Response};
use quorate_protocol::ReadReply;
use quorate_store::ExpiryChange;

/// An answer that no longer borrows from its frame.
pub(crate) enum ReplicaReply {
    Read(ReadReply),
    /// See [`Answer::Replies`].
    Evaluated(ReadReply, Option<Vec<Reply>>),
    Written(Written),
    /// See [`Answer::Stored`].
    Stored,
    Expiry {
        change: ExpiryChange,
        is_complete: bool,
    },
    Failed(Option<Refusal>),
}

impl ReplicaReply {
    /// Reads the next answer of a response. A value that is not large is copied, if `has_room` for its length: as a slice,
    /// it would keep a buffer with many others in memory, for as long as its client does not read it.
    pub(crate) fn read(
        response: &mut Response<'_>,
        has_room: impl FnOnce(usize) -> bool,
    ) -> Result<Self, FrameError> {
        let answer = response.answers.read()?;
        let keep = |record: RecordRef<'_>| match record.value_bytes() {
            LARGE_BYTES.. => Some(response.keep(record)),
            bytes => has_room(bytes).then(|| record.to_record()),
        };
        Ok(Self::of(answer, response.is_complete, keep))
    }

    /// Converts an answer for the coordinator. `keep` makes a record owned, if there is room for it.
    #[expect(clippy::too_many_lines, reason = "one line per answer")]
    pub(crate) fn of(
        answer: Answer<'_>,
        is_complete: bool,
        keep: impl FnOnce(RecordRef<'_>) -> Option<Record>,
    ) -> Self {
        let read = |held, record, floor| {
            Self::Read(ReadReply {
                held,
                record,
                is_complete,
                floor,
            })
        };
        let expiry = |change| Self::Expiry {
            change,
            is_complete,
        };
        match answer {
            Answer::Record(record) => {
                let record = record.map(RecordRef::from);
                let held = record.map(Summary::of);
                read(held, record.and_then(keep), Version::default())
            }
            Answer::Summary(held) => read(held, None, Version::default()),
            Answer::Replies(held, replies) => match replies
                .map(|replies| FrameReader::new(replies).read())
                .transpose()
            {
                Ok(replies) => Self::Evaluated(
                    ReadReply {
                        held: Some(held),
                        record: None,
                        is_complete,
                        floor: Version::default(),
                    },
                    replies,
                ),
                Err(_) => Self::Failed(None),
            },
            Answer::Evicted(floor) => read(None, None, from_wire(floor)),
            Answer::Applied(prior) => Self::Written(Written::Applied(prior)),
            Answer::Superseded(by) => Self::Written(Written::Superseded(by)),
            Answer::Promised(ballot) => Self::Written(Written::Promised(from_wire(ballot))),
            Answer::Expiry(now_held, expired_at_before) => expiry(ExpiryChange::Done {
                now_held,
                expired_at_before,
            }),
            Answer::ExpirySuperseded(by) => expiry(ExpiryChange::Superseded { by }),
            Answer::Refused(refusal) => Self::Failed(Some(refusal)),
            Answer::Stored => Self::Stored,
            Answer::Ring(..)
            | Answer::Prepared(..)
            | Answer::PreparedLarge(..)
            | Answer::Members(_)
            | Answer::Promise(..)
            | Answer::PromiseLarge(..)
            | Answer::Larger(_)
            | Answer::Accepted(_)
            | Answer::Preempted(_)
            | Answer::Updated(_)
            | Answer::Held(..)
            | Answer::Flushed
            | Answer::Released
            | Answer::Counts(_)
            | Answer::Delivered(_)
            | Answer::Channels(..)
            | Answer::Subscribers(_)
            | Answer::Interest(_)
            | Answer::Clock(..)
            | Answer::Keys(..)
            | Answer::Listed(_)
            | Answer::Watch(_)
            | Answer::Page(..)
            | Answer::PageOfRest(..)
            | Answer::SealedPage(..)
            | Answer::PromiseEvicted(..)
            | Answer::Dropped(_)
            | Answer::Kept
            | Answer::Purge(..)
            | Answer::Differs
            | Answer::Described(..)
            | Answer::Changes(..)
            | Answer::Relayed(_)
            | Answer::State(..)
            | Answer::Issued(_)
            | Answer::Usage(_)
            | Answer::Renewed(_)
            | Answer::Census(_)
            | Answer::Survey(_)
            | Answer::Surveys(_)
            | Answer::Proxy(_)
            | Answer::Symbols(..)
            | Answer::States(..) => Self::Failed(None),
        }
    }
}
