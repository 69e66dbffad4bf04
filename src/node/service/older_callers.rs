//! Answers for native clients that do not know placeholders, and would take one for a damaged frame.

use quorate_core::model::{Kind, RecordRef, Summary};
use quorate_core::wire::Answer;

/// Shows a placeholder as the tombstone that it leaves when it expires. So an application can go on reading a key while its
/// next version computes it.
#[cold]
pub(super) fn without_placeholder(answer: Answer<'_>) -> Answer<'_> {
    let ended = |held| {
        Some(Summary {
            expires_at: None,
            value_bytes: None,
            kind: Kind::String,
            ..held
        })
    };
    match answer {
        Answer::Record(Some(record)) if RecordRef::from(record).kind == Kind::Pending => {
            Answer::Record(Some(RecordRef::from(record).ended().into()))
        }
        Answer::Summary(Some(held)) if held.kind == Kind::Pending => Answer::Summary(ended(held)),
        Answer::Expiry(Some(held), _) if held.kind == Kind::Pending => {
            Answer::Expiry(ended(held), None)
        }
        answer => answer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::{Millis, Record, Version};

    #[test]
    fn only_placeholders_become_tombstones() {
        fn answers(record: &Record) -> [Answer<'_>; 3] {
            let held = Some(record.summary());
            [
                Answer::Record(Some(RecordRef::from(record).into())),
                Answer::Summary(held),
                Answer::Expiry(held, record.expiry.at),
            ]
        }
        let string = Record::value(Version::default(), Some(Millis(1)), "lease".into());
        let placeholder = Record {
            kind: Kind::Pending,
            ..string.clone()
        };
        assert_eq!(answers(&string).map(without_placeholder), answers(&string));
        assert_eq!(
            answers(&placeholder).map(without_placeholder),
            answers(&Record::tombstone(string.version))
        );
    }
}
