//! The receipts of the orders that one node has sent to one runner.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_command::Reply;
use quorate_core::model::Published;
use quorate_core::wire::{FrameReader, encode};

/// Identifies an order in its ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderNumber {
    /// The number of the order. Later ones are greater.
    pub own: u64,
    /// The sender needs no receipt with a lower number than this.
    pub open_from: u64,
}

/// The result of an order that is committed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The replies to its commands.
    pub replies: Vec<Reply>,
    /// The keyspace events, by their numbers.
    pub events: Vec<(u8, Bytes)>,
    /// What it publishes.
    pub messages: Vec<Published>,
}

/// The value of a ledger. Its first byte is 1 until it is sealed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    #[serde(skip)]
    is_sealed: bool,
    open_from: u64,
    /// How many messages all its orders have published.
    published: u64,
    /// In the order of their commits.
    entries: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    order: u64,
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
            is_sealed: *first != 1,
            ..FrameReader::new(rest).read_own().ok()?
        })
    }

    /// The value of its key.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut value = vec![u8::from(!self.is_sealed)];
        encode(self, &mut value);
        value.into()
    }

    /// Drops the receipts that the sender of this order no longer needs.
    pub fn acknowledge(&mut self, order: OrderNumber) {
        self.open_from = self.open_from.max(order.open_from);
        self.entries.retain(|entry| entry.order >= self.open_from);
    }

    /// Whether an order may run.
    #[must_use]
    pub fn admits(&self, order: OrderNumber) -> bool {
        !self.is_sealed
            && order.own >= self.open_from
            && self.entries.iter().all(|entry| entry.order != order.own)
    }

    /// Adds a receipt, and returns the number of its first message. `None`: there is no room, so the order must not be committed.
    pub fn add(&mut self, order: OrderNumber, receipt: &Receipt) -> Option<u64> {
        debug_assert!(self.admits(order), "an order runs once");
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
            order: order.own,
            first_message,
            receipt: encoded.into(),
        });
        Some(first_message)
    }

    /// The receipts in the order of their commits, each with the number of its order and that of its first message. `None`: one
    /// is damaged.
    #[must_use]
    pub fn receipts(&self) -> Option<Vec<(u64, u64, Receipt)>> {
        let decoded = self.entries.iter().map(|entry| {
            let receipt = FrameReader::new(&entry.receipt).read_own().ok()?;
            Some((entry.order, entry.first_message, receipt))
        });
        decoded.collect()
    }
}

/// The sender's side of a ledger: the orders whose fate it does not know yet.
#[derive(Debug, Default)]
pub struct OpenOrders {
    next: u64,
    open: BTreeSet<u64>,
}

impl OpenOrders {
    /// Numbers an order that is about to be sent.
    pub fn begin(&mut self) -> OrderNumber {
        let own = self.next;
        self.next += 1;
        self.open.insert(own);
        let open_from = self.open.first().copied().unwrap_or(own);
        OrderNumber { own, open_from }
    }

    /// The runner has said what has become of an order.
    pub fn end(&mut self, order: OrderNumber) {
        self.open.remove(&order.own);
    }

    /// Whether the runner has not said that yet.
    #[must_use]
    pub fn is_open(&self, order: u64) -> bool {
        self.open.contains(&order)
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
    fn a_receipt_stays_until_all_earlier_orders_are_answered() {
        let mut sender = OpenOrders::default();
        let mut ledger = Ledger::default();
        let [first, second] = [sender.begin(), sender.begin()];
        for order in [second, first] {
            assert_eq!(ledger.add(order, &receipt(1)), Some(0));
            assert!(!ledger.admits(order));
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
    fn a_sealed_ledger_admits_nothing_and_keeps_its_receipts() {
        let mut sender = OpenOrders::default();
        let mut ledger = Ledger::default();
        ledger.add(sender.begin(), &receipt(1));
        let mut value = ledger.encode().to_vec();
        let next = sender.begin();
        assert!(Ledger::decode(&value).unwrap().admits(next));
        value[0] = 0;
        let sealed = Ledger::decode(&value).unwrap();
        assert!(!sealed.admits(next));
        assert_eq!(sealed.receipts(), Some(vec![(0, 0, receipt(1))]));
    }

    #[test]
    fn a_receipt_that_does_not_fit_changes_nothing() {
        let mut sender = OpenOrders::default();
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
