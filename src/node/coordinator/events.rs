//! Notes the keyspace events of requests on single keys. Nothing here runs while no client wants them.

use crate::consensus::UpdateError;
use crate::coordinator::batch::beyond_majority;
use crate::coordinator::{Action, Coordinator, Outcome, Request, RequestError};
use quorate_command::{Change, KeyEvent, Reply, Update};
use quorate_core::model::{Lead, Millis};
use quorate_core::wire::Refusal;

impl Coordinator {
    /// Whether a client of any node wants the events of commands.
    #[inline]
    pub(crate) fn is_notifying(&self) -> bool {
        self.0.channels.key_events().follows_commands()
    }

    /// Notes the events of a request, and removes them from its outcome.
    pub(in crate::coordinator) fn note_events(
        &self,
        key: &[u8],
        action: Action,
        outcome: &mut Outcome,
    ) {
        for event in take_events(action, outcome, self.0.node.ring_time(), self.0.node.lead()) {
            self.0.channels.key_events().note(event, key);
        }
    }

    /// Makes the homes report the events of a request, if they can. Returns what [`Self::note_events`] needs.
    pub(in crate::coordinator) fn ask_for_events(&self, request: &mut Request) -> Action {
        let can_report = !self.is_mergeable(&request.key);
        let reports_new = can_report && self.reports_new(request);
        match &mut request.action {
            Action::Update(change) if can_report => {
                for update in change.updates_mut() {
                    *update = Update::Reporting(Box::new(update.clone()));
                }
            }
            Action::Set(set) if reports_new => {
                let change = Change::Update(Update::Reporting(Box::new(set.clone().into())));
                return std::mem::replace(&mut request.action, Action::Update(change));
            }
            _ => {}
        }
        request.action.clone()
    }

    /// Whether a `SET` must be an update, because only that knows whether the key is new. A write that needs
    /// stand-ins, or more than a majority of the homes, goes without that event.
    fn reports_new(&self, request: &Request) -> bool {
        self.0.channels.key_events().wants(KeyEvent::New) && {
            let reach = self.0.updater.reach(&request.key);
            let more = beyond_majority(&self.0, &self.view(), request);
            reach.got >= reach.need && more.is_none_or(|more| more == 0)
        }
    }
}

/// The events of an action. Its outcome becomes what it would have been without notifications.
fn take_events(action: Action, outcome: &mut Outcome, now: Millis, lead: Lead) -> Vec<KeyEvent> {
    use KeyEvent as E;
    let of_update = |update: &Update, reply: &mut Reply| match update {
        Update::Reporting(_) => reply.take_events(),
        update => update.events_of_reply(reply, now, lead),
    };
    match (action, &mut *outcome) {
        (_, Outcome::Value(None) | Outcome::Summary(None)) => vec![E::KeyMiss],
        (_, Outcome::Deleted(true)) => vec![E::Del],
        (Action::Set(set), Outcome::Written) if set.expiry.is_none() => vec![E::Set],
        (Action::Set(_), Outcome::Written) => vec![E::Set, E::Expire],
        (Action::Set(_), Outcome::Updated(reply)) => {
            let events = reply.take_events();
            *outcome = if *reply == Reply::Ok {
                Outcome::Written
            } else {
                Outcome::Failed(TOO_BIG)
            };
            events
        }
        (Action::Expire { expiry: Some(_) }, Outcome::Expiry { existed: true, .. }) => {
            vec![E::Expire]
        }
        (
            Action::Expire { expiry: None },
            Outcome::Expiry {
                existed: true,
                had_end: true,
            },
        ) => vec![E::Persist],
        (Action::Update(Change::Update(update)), Outcome::Updated(reply)) => {
            of_update(&update, reply)
        }
        (Action::Update(mut change), Outcome::Updated(Reply::Array(replies))) => {
            let both = change.updates_mut().iter().zip(replies);
            both.flat_map(|(update, reply)| of_update(update, reply))
                .collect()
        }
        _ => Vec::new(),
    }
}

/// The only reason for which a home replies to an unconditional `SET` with an error.
const TOO_BIG: RequestError = RequestError::Update(UpdateError::Refused(Refusal::TooBig));
