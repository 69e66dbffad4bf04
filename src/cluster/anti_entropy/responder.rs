//! The responding side of a comparison: it encodes the records of this node as coded symbols.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use serde_bytes::Bytes as ByteSlice;

use quorate_core::digest::{Encoder, Item, SYMBOL_BYTES, SessionKey};
use quorate_core::model::{Digest, Epoch, PartitionId, lock};
use quorate_core::wire::call::{self, Call};
use quorate_core::wire::{Answer, Refusal, SessionWords, WireRecord, encode};
use quorate_protocol::STATE_BYTES;
use quorate_store::{States, Store};

/// The comparisons that peers have begun with this node.
#[derive(Debug)]
pub struct Responder {
    store: Arc<Store>,
    /// The open repair sessions in order of age, the newest at the end.
    sessions: Mutex<VecDeque<Session>>,
    /// The group of the last requested partition: its neighbours are usually requested next.
    neighbours: Mutex<Neighbours>,
}

#[derive(Debug, Default)]
struct Neighbours {
    epoch: Epoch,
    /// Each with the digest of the partition at the time of reading.
    states: BTreeMap<PartitionId, (Digest, States)>,
}

#[derive(Debug)]
struct Session {
    key: SessionWords,
    states: u64,
    made: u64,
    encoder: Encoder,
}

impl Responder {
    /// Responds with the contents of this store.
    #[must_use]
    pub fn new(store: Arc<Store>) -> Self {
        Self {
            store,
            sessions: Mutex::default(),
            neighbours: Mutex::default(),
        }
    }

    /// Begins a comparison.
    pub fn compare(&self, call: call::Compare, out: &mut Vec<u8>) {
        let call::Compare {
            partition,
            session: key,
            epoch,
            count,
        } = call;
        let states = self.read(partition, epoch);
        let items = states.iter().map(|&(key, state)| Item { key, state });
        let mut session = Session {
            key,
            states: states.len() as u64,
            made: 0,
            encoder: Encoder::new(SessionKey(key.0, key.1), items),
        };
        session.send_symbols(count, out);
        let mut sessions = self.sessions();
        sessions.push_back(session);
        // The peer does not report the end of a comparison, so the oldest ones are dropped to make room.
        let mut states: u64 = sessions.iter().map(|session| session.states).sum();
        while sessions.len() > SESSIONS_MAX || (states > STATES_MAX && sessions.len() > 1) {
            states -= sessions.pop_front().map_or_default(|oldest| oldest.states);
        }
    }

    /// Sends more symbols of a comparison.
    pub fn symbols(&self, call: call::Symbols, out: &mut Vec<u8>) {
        let call::Symbols {
            session: key,
            from,
            count,
        } = call;
        let mut sessions = self.sessions();
        let found = sessions.iter_mut().find(|session| session.key == key);
        match found.filter(|session| session.made == from) {
            Some(session) => session.send_symbols(count, out),
            None => encode(&call.answer(Err(Refusal::NoSession)), out),
        }
    }

    /// A page of states in their order, beginning after `after`.
    pub fn states(&self, call: call::States, out: &mut Vec<u8>) {
        let mut states = self.read(call.partition, call.epoch);
        states.sort_unstable();
        let from = call
            .after
            .map_or_default(|after| states.partition_point(|state| *state <= after));
        let page = &states[from..states.len().min(from + STATES_A_PAGE)];
        let mut bytes = Vec::with_capacity(page.len() * STATE_BYTES);
        for (key, state) in page {
            bytes.extend_from_slice(&key.to_le_bytes());
            bytes.extend_from_slice(&state.to_le_bytes());
        }
        let has_more = from + page.len() < states.len();
        let states = ByteSlice::new(&bytes);
        encode(&call.answer(Ok(call::StatePage { states, has_more })), out);
    }

    /// The records whose key has this hash and that are newer than `than`.
    pub fn fetch(&self, call: call::Fetch, has_stubs: bool, out: &mut Vec<u8>) {
        let call::Fetch {
            partition,
            hash,
            than,
        } = call;
        let mut count = 0;
        let mut page = Vec::new();
        self.store.find(partition, hash, has_stubs, |key, record| {
            // The stamps of mergeable values do not show which one contains the other.
            if record.kind.is_mergeable() || than.is_none_or(|than| record.stamp() > than) {
                encode(&(ByteSlice::new(key), WireRecord::from(record)), &mut page);
                count += 1;
            }
        });
        let records = ByteSlice::new(&page);
        encode(
            &call.answer(Ok(call::Fetched {
                count,
                records,
                next: None,
            })),
            out,
        );
    }

    /// The states of a partition. The whole group is read at once, and again only when the requested partition
    /// has changed.
    fn read(&self, partition: PartitionId, epoch: Epoch) -> States {
        // std Mutex: never held across an await.
        let mut neighbours = lock(&self.neighbours);
        let present = self.store.present(partition);
        let known = neighbours.states.get(&partition);
        if neighbours.epoch != epoch || known.is_none_or(|(as_of, _)| *as_of != present) {
            let group = Store::group(partition);
            // Read the digests before the states, so that a change in between is noticed and causes a new read.
            let as_of: Vec<_> = Store::partitions_of(group)
                .map(|partition| (partition, self.store.present(partition)))
                .collect();
            let mut states = self.store.group_states(group, epoch);
            let states = as_of.into_iter().map(|(partition, as_of)| {
                let states = states.remove(&partition).unwrap_or_default();
                (partition, (as_of, states))
            });
            *neighbours = Neighbours {
                epoch,
                states: states.collect(),
            };
        }
        let states = neighbours.states.get(&partition);
        states.map_or_else(States::new, |(_, states)| states.clone())
    }

    fn sessions(&self) -> std::sync::MutexGuard<'_, VecDeque<Session>> {
        // std Mutex: never held across an await.
        lock(&self.sessions)
    }
}

impl Session {
    fn send_symbols(&mut self, count: u32, out: &mut Vec<u8>) {
        let count = count.min(SYMBOLS_MAX);
        let mut bytes = Vec::with_capacity(count as usize * SYMBOL_BYTES);
        for symbol in self.encoder.by_ref().take(count as usize) {
            symbol.encode(&mut bytes);
        }
        self.made += u64::from(count);
        let reply = call::CodedSymbols {
            states: self.states,
            symbols: ByteSlice::new(&bytes),
        };
        encode(&Answer::of::<call::Symbols>(Ok(reply)), out);
    }
}

/// The most repair sessions that the responder keeps: enough for one batch from each of several peers.
const SESSIONS_MAX: usize = 128;
/// States in all sessions: a few hundred megabytes at most.
const STATES_MAX: u64 = 2_000_000;
const SYMBOLS_MAX: u32 = 16_384;
/// Pages of 64 kB.
const STATES_A_PAGE: usize = 4_096;
