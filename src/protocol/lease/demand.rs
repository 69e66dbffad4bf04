//! Which keys are worth a lease. A lease saves messages on each hit, and costs about twice as many when it is recalled.

use crate::model::Stamp;

/// What a lease would have gained lately, for the keys that were read last. Its size is fixed.
#[derive(Debug, Default)]
pub struct Demand {
    /// Empty until the first read.
    sets: Vec<[Entry; WAYS]>,
    /// The same for all keys together. It decides how new keys begin.
    balance: i16,
    /// The hits of this node lately, less the cost of its recalls.
    payoff: i16,
}

#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    /// A part of the key's hash. Never 0.
    tag: u16,
    /// A hash of the stamp that was read last. 0: there was no record.
    state: u16,
    gain: i8,
}

impl Demand {
    /// Whether a read that begins now should ask for a lease. For a new key, that is the third read of one state, or the
    /// second while leases pay well.
    pub fn is_wanted(&mut self, key_hash: u64) -> bool {
        let payoff = self.payoff;
        self.entry(key_hash).is_some_and(|entry| {
            if payoff < -BALANCE_MAX / 2 {
                // Among many keys that are written as often as they are read, some have a lucky run at any time.
                entry.gain == GAIN_MAX
            } else if payoff > BALANCE_MAX / 2 && entry.state != 0 {
                entry.gain >= -RECALL_COST
            } else {
                entry.gain > 0
            }
        })
    }

    /// A copy is requested. Hits must keep paying for early requests.
    pub fn on_request(&mut self) {
        self.payoff -= i16::from(self.payoff > 0);
    }

    /// A copy has answered a read.
    pub fn on_hit(&mut self, key_hash: u64, stamp: Option<Stamp>) {
        self.payoff = (self.payoff + 1).min(BALANCE_MAX);
        self.on_read(key_hash, stamp);
    }

    /// A copy was recalled.
    pub fn on_recall(&mut self) {
        self.payoff = (self.payoff - i16::from(RECALL_COST)).max(-BALANCE_MAX);
    }

    /// A read has found this state, with or without a lease.
    pub fn on_read(&mut self, key_hash: u64, stamp: Option<Stamp>) {
        let state = stamp.map_or(0, |stamp| short_hash(stamp.newest().hlc.0));
        let Some(entry) = self.entry(key_hash) else {
            return self.insert(key_hash, state);
        };
        let gain = match std::mem::replace(&mut entry.state, state) {
            before if before == state => 1,
            // An application has filled a miss, which does not make more writes likely.
            0 if entry.gain <= 0 => 0,
            _ => -RECALL_COST,
        };
        entry.add(gain);
        self.balance = (self.balance + i16::from(gain)).clamp(-BALANCE_MAX, BALANCE_MAX);
    }

    /// The homes have not granted a key.
    pub fn on_refused(&mut self, key_hash: u64) {
        if let Some(entry) = self.entry(key_hash) {
            entry.add(-REFUSAL_COST);
        }
    }

    fn entry(&mut self, key_hash: u64) -> Option<&mut Entry> {
        let (set, tag) = (self.sets.get_mut(set_of(key_hash))?, short_hash(key_hash));
        set.iter_mut().find(|entry| entry.tag == tag)
    }

    fn insert(&mut self, key_hash: u64, state: u16) {
        self.sets.resize(SETS, Default::default());
        let gain = if self.balance < -BALANCE_MAX / 2 {
            GAIN_MIN
        } else {
            0
        };
        let set = &mut self.sets[set_of(key_hash)];
        set.rotate_right(1);
        set[0] = Entry {
            tag: short_hash(key_hash),
            state,
            gain,
        };
    }
}

impl Entry {
    fn add(&mut self, gain: i8) {
        self.gain = (self.gain + gain).clamp(GAIN_MIN, GAIN_MAX);
    }
}

fn set_of(key_hash: u64) -> usize {
    let [low, high, ..] = key_hash.to_le_bytes();
    usize::from(u16::from_le_bytes([low, high])) % SETS
}

fn short_hash(number: u64) -> u16 {
    let [.., low, high] = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes();
    u16::from_le_bytes([low, high]).max(1)
}

/// 65,536 keys in 384 KiB.
const SETS: usize = 16_384;
const WAYS: usize = 4;

const RECALL_COST: i8 = 2;
const REFUSAL_COST: i8 = 4;

/// A key that is no longer written gets a lease after ten reads.
const GAIN_MIN: i8 = -8;
const GAIN_MAX: i8 = 16;
const BALANCE_MAX: i16 = 256;
