//! Commands on their way to a member that runs them. Only those that queues and counters use can be sent.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::keys::SetAll;
use super::{MultiKeyCommand, MultiKeyOperation};
use crate::{End, Script, Update};
use quorate_core::model::{Database, Published};

/// A command with its database and its keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SentCommand(usize, Vec<Bytes>, Sent);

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

impl MultiKeyCommand {
    /// Whether the command can become a [`SentCommand`].
    #[must_use]
    pub const fn can_be_sent(&self) -> bool {
        use MultiKeyOperation as Of;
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

impl SentCommand {
    /// `None`: see [`MultiKeyCommand::can_be_sent`].
    #[must_use]
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "other commands run where they arrive"
    )]
    pub fn of(database: Database, multi_key: &MultiKeyCommand) -> Option<Self> {
        let sent = match &multi_key.operation {
            MultiKeyOperation::One(update) => Sent::One(update.clone()),
            MultiKeyOperation::Get => Sent::Get,
            MultiKeyOperation::Set(set) if set.is_plain => Sent::Set(set.values.clone()),
            MultiKeyOperation::Delete => Sent::Delete,
            MultiKeyOperation::Exists => Sent::Exists,
            MultiKeyOperation::MoveElement(from, to) => Sent::MoveElement(*from, *to),
            MultiKeyOperation::Pop(update) => Sent::Pop(update.clone()),
            MultiKeyOperation::Script(script) => Sent::Script(script.clone()),
            MultiKeyOperation::Publish(message) => Sent::Publish((**message).clone()),
            _ => return None,
        };
        Some(Self(database.number(), multi_key.keys.clone(), sent))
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
    pub fn received(self) -> Option<(Database, MultiKeyCommand)> {
        let Self(database, keys, sent) = self;
        let count = keys.len();
        let (fits, operation) = match sent {
            Sent::One(update) => (count == 1, MultiKeyOperation::One(update)),
            Sent::Get => (count > 0, MultiKeyOperation::Get),
            Sent::Set(values) => (
                count == values.len(),
                MultiKeyOperation::Set(SetAll::plain(values)),
            ),
            Sent::Delete => (count > 0, MultiKeyOperation::Delete),
            Sent::Exists => (count > 0, MultiKeyOperation::Exists),
            Sent::MoveElement(from, to) => (count == 2, MultiKeyOperation::MoveElement(from, to)),
            Sent::Pop(update) => (count > 0, MultiKeyOperation::Pop(update)),
            Sent::Script(script) => (true, MultiKeyOperation::Script(script)),
            Sent::Publish(message) => (count == 0, MultiKeyOperation::Publish(message.into())),
        };
        let database = Database::all().nth(database).filter(|_| fits)?;
        Some((database, MultiKeyCommand { keys, operation }))
    }
}
