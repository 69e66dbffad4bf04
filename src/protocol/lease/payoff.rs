//! Which reads and writes of a node take a lease.
//!
//! 1. *The key must be likely to be read again.* After a second read it is, and after two writes in a row it is not. Otherwise
//!    its kind decides: at least one in four of such reads, or of such writes, must have been followed by a read.
//! 2. *Its leases must have paid.* After each one that has not, the key goes without for twice as many requests.
//! 3. *So must those of its kind.* Keys whose last lease has not paid, or that have changed between two reads, are *doubted*. They
//!    have an account of their own, so they cannot spoil it for the others.
//!
//! No rule depends on the time.

use quorate_core::model::Stamp;
use quorate_core::wire::LeaseWanted;

/// What a request without a cached value does with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyUse {
    /// A plain read, which fetches the value by itself.
    Read,
    /// A read by a script or a transaction.
    MultiKeyRead,
    /// A plain write, which knows the value.
    Write,
    /// An update that has ended.
    Update,
}

impl KeyUse {
    /// What the homes are asked for.
    pub(super) const fn wanted_lease(self) -> LeaseWanted {
        match self {
            Self::Read => LeaseWanted::Read(0),
            Self::MultiKeyRead | Self::Update => LeaseWanted::Read(FETCHED_BYTES_MAX),
            Self::Write => LeaseWanted::Written,
        }
    }

    const fn is_write(self) -> bool {
        matches!(self, Self::Write | Self::Update)
    }
}

/// What a lease has earned, and whose account that goes to.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Earnings {
    /// `None`: no rule has asked for the lease.
    kind: Option<u8>,
    /// The key is doubted.
    pub(super) is_doubted: bool,
    pub(super) hits: u16,
    /// The hits that it needs beyond the usual ones, because its value was fetched only for them.
    pub(super) debt: u16,
}

/// What a node remembers of its keys and their leases.
#[derive(Debug, Default)]
pub(super) struct Payoff {
    /// Both are empty until the first request.
    kinds: Vec<KindAccount>,
    /// Each place holds the two keys that were used last, the later one first.
    recent: Vec<[RecentKey; 2]>,
}

#[derive(Debug, Clone, Copy)]
struct KindAccount {
    /// After reads and after writes: positive if reads follow often enough.
    reuse: [i16; 2],
    /// What the leases of the other keys have saved, and what those of doubted keys have.
    balance: [i16; 2],
}

/// A key that was used lately. Others can take its place at any time.
#[derive(Debug, Clone, Copy, Default)]
struct RecentKey {
    /// Some bits of its hash; 0: the place is empty.
    tag: u16,
    /// After reads and after writes: no read has followed yet.
    is_unread: [bool; 2],
    was_read: bool,
    /// How many leases in a row have not paid.
    losses: u8,
    /// How many more requests take no lease.
    pause: u8,
    /// Some bits of the state that its last read has found; 0: none is known.
    state: u8,
}

impl Payoff {
    /// Notes a request. Returns the earnings to begin with, if it is to take a lease.
    pub(super) fn wanted_lease(
        &mut self,
        key: &[u8],
        key_hash: u64,
        usage: KeyUse,
    ) -> Option<Earnings> {
        let kind = kind_of(key);
        self.remember(key_hash);
        let recent = &mut self.recent[place_of(key_hash)][0];
        let account = &mut self.kinds[usize::from(kind)];
        let was_read = recent.was_read;
        if usage.is_write() {
            recent.state = 0;
        } else {
            account.on_read(recent);
        }
        let is_expected = if !usage.is_write() && was_read {
            true
        } else if std::mem::replace(&mut recent.is_unread[usize::from(usage.is_write())], true) {
            false
        } else {
            let reuse = &mut account.reuse[usize::from(usage.is_write())];
            *reuse = (*reuse - 1).max(REUSE_MIN);
            // Most updates are of queues and counters, so a read must have followed one first.
            *reuse >= i16::from(usage == KeyUse::Update) * REUSE_AT_FIRST[1]
        };
        if !is_expected {
            return None;
        }
        let is_doubted = recent.losses > 0;
        if recent.pause > 0 || account.balance[usize::from(is_doubted)] <= 0 {
            recent.pause = recent.pause.saturating_sub(1);
            account.add(false, RETRY);
            account.add(true, RETRY);
            return None;
        }
        Some(Earnings {
            kind: Some(kind),
            is_doubted,
            ..Earnings::default()
        })
    }

