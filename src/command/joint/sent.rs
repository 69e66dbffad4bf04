//! Commands on their way to a member that runs them. Only those that queues and counters use can be sent.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::keys::SetAll;
use super::{Joint, JointOperation};
use crate::{End, Script, Update};
use quorate_core::model::{Database, Published};

/// A command with its database and its keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SentJoint(usize, Vec<Bytes>, Sent);

#[derive(Debug, Clone, Serialize, Deserialize)]
enum Sent {
    #[serde(rename = "u")]
    One(Update),
    #[serde(rename = "g")]
    Get,
    /// `MSET`. This encoding has no room for the options of [`SetAll`].
    #[serde(rename = "s")]
    Set(Vec<Bytes>),
    #[serde(rename = "d")]
    Delete,
    #[serde(rename = "e")]
    Exists,
    #[serde(rename = "m")]
    MoveElement(End, End),
    #[serde(rename = "p")]
    Pop(Update),
    #[serde(rename = "S")]
    Script(Script),
    #[serde(rename = "P")]
    Publish(Published),
}

impl Joint {
    /// Whether the command can become a [`SentJoint`].
    #[must_use]
    pub const fn can_be_sent(&self) -> bool {
        use JointOperation as Of;
        matches!(
            self.operation,
            Of::One(_)
                | Of::Get
                | Of::Set(SetAll { is_plain: true, .. })
                | Of::Delete
                | Of::Exists
                | Of::MoveElement(..)
                | Of::Pop(_)
                | Of::Script(_)
                | Of::Publish(_)
        )
    }
}

impl SentJoint {
    /// `None`: see [`Joint::can_be_sent`].
    #[must_use]
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "other commands run where they arrive"
    )]
    pub fn of(database: Database, joint: &Joint) -> Option<Self> {
        let sent = match &joint.operation {
            JointOperation::One(update) => Sent::One(update.clone()),
            JointOperation::Get => Sent::Get,
            JointOperation::Set(set) if set.is_plain => Sent::Set(set.values.clone()),
            JointOperation::Delete => Sent::Delete,
            JointOperation::Exists => Sent::Exists,
            JointOperation::MoveElement(from, to) => Sent::MoveElement(*from, *to),
            JointOperation::Pop(update) => Sent::Pop(update.clone()),
            JointOperation::Script(script) => Sent::Script(script.clone()),
            JointOperation::Publish(message) => Sent::Publish((**message).clone()),
            _ => return None,
        };
        Some(Self(database.number(), joint.keys.clone(), sent))
    }

    /// The source of the script that the command runs, or what stands for it.
    pub const fn source_mut(&mut self) -> Option<&mut Bytes> {
        if let Sent::Script(script) = &mut self.2 {
            Some(&mut script.source)
        } else {
            None
        }
    }

    /// The command. `None`: its database does not exist, or it has the wrong number of keys.
    #[must_use]
    pub fn received(self) -> Option<(Database, Joint)> {
        let Self(database, keys, sent) = self;
        let count = keys.len();
        let (fits, operation) = match sent {
            Sent::One(update) => (count == 1, JointOperation::One(update)),
            Sent::Get => (count > 0, JointOperation::Get),
            Sent::Set(values) => (
                count == values.len(),
                JointOperation::Set(SetAll::plain(values)),
            ),
            Sent::Delete => (count > 0, JointOperation::Delete),
            Sent::Exists => (count > 0, JointOperation::Exists),
            Sent::MoveElement(from, to) => (count == 2, JointOperation::MoveElement(from, to)),
            Sent::Pop(update) => (count > 0, JointOperation::Pop(update)),
            Sent::Script(script) => (true, JointOperation::Script(script)),
            Sent::Publish(message) => (count == 0, JointOperation::Publish(message.into())),
        };
        let database = Database::all().nth(database).filter(|_| fits)?;
        Some((database, Joint { keys, operation }))
    }
}
