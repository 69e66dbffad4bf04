//! The receipts of the transactions that one node has sent to one runner.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_command::Reply;
use quorate_core::model::Published;
use quorate_core::wire::{FrameReader, encode};

/// Identifies a forwarded transaction in its ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardNumber {
    /// The number of the transaction. Later ones are greater.
    pub own: u64,
    /// The sender needs no receipt with a lower number than this.
    pub open_from: u64,
}

/// The result of a forwarded transaction that is committed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The replies to its commands.
    pub replies: Vec<Reply>,
    /// The keyspace events, by their numbers.
    pub events: Vec<(u8, Bytes)>,
    /// What it publishes.
    pub messages: Vec<Published>,
}

/// The value of a ledger. Its first byte is 1 until it is frozen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    #[serde(skip)]
    is_frozen: bool,
    open_from: u64,
    /// How many messages all its transactions have published.
    published: u64,
    /// In the order of their commits.
    entries: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    forwarded: u64,
    first_message: u64,
    /// Encoded, because it is stored again and again, and hardly ever read.
    receipt: Bytes,
}

impl Ledger {
    /// `None`: it is no ledger.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        let (first, rest) = value.split_first()?;
        Some(Self {
            is_frozen: *first != 1,
            ..FrameReader::new(rest).read_own().ok()?
        })
    }

    /// The value of its key.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut value = vec![u8::from(!self.is_frozen)];
        encode(self, &mut value);
        value.into()
    }

    /// Drops the receipts that the sender of this transaction no longer needs.
    pub fn acknowledge(&mut self, forwarded: ForwardNumber) {
        self.open_from = self.open_from.max(forwarded.open_from);
        self.entries
            .retain(|entry| entry.forwarded >= self.open_from);
    }

    /// Whether a forwarded transaction may run.
    #[must_use]
    pub fn admits(&self, forwarded: ForwardNumber) -> bool {
        !self.is_frozen
            && forwarded.own >= self.open_from
            && self
                .entries
                .iter()
                .all(|entry| entry.forwarded != forwarded.own)
    }

    /// Adds a receipt, and returns the number of its first message. `None`: there is no room, so the transaction must not be committed.
    pub fn add(&mut self, forwarded: ForwardNumber, receipt: &Receipt) -> Option<u64> {
        assert!(self.admits(forwarded), "a transaction runs once");
        let used: usize = self.entries.iter().map(|entry| entry.receipt.len()).sum();
        let room = BYTES_MAX.saturating_sub(used);
        let replies = receipt.replies.iter().map(Reply::bytes);
        let messages = receipt.messages.iter().map(Published::bytes);
        // A long receipt is not even encoded.
        (replies.chain(messages).sum::<usize>() <= room).then_some(())?;
        let mut encoded = Vec::new();
        encode(receipt, &mut encoded);
        (encoded.len() <= room).then_some(())?;
        let first_message = self.published;
        self.published += receipt.messages.len() as u64;
        self.entries.push(Entry {
            forwarded: forwarded.own,
            first_message,
            receipt: encoded.into(),
        });
        Some(first_message)
    }

    /// The receipts in the order of their commits, each with the number of its transaction and that of its first message. `None`: one
    /// is damaged.
    #[must_use]
    pub fn receipts(&self) -> Option<Vec<(u64, u64, Receipt)>> {
        let decoded = self.entries.iter().map(|entry| {
            let receipt = FrameReader::new(&entry.receipt).read_own().ok()?;
            Some((entry.forwarded, entry.first_message, receipt))
        });
        decoded.collect()
    }
}

/// The sender's side of a ledger: the transactions whose fate it does not know yet.
#[derive(Debug, Default)]
pub struct OpenForwards {
    next: u64,
    open: BTreeSet<u64>,
}

impl OpenForwards {
    /// Numbers a forwarded transaction that is about to be sent.
    pub fn begin(&mut self) -> ForwardNumber {
        let own = self.next;
        self.next += 1;
        self.open.insert(own);
        let open_from = *self.open.first().expect("this one is open");
        ForwardNumber { own, open_from }
    }

    /// The runner has said what has become of a forwarded transaction.
    pub fn end(&mut self, forwarded: ForwardNumber) {
        self.open.remove(&forwarded.own);
    }

    /// Whether the runner has not said that yet.
    #[must_use]
    pub fn is_open(&self, forwarded: u64) -> bool {
        self.open.contains(&forwarded)
    }
}

/// The receipts of one ledger. Every commit carries them.
const BYTES_MAX: usize = 256 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn receipt(bytes: usize) -> Receipt {
        Receipt {
            replies: vec![Reply::Bulk(vec![0; bytes].into())],
            ..Receipt::default()
        }
    }

    #[test]
    fn a_receipt_stays_until_all_earlier_transactions_are_answered() {
        let mut sender = OpenForwards::default();
        let mut ledger = Ledger::default();
        let [first, second] = [sender.begin(), sender.begin()];
        for forwarded in [second, first] {
            assert_eq!(ledger.add(forwarded, &receipt(1)), Some(0));
            assert!(!ledger.admits(forwarded));
        }
        sender.end(second);
        ledger.acknowledge(sender.begin());
        assert_eq!(ledger.receipts().unwrap().len(), 2);
        sender.end(first);
        ledger.acknowledge(sender.begin());
        assert_eq!(ledger.receipts(), Some(Vec::new()));
        assert!(!ledger.admits(first) && !ledger.admits(second));
    }

    #[test]
    fn a_frozen_ledger_admits_nothing_and_keeps_its_receipts() {
        let mut sender = OpenForwards::default();
        let mut ledger = Ledger::default();
        ledger.add(sender.begin(), &receipt(1));
        let mut value = ledger.encode().to_vec();
        let next = sender.begin();
        assert!(Ledger::decode(&value).unwrap().admits(next));
        value[0] = 0;
        let frozen = Ledger::decode(&value).unwrap();
        assert!(!frozen.admits(next));
        assert_eq!(frozen.receipts(), Some(vec![(0, 0, receipt(1))]));
    }

    #[test]
    fn a_receipt_that_does_not_fit_changes_nothing() {
        let mut sender = OpenForwards::default();
        let mut ledger = Ledger::default();
        assert!(
            ledger
                .add(sender.begin(), &receipt(BYTES_MAX / 2))
                .is_some()
        );
        let before = ledger.clone();
        assert_eq!(ledger.add(sender.begin(), &receipt(BYTES_MAX / 2)), None);
        assert_eq!(ledger, before);
    }
}