    /// The homes have answered a read with this state.
    pub(super) fn on_found(&mut self, key_hash: u64, found: Option<Stamp>) {
        let mut both = self
            .recent
            .get_mut(place_of(key_hash))
            .into_iter()
            .flatten();
        let Some(recent) = both.find(|recent| recent.tag == tag_of(key_hash)) else {
            return;
        };
        let time = found.map_or_default(|stamp| stamp.newest().hlc.0);
        let state = time.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()[0].max(1);
        if ![0, state].contains(&std::mem::replace(&mut recent.state, state)) {
            recent.losses = recent.losses.max(1);
        }
    }

    /// A cached value has answered a read.
    pub(super) fn on_hit(&mut self, key: &[u8], key_hash: u64, earnings: &mut Earnings) {
        earnings.hits = earnings.hits.saturating_add(1);
        if let Some(kind) = earnings.kind.filter(|_| earnings.hits <= HITS_COUNTED) {
            self.kinds[usize::from(kind)].add(earnings.is_doubted, HIT);
        }
        let has_paid = earnings.hits == HITS_TO_PAY.saturating_add(earnings.debt);
        if earnings.hits == 1 || has_paid {
            self.remember(key_hash);
            let recent = &mut self.recent[place_of(key_hash)][0];
            self.kinds[usize::from(kind_of(key))].on_read(recent);
            if has_paid {
                recent.losses = 0;
                recent.state = 0;
            }
        }
    }

    /// A home has refused or recalled a lease.
    pub(super) fn on_loss(&mut self, key_hash: u64, earnings: Earnings) {
        if let Some(kind) = earnings.kind {
            self.kinds[usize::from(kind)].add(earnings.is_doubted, -LOSS);
        }
        if earnings.hits < HITS_TO_PAY.saturating_add(earnings.debt) {
            self.remember(key_hash);
            let recent = &mut self.recent[place_of(key_hash)][0];
            recent.pause = (1 << recent.losses) - 1;
            recent.losses = LOSSES_MAX.min(recent.losses + 1);
        }
    }

    /// Makes a key the first of its place.
    fn remember(&mut self, key_hash: u64) {
        if self.recent.is_empty() {
            self.recent = vec![[RecentKey::default(); 2]; PLACES];
            self.kinds = vec![KindAccount::NEW; usize::from(u8::MAX) + 1];
        }
        let tag = tag_of(key_hash);
        let both = &mut self.recent[place_of(key_hash)];
        if both[0].tag != tag {
            both.swap(0, 1);
        }
        let recent = &mut both[0];
        if recent.tag != tag {
            *recent = RecentKey {
                tag,
                ..RecentKey::default()
            };
        }
    }
}

impl KindAccount {
    const NEW: Self = Self {
        reuse: REUSE_AT_FIRST,
        balance: [BALANCE_MAX; 2],
    };

    fn on_read(&mut self, recent: &mut RecentKey) {
        recent.was_read = true;
        let were_unread = std::mem::take(&mut recent.is_unread);
        for (reuse, was_unread) in self.reuse.iter_mut().zip(were_unread) {
            *reuse = (*reuse + REUSED_ONE_IN * i16::from(was_unread)).min(REUSE_MAX);
        }
    }

    fn add(&mut self, is_doubted: bool, saved: i16) {
        let balance = &mut self.balance[usize::from(is_doubted)];
        *balance = (*balance + saved).clamp(BALANCE_MIN, BALANCE_MAX);
    }
}

