//! What a request means for a mergeable value.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::coordinator::state_read::StateRead;
use crate::coordinator::{Action, Inner, Outcome};
use quorate_command::{
    Change, ExpiryArg, ExpiryUpdate, Held, PlainSet, Reply, SetUpdate, SiblingsUpdate,
    StringUpdate, Update,
};
use quorate_core::model::{
    Dots, Form, HlcTime, Kind, Lead, Mergeable, Millis, Packed, Stamp, Summary, Version,
};
use quorate_core::resp::integer;
use quorate_protocol::{Edit, EditLimits, MergeError, Observed, Planned};

/// A request that fits the type of its key.
pub(super) struct Intent {
    inner: Arc<Inner>,
    key: Bytes,
    goal: Goal,
    /// The expiry that the edit sets. It is computed when the homes have replied.
    expiry: Option<ExpiryArg>,
    /// The hashes of the members that it is about.
    members: Option<Vec<u8>>,
}

enum Goal {
    Value,
    Summary,
    Siblings,
    /// A command that is answered from the value.
    Question(Update),
    /// A change of the expiry that may have conditions.
    Expiry(ExpiryUpdate),
    /// A change, and its outcome for [`Planned::result`] and the state before.
    Edit(Edit, fn(i64, &Mergeable) -> Outcome),
}

impl Intent {
    pub(super) fn of(
        inner: Arc<Inner>,
        key: Bytes,
        kind: Kind,
        action: Action,
    ) -> Result<Self, MergeError> {
        let expiry = match &action {
            Action::Set(PlainSet { expiry, .. })
            | Action::Expire { expiry }
            | Action::Update(Change::Update(Update::Siblings(SiblingsUpdate::Put(.., expiry)))) => {
                *expiry
            }
            _ => None,
        };
        let goal = match action {
            Action::Get | Action::Dump | Action::Query(_) => Goal::Value,
            Action::Summary => Goal::Summary,
            Action::Set(PlainSet { value, .. }) if kind == Kind::Siblings => {
                Goal::Edit(Edit::Put(Dots::default(), value, None), |_, _| {
                    Outcome::Written
                })
            }
            Action::Set(PlainSet { value, .. }) if kind == Kind::Counter => {
                let count = integer(&value).ok_or(MergeError::NotAnInteger)?;
                Goal::Edit(Edit::Reset(count, None), |_, _| Outcome::Written)
            }
            Action::Delete => Goal::Edit(Edit::Clear, |keys, _| Outcome::Deleted(keys > 0)),
            Action::Expire { .. } => {
                Goal::Edit(Edit::Expire(None), |keys, before| Outcome::Expiry {
                    existed: keys > 0,
                    had_end: before.expires_at().is_some(),
                })
            }
            Action::Update(Change::Update(update)) => Goal::of(&inner, &key, kind, update)?,
            Action::Set(_) | Action::Update(_) | Action::Barrier(_) | Action::Merge(_) => {
                return Err(MergeError::Unsupported(kind));
            }
        };
        let members = match &goal {
            Goal::Edit(edit, _) => edit.members()?,
            Goal::Question(Update::Set(SetUpdate::Contains(member)))
                if kind == Kind::MergeableSet =>
            {
                Edit::Discard(Packed::new([&member[..]].into_iter())).members()?
            }
            Goal::Value | Goal::Summary | Goal::Siblings | Goal::Question(_) | Goal::Expiry(_) => {
                None
            }
        };
        Ok(Self {
            inner,
            key,
            goal,
            expiry,
            members,
        })
    }

    pub(super) const fn is_read(&self) -> bool {
        !matches!(self.goal, Goal::Edit(..) | Goal::Expiry(_))
    }

    /// True if the request has its effect whatever the homes hold.
    const fn only_adds(&self) -> bool {
        matches!(
            self.goal,
            Goal::Edit(
                Edit::Put(..) | Edit::Add(_) | Edit::Insert(_) | Edit::Remove(_),
                _
            )
        )
    }

    /// What the request needs of the state.
    pub(super) fn state_read(&self) -> StateRead {
        StateRead {
            members: self.members.clone(),
            is_read: self.is_read(),
            needs_home: !self.only_adds(),
            ..StateRead::default()
        }
    }

    /// Whether the request reads the whole state, which can then be written back.
    pub(super) const fn repairs(&self) -> bool {
        self.is_read() && self.members.is_none()
    }

