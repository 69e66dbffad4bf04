//! The keys that are copied again, and which commands of the stream their copies contain already.
//!
//! A copy is read from the source, which is ahead of the stream. Its offsets before and after the read tell which commands
//! are in it. Those are skipped. One in between may be in it or not, so the key is copied once more.

use std::collections::BTreeMap;

use crate::cli::transfer::scope::Key;

/// The keys for which commands are not simply applied.
#[derive(Debug, Default)]
pub(super) struct Repairs {
    keys: BTreeMap<Key, RepairState>,
    wanted: usize,
    bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RepairState {
    /// The key has yet to be copied.
    Wanted,
    /// The key was read from the source between these two offsets of the stream.
    Copied {
        before: u64,
        after: u64,
        is_large: bool,
    },
    /// The key is large, and has changed while it was read. To try again at once would keep the source busy.
    Deferred,
    /// The cluster cannot hold the key.
    Refused,
    /// The key takes commands, but its expiry has yet to be copied.
    ExpiryWanted,
    /// The key's expiry was read from the source before this offset.
    ExpiryCopied { after: u64 },
}

impl RepairState {
    const fn is_wanted(self) -> bool {
        matches!(self, Self::Wanted | Self::ExpiryWanted)
    }

    /// The offset before which something was read from the source.
    pub(super) const fn read_before(self) -> Option<u64> {
        match self {
            Self::Copied { after, .. } | Self::ExpiryCopied { after } => Some(after),
            Self::Wanted | Self::Deferred | Self::Refused | Self::ExpiryWanted => None,
        }
    }
}

impl Repairs {
    /// Whether the command that ends at this offset is to be applied. If not, its keys are copied where that is needed.
    /// `replaces`: its effect does not depend on what they hold.
    pub(super) fn admits(&mut self, keys: &[Key], end: u64, replaces: bool) -> bool {
        let is_ahead = |key| match self.keys.get(key) {
            Some(RepairState::Copied { after, .. }) => end <= *after,
            Some(RepairState::Wanted | RepairState::Deferred | RepairState::Refused) => true,
            Some(RepairState::ExpiryWanted | RepairState::ExpiryCopied { .. }) | None => false,
        };
        if !keys.iter().any(is_ahead) {
            return true;
        }
        keys.iter()
            .for_each(|key| self.on_missed(key, end, replaces));
        false
    }

    /// The command that ends at this offset has changed a key, and was not applied correctly.
    pub(super) fn on_missed(&mut self, key: &Key, end: u64, replaces: bool) {
        match self.keys.get(key) {
            Some(RepairState::Copied { before, .. }) if end <= *before => {}
            // To read it again after each write could take long.
            Some(RepairState::Deferred | RepairState::Refused) if !replaces => {}
            Some(RepairState::Copied {
                is_large: true,
                after,
                ..
            }) if !replaces && end <= *after => self.set(key.clone(), RepairState::Deferred),
            Some(_) | None => self.set(key.clone(), RepairState::Wanted),
        }
    }

    pub(super) fn set(&mut self, key: Key, state: RepairState) {
        let bytes = cost(&key);
        let former = self.keys.insert(key, state);
        self.bytes += if former.is_none() { bytes } else { 0 };
        self.wanted = self.wanted + usize::from(state.is_wanted())
            - usize::from(former.is_some_and(RepairState::is_wanted));
    }

    /// All keys for which this holds are to be copied.
    pub(super) fn want_again(&mut self, is_meant: impl Fn(RepairState) -> bool) {
        for state in self.keys.values_mut().filter(|state| is_meant(**state)) {
            self.wanted += usize::from(!state.is_wanted());
            *state = RepairState::Wanted;
        }
    }

    /// Forgets the copies that the stream has passed.
    pub(super) fn retire(&mut self, applied: u64) {
        self.keys.retain(|key, state| {
            let is_passed = state.read_before().is_some_and(|after| after <= applied);
            self.bytes -= if is_passed { cost(key) } else { 0 };
            !is_passed
        });
    }

    pub(super) fn is_refused(&self, key: &Key) -> bool {
        self.keys.get(key) == Some(&RepairState::Refused)
    }

    /// How many keys or expiries have to be copied.
    pub(super) const fn wanted(&self) -> usize {
        self.wanted
    }

    /// The keys in this state, in the order of their databases.
    pub(super) fn keys_in(&self, state: RepairState) -> Vec<Key> {
        self.keys
            .iter()
            .filter(|(_, own)| **own == state)
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// About how much memory the tracked keys use, in bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }
}

const fn cost(key: &Key) -> usize {
    key.name.len() + 128
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_applied_only_if_no_copy_can_contain_it() {
        let keys = [Key::new(0, b"a"), Key::new(0, b"b")];
        let copied = || {
            let mut repairs = Repairs::default();
            repairs.set(
                keys[0].clone(),
                RepairState::Copied {
                    before: 10,
                    after: 20,
                    is_large: false,
                },
            );
            repairs
        };
        for (end, is_applied, wanted) in [
            (10, false, 0),
            (11, false, 1),
            (20, false, 1),
            (21, true, 0),
        ] {
            let mut repairs = copied();
            assert_eq!(
                (repairs.admits(&keys[..1], end, false), repairs.wanted()),
                (is_applied, wanted),
                "{end}"
            );
        }
        let mut repairs = copied();
        assert!(!repairs.admits(&keys, 5, false));
        assert_eq!(repairs.keys_in(RepairState::Wanted), keys[1..]);
        repairs.retire(20);
        assert_eq!(repairs.bytes(), cost(&keys[1]));
    }

    #[test]
    fn a_large_key_that_changes_while_it_is_read_has_to_wait() {
        let keys = [Key::new(0, b"a")];
        let mut repairs = Repairs::default();
        let copied = RepairState::Copied {
            before: 10,
            after: 20,
            is_large: true,
        };
        repairs.set(keys[0].clone(), copied);
        assert!(!repairs.admits(&keys, 15, false) && !repairs.admits(&keys, 30, false));
        repairs.retire(30);
        assert_eq!(repairs.wanted(), 0);
        assert_eq!(repairs.keys_in(RepairState::Deferred), keys);
    }

    #[test]
    fn a_refused_key_takes_no_write_until_it_is_replaced() {
        let keys = [Key::new(0, b"a")];
        let mut repairs = Repairs::default();
        repairs.set(keys[0].clone(), RepairState::Refused);
        assert!(!repairs.admits(&keys, 1, false) && repairs.wanted() == 0);
        assert!(!repairs.admits(&keys, 2, true) && repairs.wanted() == 1);
    }
}