/// The kind of a key is a hash of its first words. The last part, and any that looks like an ID, is no word: `user:17:name` and
/// `user:ann` are both of the kind `user`.
fn kind_of(key: &[u8]) -> u8 {
    let mut parts = key[..key.len().min(PREFIX_BYTES)].split(|byte| !byte.is_ascii_alphanumeric());
    parts.next_back();
    let is_word = |part: &&[u8]| match part {
        [first, rest @ ..] if first.is_ascii_alphabetic() => {
            rest.iter().all(u8::is_ascii_lowercase) || part.iter().all(u8::is_ascii_uppercase)
        }
        _ => false,
    };
    let letters = parts.filter(is_word).take(WORDS_MAX).flatten();
    let hash = letters.fold(0_u32, |hash, letter| {
        (hash ^ u32::from(*letter)).wrapping_mul(0x9e37_79b1)
    });
    hash.to_be_bytes()[0]
}

fn tag_of(key_hash: u64) -> u16 {
    let [.., high, low, _, _] = key_hash.to_be_bytes();
    u16::from_be_bytes([high, low]).max(1)
}

const fn place_of(key_hash: u64) -> usize {
    (key_hash % PLACES as u64) as usize
}

/// The table takes 512 KiB.
const PLACES: usize = 1 << 15;
/// From this length on, a command costs what it touches, and so must the lease that follows it.
const FETCHED_BYTES_MAX: u32 = 8 * 1024;
const PREFIX_BYTES: usize = 64;
const WORDS_MAX: usize = 4;

/// An early lease costs one call that nobody waits for. A second read without it costs two, and a round trip.
const REUSED_ONE_IN: i16 = 4;
/// Enough for the reads of an application's first request.
const REUSE_AT_FIRST: [i16; 2] = [128, 8];
const REUSE_MIN: i16 = -32;
const REUSE_MAX: i16 = 1_024;

