//! Which commands on one key a full home refuses.
//!
//! Producers are the commands that Redis refuses when it is full, except for those with which workers take jobs.

use super::data::field_expiry::FieldsUpdate;
use super::data::hashes::HashUpdate;
use super::data::lists::ListUpdate;
use super::data::sets::SetUpdate;
use super::data::sorted_sets::SortedSetUpdate;
use super::data::streams::operation::StreamOperation;
use super::{
    Context, FillUpdate, OUT_OF_MEMORY, Reply, SiblingsUpdate, State, StringUpdate, Update,
};
use quorate_core::model::WriteRole;

impl Update {
    /// How the update uses memory. `None`: it only reads, or is a script, whose own commands decide.
    #[must_use]
    pub fn role(&self) -> Option<WriteRole> {
        use {FillUpdate as F, ListUpdate as L, SortedSetUpdate as Z, StringUpdate as S};
        let adds = match self {
            _ if self.is_read() => return None,
            Self::Script(_) => return None,
            Self::Reporting(update) => return update.role(),
            Self::Metadata(_) | Self::Key(_) | Self::Expiry(_) | Self::Sort(_) => false,
            Self::Bits(_) | Self::Hll(_) | Self::Geo(_) | Self::Payload(_) => true,
            Self::String(update) => !matches!(
                update,
                S::GetDelete | S::GetExpire(_) | S::GetExpireWrong(_)
            ),
            Self::Hash(update) => !matches!(update, HashUpdate::Delete(_)),
            Self::Fields(update) => matches!(update, FieldsUpdate::Set(..)),
            Self::Set(update) => matches!(update, SetUpdate::Add(_)),
            Self::SortedSet(update) => matches!(update, Z::Add(..) | Z::Increment(..)),
            Self::List(update) => matches!(update, L::Push(..) | L::Set(..) | L::Insert(..)),
            Self::Stream(update) => update.is_add(),
            Self::Siblings(update) => matches!(update, SiblingsUpdate::Put(..)),
            Self::Fill(update) => matches!(**update, F::Claim(_) | F::Store(_) | F::PinTag(..)),
        };
        Some(if adds {
            WriteRole::Producer
        } else {
            WriteRole::Consumer
        })
    }

    /// About how many bytes the update adds, whatever its key holds. A refusal for these needs no look at the value.
    #[must_use]
    pub fn certain_growth(&self) -> usize {
        if let Self::Reporting(update) = self {
            return update.certain_growth();
        }
        let appends = matches!(
            self,
            Self::List(ListUpdate::Push(..)) | Self::String(StringUpdate::Append(_))
        ) || matches!(self, Self::Stream(update) if matches!(*update.operation, StreamOperation::Add(_, _, None, _)));
        if appends { self.bytes() } else { 0 }
    }
}

impl State {
    /// Makes a change, unless that adds more than the homes admit for its `role`.
    pub fn within_headroom(
        &mut self,
        context: Context<'_>,
        role: impl FnOnce() -> Option<WriteRole>,
        change: impl FnOnce(&mut Self) -> Reply,
    ) -> Reply {
        let headroom = context.bounds.headroom;
        let Some(role) = headroom.is_limited().then(role).flatten() else {
            return change(self);
        };
        let before = self.clone();
        let reply = change(self);
        if headroom.admits(role, self.footprint().saturating_sub(before.footprint())) {
            return reply;
        }
        *self = before;
        Reply::error(OUT_OF_MEMORY)
    }
}
