//! Requests as what consensus and transactions run, and the replies to that as outcomes.

use super::request::{Action, Barrier, Outcome, Request};
use crate::consensus::UpdateError;
use quorate_command::{
    Change, Commands, Condition, ExpireCondition, ExpiryArg, ExpiryUpdate, KeyUpdate,
    MetadataQuery, MultiKeyCommand, Reply, StringUpdate, Update,
};
use quorate_core::model::{Database, Kind, Lead, Millis, Stamp, Summary};
use quorate_core::wire::Refusal;

/// The change that carries out an action alone. A TTL stays relative, so that it counts from when the homes have replied.
pub(super) fn change_of(action: &Action, lead: Lead) -> Change {
    let fixed = |expiry: &Option<ExpiryArg>| expiry.map(|at| at.moment(Millis(0), lead));
    match action {
        Action::Set(set) => set.clone().into_change(lead),
        Action::Expire {
            expiry: Some(ExpiryArg::After(_)),
        } => update_of(action).map_or(Change::Read, Change::Update),
        Action::Expire { expiry } => Change::Expire(fixed(expiry)),
        Action::Delete => Change::Delete,
        Action::Update(change) => change.clone(),
        // A delta or a barrier never becomes an update.
        Action::Get
        | Action::Query(_)
        | Action::Dump
        | Action::Summary
        | Action::Barrier(_)
        | Action::Merge(_) => Change::Read,
    }
}

/// The operations that carry out an action among others on its key.
pub(super) fn updates_of(action: &Action) -> impl Iterator<Item = Update> {
    let queries = if let Action::Query(reads) = action {
        &reads[..]
    } else {
        &[]
    };
    update_of(action).into_iter().chain(queries.iter().cloned())
}

fn update_of(action: &Action) -> Option<Update> {
    Some(match action {
        Action::Get => StringUpdate::Get.into(),
        Action::Summary => MetadataQuery::Summary.into(),
        // It shows whether the key exists, which the replies to the queries do not.
        Action::Query(_) => MetadataQuery::Usage(0).into(),
        Action::Set(set) => set.clone().into(),
        Action::Delete => KeyUpdate::Delete(Condition::Always).into(),
        Action::Expire {
            expiry: Some(expiry),
        } => ExpiryUpdate::Expire(*expiry, ExpireCondition::default()).into(),
        Action::Expire { expiry: None } => ExpiryUpdate::Persist.into(),
        Action::Update(Change::Update(update)) => update.clone(),
        Action::Dump | Action::Update(_) | Action::Merge(_) | Action::Barrier(_) => return None,
    })
}

/// The commands that carry out a request in a transaction.
pub(super) fn commands_of(request: &Request) -> Commands {
    match request.barrier() {
        Some(Barrier::Publish(message)) => {
            vec![(
                Database::default(),
                MultiKeyCommand::of_message(message.clone()),
            )]
        }
        Some(Barrier::Commands(commands)) => commands.clone(),
        None => {
            let (database, name) = Database::split(&request.key);
            let command = |update| {
                (
                    database,
                    MultiKeyCommand::of_update(request.key.slice_ref(name), update),
                )
            };
            updates_of(&request.action).map(command).collect()
        }
    }
}

/// The outcome of an action whose change, or only operation, has this reply.
pub(super) fn outcome_of(action: &Action, reply: Reply) -> Outcome {
    let is_one = |reply: Option<&Reply>| reply == Some(&Reply::Integer(1));
    match (action, reply) {
        (Action::Set(_), Reply::Ok) => Outcome::Written,
        // That is the only reason for which a home refuses an unconditional write.
        (Action::Set(_), Reply::Error(_)) => {
            Outcome::Failed(UpdateError::Refused(Refusal::TooBig).into())
        }
        (Action::Delete, Reply::Integer(count)) => Outcome::Deleted(count > 0),
        (Action::Expire { .. }, Reply::Integer(count)) => Outcome::Expiry {
            existed: count > 0,
            had_end: count > 0,
        },
        (Action::Expire { .. }, Reply::Array(replies)) => Outcome::Expiry {
            existed: is_one(replies.first()),
            had_end: is_one(replies.get(1)),
        },
        (Action::Get | Action::Query(_), Reply::Seen(None, _) | Reply::Nil) => Outcome::Value(None),
        (
            Action::Get | Action::Query(_),
            Reply::Seen(Some((value, Kind::String, _)), _) | Reply::Bulk(value),
        ) => Outcome::Value(Some(value)),
        (Action::Get | Action::Query(_), Reply::Seen(Some((value, kind, _)), _)) => {
            Outcome::Collection(kind, value)
        }
        (Action::Get, Reply::Error(_)) => Outcome::WrongType,
        (Action::Dump, seen @ Reply::Seen(..)) => Outcome::Answered(vec![seen]),
        (Action::Summary, Reply::Seen(seen, version)) => {
            Outcome::Summary(seen.map(|(value, kind, expires_at)| Summary {
                stamp: Stamp::fresh(version.unwrap_or_default()),
                expires_at,
                value_bytes: Some(value.len() as u64),
                kind,
            }))
        }
        (Action::Summary, reply) => Outcome::Summary(reply.omitted()),
        (_, reply) => Outcome::Updated(reply),
    }
}

/// The outcome of a request that was combined with others. Takes the replies to its operations or commands.
pub(super) fn take_outcome(
    request: &Request,
    replies: &mut impl Iterator<Item = Reply>,
) -> Outcome {
    match (&request.action, request.barrier()) {
        (_, Some(Barrier::Commands(commands))) => {
            Outcome::Updated(Reply::Array(replies.take(commands.len()).collect()))
        }
        (Action::Query(reads), _) => {
            let exists = replies.next() != Some(Reply::Nil);
            let answered = Outcome::Answered(replies.take(reads.len()).collect());
            // A missing key counts as a miss.
            if exists {
                answered
            } else {
                Outcome::Value(None)
            }
        }
        (action, _) => outcome_of(action, replies.next().unwrap_or(Reply::Nil)),
    }
}
