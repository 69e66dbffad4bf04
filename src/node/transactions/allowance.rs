//! The limits of transactions, which follow the memory that this node has to spare. Large ones run one at a time.

use std::sync::{Arc, OnceLock};

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use super::{KEYS_MAX, RetryReason, Transactions, Work};
use crate::consensus::UpdateError;
use crate::replica::DECISION_BYTES_MIN;
use quorate_command::{Bounds, STAGES_SINCE};

/// The turn of a group or a snapshot to use much memory, once it has that.
pub(super) type LargeTurn = OnceLock<Allowance>;

/// What the transaction that has the turn may read. It is fixed, or each key that is evicted for the transaction would raise it.
pub(super) struct Allowance {
    read_bytes: usize,
    _turn: OwnedSemaphorePermit,
}

impl Transactions {
    /// The most keys of one transaction at present.
    #[must_use]
    pub fn keys_max(&self) -> usize {
        let memory = &self.0.node.memory;
        (memory.unused() / KEY_BYTES)
            .clamp(KEYS_MAX, SCRIPT_KEYS_MAX)
            .min(memory.request_bytes() / KEY_BYTES)
    }

    /// How much one transaction may write. It all goes into one decision record.
    pub(super) fn written_bytes_max(&self) -> usize {
        let node = &self.0.node;
        let record_bytes = node.collections.of_ring(&node.memory).grown;
        node.result_bytes_max()
            .max(record_bytes.min(node.memory.work_bytes()) / 2)
            .max(DECISION_BYTES_MIN)
    }

    /// The limits of the next run of a transaction.
    pub(super) fn bounds(&self, work: &Work) -> Bounds {
        let node = &self.0.node;
        Bounds {
            read_bytes: node.read_bytes_max(),
            written_bytes: Some(self.written_bytes_max().max(SMALL_BYTES)),
            // Enough to swap two collections. A member keeps so much free for its largest one.
            given_bytes: match node.versions.all_know(STAGES_SINCE) {
                true => 2 * node.collections.of_ring(&node.memory).grown,
                // For 0.4.0; goes in 0.6.0.
                false => 0,
            },
            ..node.bounds(node.headroom_of(work.keys.keys()).less(work.grown_before))
        }
    }

    /// Checks that a transaction may have values that total `bytes` in memory.
    pub(super) fn check_read(&self, bytes: usize) -> Result<(), UpdateError> {
        let bytes_max = self.0.node.read_bytes_max();
        if bytes > bytes_max {
            return Err(UpdateError::TooManyBytes(bytes_max));
        }
        Ok(())
    }

    /// Reserves memory for so many bytes of values, and so many keys.
    pub(super) fn reserve(
        &self,
        bytes: usize,
        keys: usize,
        turn: &LargeTurn,
    ) -> Result<(), RetryReason> {
        let bytes_max = self.read_bytes_max(turn);
        if bytes > bytes_max {
            return Err(RetryReason::TooLarge(Err(UpdateError::TooManyBytes(
                bytes_max,
            ))));
        }
        let small = SMALL_BYTES.max(self.0.node.memory.work_bytes() / 4);
        if bytes + keys * KEY_BYTES > small && turn.get().is_none() {
            let permit = Arc::clone(&self.0.large)
                .try_acquire_owned()
                .map_err(|_| RetryReason::NoTurn)?;
            turn.get_or_init(|| self.allowance(permit));
        }
        Ok(())
    }

    /// Evicts for the copies of so many bytes, if this node is full.
    pub(super) async fn make_room_ahead(&self, bytes: usize) {
        let node = &self.0.node;
        if let Some(replica) = node.replica() {
            replica.make_room_ahead(bytes, &node.env).await;
        }
    }

    /// Waits for the turn. The caller must hold no locks: the transaction that has the turn may need them.
    pub(super) async fn await_turn(&self, turn: &LargeTurn, until: Instant) {
        if let Ok(Ok(permit)) = timeout_at(until, Arc::clone(&self.0.large).acquire_owned()).await {
            turn.get_or_init(|| self.allowance(permit));
        }
    }

    fn allowance(&self, permit: OwnedSemaphorePermit) -> Allowance {
        Allowance {
            read_bytes: self.0.node.read_bytes_max(),
            _turn: permit,
        }
    }

    /// How much of the values on other nodes a transaction may have in memory.
    pub(super) fn read_bytes_max(&self, turn: &LargeTurn) -> usize {
        let fixed = turn.get().map(|allowance| allowance.read_bytes);
        fixed.unwrap_or_else(|| self.0.node.read_bytes_max())
    }

    /// How many more bytes of values a transaction that has so many takes before its commands ask for them. Further values stay
    /// on their homes, however short they are.
    pub(super) fn room_for_copies(&self, bytes: usize, turn: &LargeTurn) -> usize {
        (self.read_bytes_max(turn) / 2).saturating_sub(bytes)
    }
}

/// The most keys of a script, memory allowing.
const SCRIPT_KEYS_MAX: usize = 250_000;
/// About what a transaction needs for each key.
const KEY_BYTES: usize = 2_048;
/// What any transaction may have in memory.
const SMALL_BYTES: usize = 4 * 1024 * 1024;