    /// The outcome, and what has to be written before that is true.
    pub(super) fn evaluate(
        self,
        read: &Observed,
        limits: EditLimits,
        now: HlcTime,
    ) -> Result<(Outcome, Option<Planned>), MergeError> {
        let state = &read.state;
        let lead = self.inner.node.lead();
        let outcome = match self.goal {
            Goal::Edit(mut edit, outcome) => {
                if let Edit::Put(.., at) | Edit::Reset(_, at) | Edit::Expire(at) = &mut edit {
                    *at = self.expiry.map(|expiry| expiry.moment(now.millis(), lead));
                }
                let plan = edit.plan(read, limits, now)?;
                return Ok((outcome(plan.result, state), Some(plan)));
            }
            Goal::Expiry(update) => {
                let edit = expiry_edit(update, state, now.millis(), lead);
                let plan = edit.map(|edit| edit.plan(read, limits, now)).transpose()?;
                return Ok((Outcome::Updated(plan.is_some().into()), plan));
            }
            Goal::Value => {
                if state.kind() == Kind::Siblings && state.entries().len() > 1 {
                    self.inner
                        .stats
                        .siblings_hidden
                        .fetch_add(1, Ordering::Relaxed);
                }
                match plain(state) {
                    Some(held) if held.kind == Kind::Set => {
                        Outcome::Collection(held.kind, held.value)
                    }
                    held => Outcome::Value(held.map(|held| held.value)),
                }
            }
            Goal::Summary => Outcome::Summary(plain(state).map(|held| Summary {
                stamp: Stamp::fresh(Version {
                    hlc: state.written(),
                    ..Version::default()
                }),
                expires_at: held.expires_at,
                value_bytes: Some(held.value.len() as u64),
                kind: held.kind,
            })),
            Goal::Question(question) => {
                let room = self.inner.node.memory.reply_bytes();
                Outcome::Updated(question.answer(
                    plain(state).into(),
                    now.millis(),
                    lead,
                    now.0,
                    room,
                ))
            }
            Goal::Siblings => {
                let context = self.inner.node.merging.context_key(&self.key);
                let newest_first = state.entries().iter().rev();
                let values = newest_first.map(|(_, value)| Reply::Bulk(value.clone()));
                Outcome::Updated(Reply::Array(vec![
                    Reply::Bulk(context.sign(state.seen())),
                    Reply::Array(values.collect()),
                ]))
            }
        };
        Ok((outcome, None))
    }
}

impl Goal {
    fn of(inner: &Inner, key: &[u8], kind: Kind, update: Update) -> Result<Self, MergeError> {
        let counted = |edit| Self::Edit(edit, |result, _| Outcome::Updated(Reply::Integer(result)));
        let confirmed = |edit| Self::Edit(edit, |_, _| Outcome::Updated(Reply::Ok));
        let open = |context: &[u8]| {
            let context = inner.node.merging.context_key(key).open(context);
            context.ok_or(MergeError::Context)
        };
        Ok(match (kind, update) {
            (Kind::Siblings, Update::Siblings(SiblingsUpdate::Get)) => Self::Siblings,
            (Kind::Siblings, Update::Siblings(SiblingsUpdate::Put(context, value, _))) => {
                confirmed(Edit::Put(open(&context)?, value, None))
            }
            (Kind::Siblings, Update::Siblings(SiblingsUpdate::Remove(context))) => {
                confirmed(Edit::Remove(open(&context)?))
            }
            (Kind::Counter, Update::String(StringUpdate::Add(amount))) => {
                counted(Edit::Add(amount))
            }
            (Kind::MergeableSet, Update::Set(SetUpdate::Add(members))) => {
                counted(Edit::Insert(members))
            }
            (Kind::MergeableSet, Update::Set(SetUpdate::Remove(members))) => {
                counted(Edit::Discard(members))
            }
            (_, Update::Expiry(update)) => Self::Expiry(update),
            (_, question) if question.is_read() => Self::Question(question),
            // Any other change depends on an order of writes.
            (kind, _) => return Err(MergeError::Unsupported(kind)),
        })
    }
}

/// `None`: there is no value, or a condition is not met.
fn expiry_edit(update: ExpiryUpdate, state: &Mergeable, now: Millis, lead: Lead) -> Option<Edit> {
    let at = update.result(state.expires_at(), now, lead);
    Some(match at.filter(|_| !state.is_empty())? {
        Some(at) if at <= now => Edit::Clear,
        at => Edit::Expire(at),
    })
}

/// The value as a string or set of Redis. Of siblings it is the newest.
fn plain(state: &Mergeable) -> Option<Held> {
    let entries = state.entries();
    let (kind, value) = if state.is_empty() {
        return None;
    } else if state.kind() == Kind::Counter {
        (Kind::String, state.count().to_string().into())
    } else if state.kind() == Kind::MergeableSet {
        let mut members: Vec<&[u8]> = entries.iter().map(|(_, member)| &member[..]).collect();
        members.sort_unstable();
        members.dedup();
        let members = members.iter().map(|member| (*member, &[][..]));
        (Kind::Set, Form::Names.encode(members))
    } else {
        (Kind::String, entries.last()?.1.clone())
    };
    Some(Held {
        value,
        kind,
        expires_at: state.expires_at(),
    })
}
