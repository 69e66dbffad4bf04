//! Requests as the commands of a transaction, and their replies as outcomes.

use bytes::Bytes;

use crate::consensus::UpdateError;
use crate::coordinator::request::{Action, Barrier, Outcome, Request};
use quorate_command::{
    Change, Commands, Condition, ExpireCondition, ExpiryUpdate, Joint, KeyUpdate, MetadataQuery,
    Reply, SetIf, StringUpdate, Update,
};
use quorate_core::model::{Database, Kind};
use quorate_core::wire::Refusal;

/// The operations that do what an action on one key does.
pub(super) fn updates_of(action: &Action) -> Vec<Update> {
    vec![match action {
        Action::Get => StringUpdate::Get.into(),
        Action::Summary => MetadataQuery::Summary.into(),
        Action::Query(reads) => return [&[MetadataQuery::Usage(0).into()], &reads[..]].concat(),
        Action::Set { value, expiry } => {
            StringUpdate::Set(SetIf::plain(value.clone(), *expiry)).into()
        }
        Action::Delete => KeyUpdate::Delete(Condition::Always).into(),
        Action::Expire {
            expiry: Some(expiry),
        } => ExpiryUpdate::Expire(*expiry, ExpireCondition::default()).into(),
        Action::Expire { expiry: None } => ExpiryUpdate::Persist.into(),
        Action::Update(Change::Update(update)) => update.clone(),
        Action::Dump | Action::Update(_) | Action::Merge(_) | Action::Barrier(_) => {
            return Vec::new();
        }
    }]
}

pub(super) fn commands_of(request: &Request) -> Commands {
    match request.barrier() {
        Some(Barrier::Fence) => Vec::new(),
        Some(Barrier::Publish(message)) => {
            vec![(Database::default(), Joint::of_message(message.clone()))]
        }
        Some(Barrier::Commands(commands)) => commands.clone(),
        None => {
            let (database, name) = Database::split(&request.key);
            let updates = updates_of(&request.action).into_iter();
            updates
                .map(|update| {
                    (
                        database,
                        Joint::of_update(request.key.slice_ref(name), update),
                    )
                })
                .collect()
        }
    }
}

/// Takes the replies to the commands of a request.
pub(super) fn outcome_of(request: &Request, replies: &mut impl Iterator<Item = Reply>) -> Outcome {
    let reply = match (&request.action, request.barrier()) {
        (_, Some(Barrier::Fence)) => return Outcome::Written,
        (_, Some(Barrier::Commands(commands))) => {
            Reply::Array(replies.take(commands.len()).collect())
        }
        (Action::Query(reads), _) => {
            let exists = replies.next() != Some(Reply::Nil);
            let answered = Outcome::Answered(replies.take(reads.len()).collect());
            // That counts as a miss.
            return if exists {
                answered
            } else {
                Outcome::Value(None)
            };
        }
        _ => replies.next().unwrap_or(Reply::Nil),
    };
    let is_done = reply == Reply::Integer(1);
    match (&request.action, reply) {
        (Action::Get, Reply::Bulk(value)) => Outcome::Value(Some(value)),
        (Action::Get, Reply::Nil) => Outcome::Value(None),
        // To `GET` and `MGET`, all other types are alike.
        (Action::Get, _) => Outcome::Collection(Kind::Hash, Bytes::new()),
        (Action::Summary, reply) => Outcome::Summary(reply.omitted()),
        (Action::Set { .. }, Reply::Ok) => Outcome::Written,
        (Action::Set { .. }, _) => Outcome::Failed(UpdateError::Refused(Refusal::TooBig).into()),
        (Action::Delete, _) => Outcome::Deleted(is_done),
        (Action::Expire { .. }, _) => Outcome::Expiry {
            existed: is_done,
            had_end: is_done,
        },
        (_, reply) => Outcome::Updated(reply),
    }
}
