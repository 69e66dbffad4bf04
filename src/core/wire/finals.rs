//! Reads that one home may complete by itself. `protocol::nearest` explains them.

use super::{Answer, FinalAnswer, FinalRead, Operation, call};
use crate::model::{RecordRef, Summary};

impl Operation<'_> {
    /// The same read, which accepts a final answer. Any other operation stays as it is.
    #[must_use]
    pub const fn or_final(self) -> Self {
        Self::Final(match self {
            Self::Read(call::Read { key }) => FinalRead::Read(key),
            Self::Summary(call::Summary { key }) => FinalRead::Summary(key),
            Self::Query(call::Query { key, queries }) => FinalRead::Query(key, queries),
            Self::ReadLarge(call::ReadLarge { key }) => FinalRead::ReadLarge(key),
            Self::QueryLarge(call::QueryLarge { key, queries }) => {
                FinalRead::QueryLarge(key, queries)
            }
            _ => return self,
        })
    }

    /// Reverses [`Self::or_final`].
    #[must_use]
    pub const fn plain(self) -> Self {
        match self {
            Self::Final(FinalRead::Read(key)) => Self::Read(call::Read { key }),
            Self::Final(FinalRead::Summary(key)) => Self::Summary(call::Summary { key }),
            Self::Final(FinalRead::Query(key, queries)) => {
                Self::Query(call::Query { key, queries })
            }
            Self::Final(FinalRead::ReadLarge(key)) => Self::ReadLarge(call::ReadLarge { key }),
            Self::Final(FinalRead::QueryLarge(key, queries)) => {
                Self::QueryLarge(call::QueryLarge { key, queries })
            }
            _ => self,
        }
    }
}

impl Answer<'_> {
    /// Whether the caller needs to ask no other home.
    #[must_use]
    pub const fn is_final(&self) -> bool {
        matches!(self, Self::Final(_))
    }

    /// The same answer, which is final if it shows the `servable` state.
    #[must_use]
    pub fn final_for(self, servable: Option<Summary>) -> Self {
        let Some(servable) = servable else {
            return self;
        };
        let (shown, answer) = match self {
            Self::Record(Some(record)) => (
                Summary::of(RecordRef::from(record)),
                FinalAnswer::Record(record),
            ),
            Self::Summary(Some(held)) => (held, FinalAnswer::Summary(held)),
            Self::Replies(held, replies) => (held, FinalAnswer::Replies(held, replies)),
            _ => return self,
        };
        // A value that has expired meanwhile has left a tombstone with its stamp.
        let is_same = shown.stamp == servable.stamp
            && shown.value_bytes.is_some() == servable.value_bytes.is_some();
        if is_same { Self::Final(answer) } else { self }
    }

    /// Reverses [`Self::final_for`].
    #[must_use]
    pub const fn plain(self) -> Self {
        match self {
            Self::Final(FinalAnswer::Record(record)) => Self::Record(Some(record)),
            Self::Final(FinalAnswer::Summary(held)) => Self::Summary(Some(held)),
            Self::Final(FinalAnswer::Replies(held, replies)) => Self::Replies(held, replies),
            _ => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_bytes::Bytes;

    use super::*;
    use crate::model::Record;
    use crate::wire::{FrameReader, call, encode, from_wire};

    #[test]
    fn a_final_read_is_treated_like_its_plain_one_and_survives_the_wire() {
        let key = Bytes::new(b"key");
        for read in [
            Operation::Read(call::Read { key }),
            Operation::Summary(call::Summary { key }),
            Operation::Query(call::Query { key, queries: key }),
            Operation::ReadLarge(call::ReadLarge { key }),
            Operation::QueryLarge(call::QueryLarge { key, queries: key }),
        ] {
            let mut encoded = Vec::new();
            encode(&read.or_final(), &mut encoded);
            let received: Operation<'_> = FrameReader::new(&encoded).read().unwrap();
            std::assert_matches!(received, Operation::Final(_));
            assert_eq!((received.plain(), received.class()), (read, read.class()));
        }
        let of_stand_in = Operation::HintedRead(call::HintedRead { key });
        assert_eq!(of_stand_in.or_final(), of_stand_in);
    }

    #[test]
    fn only_an_answer_with_the_servable_state_is_final() {
        let servable = Record::value(from_wire((5, 1)), None, "v".into());
        let newer = Record::value(from_wire((6, 1)), None, "v".into());
        let expired = Record::tombstone(servable.version);
        for (record, is_final) in [(&servable, true), (&newer, false), (&expired, false)] {
            for answer in [
                Answer::Record(Some(RecordRef::from(record).into())),
                Answer::Summary(Some(record.summary())),
                Answer::Replies(record.summary(), None),
            ] {
                let sent = answer.final_for(Some(servable.summary()));
                assert_eq!(matches!(sent, Answer::Final(_)), is_final, "{answer:?}");
                assert_eq!((sent.plain(), answer.final_for(None)), (answer, answer));
            }
        }
    }
}
