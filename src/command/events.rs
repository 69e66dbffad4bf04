//! Which keyspace events a command on one key causes.
//!
//! They follow from the command's [`Events`], its reply and its [`Effect`], so its evaluation knows nothing of them. A home
//! may evaluate an update several times. It only returns the events with the reply, and the client's node sends them.

use super::facts::Events;
use super::{Change, Context, Host, KeyEvent, Reply, State, StreamUpdate, Update, script};
use quorate_core::model::{Lead, Millis};

/// What a command did to its key.
#[derive(Debug, Clone, Copy)]
struct Effect {
    existed: bool,
    exists: bool,
    is_changed: bool,
}

impl Update {
    /// Executes the update. If it causes events, the reply is [`Reply::Reported`].
    pub(super) fn apply_reporting(&self, state: &mut State, context: Context<'_>) -> Reply {
        let (reply, events) = if let Self::Script(script) = self {
            let mut host = Host::new(true);
            let reply = script::run_on_one(script, state, &mut host, context);
            let events = host.take_events().into_iter();
            (reply, events.map(|(event, _)| event).collect())
        } else {
            self.apply_with_events(state, context)
        };
        if events.is_empty() {
            return reply;
        }
        let numbers = events.into_iter().map(|event| event as u8);
        Reply::Reported(Box::new(reply), numbers.collect())
    }

    /// Executes a command that is not a script. Returns its reply and its events.
    pub(super) fn apply_with_events(
        &self,
        state: &mut State,
        context: Context<'_>,
    ) -> (Reply, Vec<KeyEvent>) {
        self.void_placeholder(state);
        let existed = !state.is_missing();
        let was_changed = state.is_changed();
        state.set_changed(false);
        let mut reply = if let Self::Stream(update) = self {
            let reporting = StreamUpdate {
                reports: true,
                ..update.clone()
            };
            Self::Stream(reporting).apply(state, context)
        } else {
            self.apply(state, context)
        };
        let reported = reply.take_events();
        let effect = Effect {
            existed,
            exists: !state.is_missing(),
            is_changed: state.is_changed(),
        };
        state.set_changed(was_changed || effect.is_changed);
        let mut events = self.events(&reply, effect, context.now, context.lead);
        events.extend(reported);
        (reply, events)
    }

    /// The events that follow from the update's reply alone, for when no home reports them. These never include that a key
    /// is new, or that a collection was emptied.
    #[must_use]
    pub fn events_of_reply(&self, reply: &Reply, now: Millis, lead: Lead) -> Vec<KeyEvent> {
        let is_empty = matches!(reply, Reply::Nil | Reply::NoArray | Reply::Integer(..=0))
            || matches!(reply, Reply::Array(replies) if replies.is_empty());
        let facts = self.facts();
        let effect = Effect {
            existed: true,
            exists: true,
            is_changed: !facts.access.is_read() && (facts.always_writes || !is_empty),
        };
        self.events(reply, effect, now, lead)
    }

    /// The keyspace events that the update has caused, in the order of Redis.
    fn events(&self, reply: &Reply, effect: Effect, now: Millis, lead: Lead) -> Vec<KeyEvent> {
        let facts = self.facts();
        if matches!(reply, Reply::Error(_)) {
            // Several commands on streams fail because the key is missing.
            let is_miss = !effect.existed && matches!(self, Self::Stream(_)) && facts.misses > 0;
            return Vec::from_iter(is_miss.then_some(KeyEvent::KeyMiss));
        }
        let own = facts.events.after(reply, effect, now, lead);
        // A string may be written with a TTL that is over already.
        let is_written = own.contains(&KeyEvent::Set);
        let mut events = Vec::new();
        if !effect.existed {
            events.resize(facts.misses.min(Host::EVENTS_MAX), KeyEvent::KeyMiss);
            events.extend((effect.exists || is_written).then_some(KeyEvent::New));
        }
        events.extend(own);
        if is_written && !effect.exists {
            events.push(KeyEvent::Expired);
        } else if effect.existed && !effect.exists && !own.contains(&KeyEvent::Del) {
            events.push(KeyEvent::Del);
        }
        events
    }
}

impl Events {
    /// The events of an operation that has had this reply and this effect.
    fn after(self, reply: &Reply, effect: Effect, now: Millis, lead: Lead) -> &'static [KeyEvent] {
        use KeyEvent as E;
        match self {
            Self::ExpireOr(_)
                if effect.exists && !matches!(reply, Reply::Nil | Reply::Integer(0)) =>
            {
                &[E::Expire]
            }
            Self::OnExisting(events) if effect.existed => events,
            _ if !effect.is_changed => &[],
            Self::OnChange(events) | Self::OnExisting(events) | Self::ExpireOr(events) => events,
            Self::ByTime { at, future, .. } if at.moment(now, lead) > now => future,
            Self::ByTime { past, .. } => past,
            Self::Restore if !effect.exists => &[],
            // A value that replaces another one counts as a new key.
            Self::Restore if effect.existed => &[E::New, E::Restore],
            Self::Restore => &[E::Restore],
        }
    }
}

impl Change {
    /// The commands that the change executes, so that they can be made to report their events.
    pub fn updates_mut(&mut self) -> &mut [Update] {
        if let Self::Update(update) = self {
            std::slice::from_mut(update)
        } else if let Self::Together(updates)
        | Self::Transaction(_, updates)
        | Self::LiveTransaction(_, updates) = self
        {
            updates
        } else {
            &mut []
        }
    }
}

impl Reply {
    /// Removes the events that a home has reported, and returns them.
    pub fn take_events(&mut self) -> Vec<KeyEvent> {
        let Self::Reported(reply, numbers) = self else {
            return Vec::new();
        };
        let events = numbers
            .iter()
            .copied()
            .filter_map(KeyEvent::of_number)
            .collect();
        *self = std::mem::replace(reply, Self::Nil);
        events
    }
}
