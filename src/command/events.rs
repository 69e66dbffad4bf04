//! Which keyspace events a command on one key causes.
//!
//! They follow from the command, its reply and its [`Effect`], so the commands themselves know nothing of them. A home
//! may evaluate an update several times. It only returns the events with the reply, and the client's node sends them.

use super::{
    Change, Condition, Context, End, ExpiryUpdate, FieldsUpdate, FillUpdate, HashUpdate, Host,
    KeyEvent, KeyUpdate, ListUpdate, MetadataQuery, NewExpiry, Reply, Selection, SetIf, SetReply,
    SetUpdate, SiblingsUpdate, SortedSetUpdate, State, StreamUpdate, StringUpdate, Update, script,
};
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
        let always_writes = matches!(
            self,
            Self::Hash(HashUpdate::Set(..) | HashUpdate::Add(..))
                | Self::Bits(_)
                | Self::String(
                    StringUpdate::Add(_)
                        | StringUpdate::Set(SetIf {
                            condition: Condition::Always,
                            ..
                        })
                )
        );
        let effect = Effect {
            existed: true,
            exists: true,
            is_changed: !self.is_read() && (always_writes || !is_empty),
        };
        self.events(reply, effect, now, lead)
    }

    /// The keyspace events that the update has caused, in the order of Redis.
    fn events(&self, reply: &Reply, effect: Effect, now: Millis, lead: Lead) -> Vec<KeyEvent> {
        if matches!(reply, Reply::Error(_)) {
            // Several commands on streams fail because the key is missing.
            let is_miss =
                !effect.existed && matches!(self, Self::Stream(update) if update.looks_up());
            return Vec::from_iter(is_miss.then_some(KeyEvent::KeyMiss));
        }
        let own = self.own_events(reply, effect, now, lead);
        // A string may be written with a TTL that is over already.
        let is_written = own.contains(&KeyEvent::Set);
        let mut events = Vec::new();
        if !effect.existed {
            events.resize(self.lookups(), KeyEvent::KeyMiss);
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

    /// Whether the update asks how a key is stored. Redis reports no key miss for such commands.
    #[must_use]
    pub const fn is_introspection(&self) -> bool {
        matches!(
            self,
            Self::Key(KeyUpdate::Object(_)) | Self::Metadata(MetadataQuery::Usage(_))
        )
    }

    /// How many misses Redis reports if the key does not exist.
    fn lookups(&self) -> usize {
        if let Self::String(StringUpdate::GetTimes(times))
        | Self::Metadata(MetadataQuery::Exists(times)) = self
        {
            return (*times).min(Host::EVENTS_MAX);
        }
        if let Self::Stream(update) = self {
            return update.looks_up().into();
        }
        let returns_value = matches!(
            self,
            Self::String(
                StringUpdate::GetDelete
                    | StringUpdate::GetExpire(_)
                    | StringUpdate::GetExpireWrong(_)
                    | StringUpdate::Set(SetIf {
                        reply: SetReply::Before,
                        ..
                    })
            )
        );
        usize::from(returns_value || (self.is_read() && !self.is_introspection()))
    }

    /// The events that are particular to this command.
    fn own_events(
        &self,
        reply: &Reply,
        effect: Effect,
        now: Millis,
        lead: Lead,
    ) -> &'static [KeyEvent] {
        use KeyEvent as E;
        match self {
            // These have their event even if everything stays as it is.
            Self::Expiry(ExpiryUpdate::Expire(..))
                if effect.exists && *reply == Reply::Integer(1) =>
            {
                &[E::Expire]
            }
            Self::String(StringUpdate::GetExpire(NewExpiry::At(_)))
                if effect.exists && *reply != Reply::Nil =>
            {
                &[E::Expire]
            }
            Self::List(ListUpdate::Trim(..)) if effect.existed => &[E::LTrim],
            _ if !effect.is_changed => &[],
            Self::Key(_) | Self::Siblings(SiblingsUpdate::Remove(_)) => &[E::Del],
            Self::Siblings(_) => &[E::Set],
            Self::Fill(update) if matches!(**update, FillUpdate::Store(_)) => &[E::Set, E::Expire],
            Self::Expiry(ExpiryUpdate::Persist) => &[E::Persist],
            Self::Bits(_) => &[E::SetBit],
            Self::Hll(_) => &[E::PfAdd],
            Self::Geo(_) => &[E::ZAdd],
            Self::Payload(_) if !effect.exists => &[],
            // A value that replaces another one counts as a new key.
            Self::Payload(_) if effect.existed => &[E::New, E::Restore],
            Self::Payload(_) => &[E::Restore],
            Self::String(update) => of_string(update),
            Self::Hash(update) => of_hash(update),
            Self::Fields(update) => of_fields(update, now, lead),
            Self::Set(update) => of_set(update),
            Self::SortedSet(update) => of_sorted_set(update),
            Self::List(update) => of_list(update),
            // An update of a stream reports its events itself.
            Self::Expiry(ExpiryUpdate::Expire(..)) | Self::Stream(_) => &[],
            Self::Metadata(_) | Self::Fill(_) | Self::Script(_) | Self::Reporting(_) => &[],
            Self::Sort(_) => &[],
        }
    }
}

