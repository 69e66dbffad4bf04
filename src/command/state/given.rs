//! Long values that `RENAME`, `COPY` and `MOVE` give to another key.
//!
//! While the transaction runs, the new key shares the value, or refers to it if that stays on its homes. Before the commit, a
//! home of the new key puts it into a *stage*: a hidden key, which the decision record names in place of the value. The unlock takes
//! it from there. So no node but those homes needs the memory for it, and any node can finish the transaction.

use bytes::Bytes;

use super::content::Content;

use super::{Context, State};
use crate::effort::QUICK_BYTES;
use crate::{Held, Reply, Staged, Step, Write};
use quorate_core::model::{Damaged, Kind, Millis};

/// A value on its way to another key.
pub(crate) struct Given {
    content: Content,
    fresh_bytes: usize,
}

impl State {
    /// The value of this `key` for another one. `stays`: this key keeps it too. `None`: it has to be copied.
    pub(crate) fn give(&mut self, key: &[u8], stays: bool) -> Option<Given> {
        let is_made_here = self.is_replaced && !self.is_given;
        if self.held_bytes() <= QUICK_BYTES || is_made_here {
            return None;
        }
        let mut content = self.content.clone();
        if let Some(remote) = &mut self.content.remote {
            let mut given = if stays {
                remote.fork()?
            } else {
                (**remote).clone()
            };
            given
                .source
                .get_or_insert_with(|| Bytes::copy_from_slice(key));
            content.remote = Some(Box::new(given));
        }
        Some(Given {
            content,
            fresh_bytes: self.fresh_bytes,
        })
    }

    /// Replaces the value by that of another key.
    pub(crate) fn receive(&mut self, given: Given) {
        self.set(None);
        self.content = given.content;
        self.fresh_bytes = given.fresh_bytes;
        self.is_given = true;
    }

    /// Whether the value needs a stage.
    pub(crate) const fn is_given(&self) -> bool {
        self.is_given && !self.is_missing()
    }

    /// The step that puts the value into a stage. A value that is on this node is copied.
    #[must_use]
    pub fn to_stage(&self) -> Step {
        match self.original() {
            Some(original) => Step::StageFrom(Box::new(original)),
            None => Step::Stage(self.whole()),
        }
    }

    /// The value after a locked key is unlocked with this write. `stage`: the value of the stage that the write names.
    ///
    /// # Errors
    /// If the write is a difference from another value.
    pub fn unlocked(
        mut self,
        write: &Write,
        stage: Option<Bytes>,
        now: Millis,
    ) -> Result<Option<Held>, Damaged> {
        if let Write::Staged(staged) = write {
            self.unlock(&staged.write(stage), now)?;
        } else {
            self.unlock(write, now)?;
        }
        Ok(self.whole())
    }

    /// Keeps a value as a string, until its transaction has ended. Replies with its type and expiry.
    pub(super) fn stage(&mut self, held: Option<&Held>) -> Reply {
        let Some(held) = held else {
            return Reply::Nil;
        };
        self.set(Some(Held {
            value: held.value.clone(),
            kind: Kind::String,
            expires_at: None,
        }));
        Reply::Seen(Some((Bytes::new(), held.kind, held.expires_at)), None)
    }
}

impl Step {
    /// The other key whose value the step needs, and the length of that. Its proposer must call [`Self::with_source`] first.
    #[must_use]
    pub fn source(&self) -> Option<(&Bytes, usize)> {
        if let Self::StageFrom(original) = self {
            Some((&original.key, original.bytes))
        } else if let Some(Write::Staged(staged)) = self.write() {
            Some((&staged.stage, staged.bytes))
        } else {
            None
        }
    }

    /// The step with the value of its [source](Self::source), which has this state.
    #[must_use]
    pub fn with_source(mut self, found: State, context: Context<'_>) -> Self {
        if let Self::StageFrom(original) = &self {
            return Self::Stage(original.calls.result_on(found, context));
        }
        if let Self::Unlock(_, write) | Self::UnlockAndShow(_, write) = &mut self
            && let Write::Staged(staged) = write
        {
            *write = staged.write(found.whole().map(|stage| stage.value));
        }
        self
    }
}

impl Staged {
    /// The write with the value of the stage.
    fn write(&self, value: Option<Bytes>) -> Write {
        let held = value.map(|value| Held {
            value,
            kind: self.kind,
            expires_at: self.expires_at,
        });
        // A stage is deleted only after its unlock. So if the key is still locked, the stage was lost with its partition.
        held.map_or(Write::Delete, Write::Set)
    }
}
