//! A key that does not exist may still have a record, with the token of a string that is being computed.

use super::State;

use crate::Held;
use quorate_core::model::Kind;

impl State {
    /// The value or the placeholder, if it is an encoded [`CacheEntry`](quorate_core::model::CacheEntry).
    pub(crate) fn entry_record(&self) -> Option<&Held> {
        let cached = self
            .content
            .held
            .as_ref()
            .filter(|held| held.kind == Kind::Cached);
        cached.or(self.placeholder.as_deref())
    }

    /// Sets or removes the placeholder. For `WATCH`, that is no change.
    pub(crate) fn set_placeholder(&mut self, placeholder: Option<Held>) {
        self.is_changed |= placeholder.is_some() || self.placeholder.is_some();
        self.placeholder = placeholder.map(Box::new);
    }

    /// Deletes the value or the placeholder. Returns whether the key existed.
    pub(crate) fn delete(&mut self) -> bool {
        let existed = !self.is_missing();
        self.set_placeholder(None);
        // Also without a value: a stand-in may hold one.
        self.is_replaced = true;
        if existed {
            self.set(None);
        }
        existed
    }
}