impl Change {
    /// The commands that the change executes, so that they can be made to report their events.
    pub fn updates_mut(&mut self) -> &mut [Update] {
        if let Self::Update(update) = self {
            std::slice::from_mut(update)
        } else if let Self::Together(updates)
        | Self::UnlessLocked(updates)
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

const fn of_string(update: &StringUpdate) -> &'static [KeyEvent] {
    use {KeyEvent as E, StringUpdate as U};
    match update {
        U::Set(set) => of_write(set.expiry),
        U::GetDelete | U::GetExpire(NewExpiry::At(_)) => &[E::Del],
        U::GetExpire(_) => &[E::Persist],
        U::Add(_) => &[E::IncrBy],
        U::AddDecimal(_) => &[E::IncrByFloat],
        U::Append(_) => &[E::Append],
        U::SetRange(..) => &[E::SetRange],
        U::Get | U::GetTimes(_) | U::Range(..) | U::GetExpireWrong(_) => &[],
    }
}

/// The events of writing a string with this expiry.
pub(super) const fn of_write(expiry: NewExpiry) -> &'static [KeyEvent] {
    match expiry {
        NewExpiry::At(_) => &[KeyEvent::Set, KeyEvent::Expire],
        NewExpiry::Never | NewExpiry::Keep => &[KeyEvent::Set],
    }
}

const fn of_hash(update: &HashUpdate) -> &'static [KeyEvent] {
    use {HashUpdate as U, KeyEvent as E};
    match update {
        U::Set(..) | U::SetAbsent(..) => &[E::HSet],
        U::Delete(_) => &[E::HDel],
        U::Add(..) => &[E::HIncrBy],
        U::AddDecimal(..) => &[E::HIncrByFloat],
        U::Get(_) | U::GetMany(_) | U::All | U::Fields | U::Values | U::Exists(_) => &[],
        U::Length | U::ValueLength(_) | U::Scan(_) | U::Pick(..) => &[],
    }
}

fn of_fields(update: &FieldsUpdate, now: Millis, lead: Lead) -> &'static [KeyEvent] {
    use {FieldsUpdate as U, KeyEvent as E};
    match update {
        U::Expire(at, ..) | U::Get(Some(NewExpiry::At(at)), _) if at.moment(now, lead) > now => {
            &[E::HExpire]
        }
        U::Expire(..) | U::Get(Some(NewExpiry::At(_)), _) | U::Take(_) => &[E::HDel],
        U::Persist(_) | U::Get(Some(NewExpiry::Never), _) => &[E::HPersist],
        U::Set(options, _) => match options.expiry {
            NewExpiry::At(at) if at.moment(now, lead) > now => &[E::HSet, E::HExpire],
            NewExpiry::At(_) => &[E::HSet, E::HDel],
            NewExpiry::Never | NewExpiry::Keep => &[E::HSet],
        },
        U::Ttl(..) | U::Get(None | Some(NewExpiry::Keep), _) => &[],
    }
}

const fn of_set(update: &SetUpdate) -> &'static [KeyEvent] {
    use {KeyEvent as E, SetUpdate as U};
    match update {
        U::Add(_) => &[E::SAdd],
        U::Remove(_) => &[E::SRem],
        U::Take(_) => &[E::SPop],
        U::Members | U::Contains(_) | U::ContainsMany(_) | U::Length => &[],
        U::Pick(_) | U::Scan(_) => &[],
    }
}

const fn of_sorted_set(update: &SortedSetUpdate) -> &'static [KeyEvent] {
    use {KeyEvent as E, SortedSetUpdate as U};
    match update {
        U::Add(..) => &[E::ZAdd],
        U::Increment(..) => &[E::ZIncr],
        U::Remove(_) => &[E::ZRem],
        U::RemoveRange(Selection::Ranks(..) | Selection::RanksFromEnd(..)) => &[E::ZRemRangeByRank],
        U::RemoveRange(Selection::Scores(..)) => &[E::ZRemRangeByScore],
        U::RemoveRange(Selection::Names(..)) => &[E::ZRemRangeByLex],
        U::Pop(false, _) => &[E::ZPopMin],
        U::Pop(true, _) => &[E::ZPopMax],
        U::Score(_) | U::Scores(_) | U::Length | U::Count(_) | U::Rank { .. } => &[],
        U::Range(..) | U::Pick(..) | U::Scan(_) => &[],
    }
}

/// The events of a command that has changed a list.
pub(super) const fn of_list(update: &ListUpdate) -> &'static [KeyEvent] {
    use {KeyEvent as E, ListUpdate as U};
    match update {
        U::Push(End::Left, ..) => &[E::LPush],
        U::Push(End::Right, ..) => &[E::RPush],
        U::Pop(End::Left, _) => &[E::LPop],
        U::Pop(End::Right, _) => &[E::RPop],
        U::Move(End::Left, End::Left) => &[E::LPush, E::LPop],
        U::Move(End::Left, End::Right) => &[E::RPush, E::LPop],
        U::Move(End::Right, End::Left) => &[E::LPush, E::RPop],
        U::Move(End::Right, End::Right) => &[E::RPush, E::RPop],
        U::Set(..) => &[E::LSet],
        U::Insert(..) => &[E::LInsert],
        U::Remove(..) => &[E::LRem],
        U::Trim(..) => &[E::LTrim],
        U::Length | U::Range(..) | U::Element(_) | U::Find(..) => &[],
    }
}
