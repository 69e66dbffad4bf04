//! Commands that a transaction can execute without the values of their keys.

use super::{Joint, JointOperation};
use crate::{
    Condition, KeyUpdate, MetadataQuery, NewExpiry, SetIf, SetReply, StringUpdate, Update,
};

impl Joint {
    /// Whether the command only replaces or deletes its keys, or asks whether they exist.
    #[must_use]
    pub const fn is_blind(&self) -> bool {
        matches!(
            &self.operation,
            JointOperation::Set(_)
                | JointOperation::Delete
                | JointOperation::Exists
                | JointOperation::One(
                    Update::Key(KeyUpdate::Delete(Condition::Always))
                        | Update::Metadata(MetadataQuery::Exists(_))
                        | Update::String(StringUpdate::Set(SetIf {
                            condition: Condition::Always,
                            expiry: NewExpiry::Never | NewExpiry::At(_),
                            reply: SetReply::Ok,
                            ..
                        }))
                )
        )
    }
}