/// A hit saves a call to one home.
const HIT: i16 = 64;
/// A lost lease has cost a call to a second home and the recalls of two, and it has delayed a writer.
const LOSS: i16 = 5 * HIT / 2;
/// What a request without a lease adds, so that one or two in a hundred try again.
const RETRY: i16 = 1;
const HITS_TO_PAY: u16 = 3;
/// Otherwise one key that never changes would pay for any number of losses.
const HITS_COUNTED: u16 = 8;
const BALANCE_MIN: i16 = -32 * HIT;
const BALANCE_MAX: i16 = 256 * HIT;
/// A key that keeps changing takes a lease at one request in 128.
const LOSSES_MAX: u8 = 7;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    use quorate_core::model::{HlcTime, Version};

    use super::*;

    /// A node whose leases are always granted.
    #[derive(Default)]
    struct Reader {
        payoff: Payoff,
        leased: BTreeMap<u64, Earnings>,
        writes: BTreeMap<u64, u64>,
        grants: u64,
        drawn: u64,
    }

    fn hash(of: impl std::hash::Hash) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(of)
    }

    impl Reader {
        /// Returns whether it was a hit.
        fn read(&mut self, key: &str) -> bool {
            if let Some(earnings) = self.leased.get_mut(&hash(key)) {
                self.payoff.on_hit(key.as_bytes(), hash(key), earnings);
                return true;
            }
            self.ask(key, KeyUse::Read);
            let version = Version {
                hlc: HlcTime(self.writes.get(&hash(key)).copied().unwrap_or(0)),
                ..Version::default()
            };
            self.payoff.on_found(hash(key), Some(Stamp::fresh(version)));
            false
        }

        fn ask(&mut self, key: &str, usage: KeyUse) {
            self.leased.remove(&hash(key));
            if let Some(earnings) = self.payoff.wanted_lease(key.as_bytes(), hash(key), usage) {
                self.grants += 1;
                self.leased.insert(hash(key), earnings);
            }
        }

        fn written_elsewhere(&mut self, key: &str) {
            *self.writes.entry(hash(key)).or_default() += 1;
            if let Some(earnings) = self.leased.remove(&hash(key)) {
                self.payoff.on_loss(hash(key), earnings);
            }
        }

        fn any(&mut self, keys: u64) -> String {
            self.drawn += 1;
            format!("key:{}", hash(self.drawn) % keys)
        }
    }

    #[test]
    fn ids_and_last_parts_make_no_kind() {
        let kind = |key: &str| kind_of(key.as_bytes());
        for key in ["user:ann", "user:17:name", "user_9f3a:aBcD-x", "user::"] {
            assert_eq!(kind(key), kind("user:1"), "{key}");
        }
        for key in ["user", "User:1", "USER:1", "user:posts:1", "users:1", ""] {
            assert_ne!(kind(key), kind("user:1"), "{key}");
        }
    }

    #[test]
    fn a_first_use_takes_a_lease_only_where_reads_follow() {
        for usage in [KeyUse::Read, KeyUse::Write] {
            let mut reader = Reader::default();
            for number in 0..10_000 {
                reader.ask(&format!("once:{number}"), usage);
                reader.ask(&format!("again:{number}"), usage);
                assert!(reader.read(&format!("again:{number}")), "{number}");
            }
            assert!(reader.grants < 10_200, "{}", reader.grants);
            // The reads of such keys show that things have changed.
            let hits = Vec::from_iter((10_000..10_050).map(|number| {
                reader.ask(&format!("once:{number}"), usage);
                reader.read(&format!("once:{number}"))
            }));
            assert!(!hits[0] && hits[49], "{hits:?}");
        }
    }

    #[test]
    fn a_second_read_takes_a_lease_among_keys_that_are_read_once() {
        let mut reader = Reader::default();
        let hits = [0, 1, 2].map(|round| {
            (0..1_000).for_each(|number| _ = reader.read(&format!("key:{round}:{number}")));
            reader.read("key:twice")
        });
        assert_eq!(hits, [false, false, true]);
    }

    #[test]
    fn a_node_that_has_filled_the_cache_leases_no_more_than_another() {
        let mut reader = Reader::default();
        for usage in [KeyUse::Write, KeyUse::Read] {
            (0..10_000).for_each(|number| reader.ask(&format!("key:{number}"), usage));
        }
        assert!(reader.grants < 200, "{}", reader.grants);
    }

    #[test]
    fn busy_keys_take_few_leases_and_leave_the_others_theirs() {
        for busy in [1, 50, 1_000] {
            let mut reader = Reader::default();
            let run = |reader: &mut Reader, reads: u64| {
                for _ in 0..reads {
                    let key = reader.any(busy);
                    reader.read(&key);
                    reader.written_elsewhere(&key);
                }
            };
            run(&mut reader, 10_000);
            reader.grants = 0;
            run(&mut reader, 10_000);
            assert!(reader.grants < 300, "{busy}: {}", reader.grants);
            for number in 0..100 {
                let key = format!("key:calm{number}");
                run(&mut reader, 10);
                assert!([0; 3].map(|_| reader.read(&key))[2], "{busy}: {key}");
            }
        }
    }

    #[test]
    fn leases_end_under_many_writes_and_return_afterwards() {
        let mut reader = Reader::default();
        let mut run = |has_writes: bool| {
            let before = reader.grants;
            let hits = (0..200_000).filter(|_| {
                let [read, written] = [0; 2].map(|_| reader.any(20_000));
                if has_writes {
                    reader.written_elsewhere(&written);
                }
                reader.read(&read)
            });
            (hits.count(), reader.grants - before)
        };
        run(true);
        let (_, grants) = run(true);
        assert!(grants < 8_000, "{grants}");
        let (hits, _) = run(false);
        assert!(hits > 160_000, "{hits}");
    }
}
