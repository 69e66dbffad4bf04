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

/// What the memory of a transaction depends on.
#[derive(Debug, Clone, Copy, Default)]
pub struct TransactionSize {
    /// The number of its commands.
    pub commands: usize,
    /// The number of its distinct keys, or of those of one command if that is more.
    pub keys: usize,
    /// The length of its commands.
    pub bytes: usize,
}

impl Transactions {
    /// The most keys of one transaction at present.
    #[must_use]
    pub fn keys_max(&self) -> usize {
        (self.spare_bytes() / KEY_BYTES)
            .clamp(KEYS_MAX, MOST_KEYS)
            .min(self.0.node.memory.request_bytes() / KEY_BYTES)
    }

    /// Checks that this node has the memory for a transaction, before its commands are copied.
    ///
    /// # Errors
    /// The error reply.
    pub fn check_size(&self, size: TransactionSize) -> Result<(), String> {
        let keys_max = self.keys_max();
        if size.keys > keys_max {
            return Err(format!("TOOBIG {}", UpdateError::TooManyKeys(keys_max)));
        }
        let needed =
            size.keys * KEY_BYTES + size.commands * COMMAND_BYTES + size.bytes * ARGUMENT_COPIES;
        let spare = self.spare_bytes();
        let two_strings = 2 * self.0.node.result_bytes_max();
        if needed > spare && size.bytes > two_strings.max(COMMANDS_BYTES_MIN) {
            return Err(format!(
                "TOOBIG the transaction needs about {needed} bytes of memory where {spare} are free (limited by max_memory): \
                 send several, or a pipeline without MULTI; nothing was changed"
            ));
        }
        Ok(())
    }

    /// The memory for the one large transaction that runs at a time. A full cache evicts for it.
    fn spare_bytes(&self) -> usize {
        let memory = &self.0.node.memory;
        let evictable = memory.bytes().filter(|_| memory.has_victims());
        let evictable = usize::try_from(evictable.unwrap_or(0) / 4).unwrap_or(usize::MAX);
        memory.unused().max(evictable).min(SPARE_BYTES_MAX)
    }

    /// How much a transaction may write beyond its decision record, through [stages](super::stages): as much as its commands
    /// have brought along.
    pub(super) fn staged_bytes_max(&self, work: &Work) -> usize {
        // A term has no stages, and combined commands can run singly.
        let has_stages = self.0.node.versions.all_know(STAGES_SINCE)
            && !work.is_of_term()
            && work.replies_max.is_none();
        work.bytes * usize::from(has_stages)
    }

    /// How much the decision record of a transaction holds.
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
            written_bytes: Some(
                self.written_bytes_max().max(SMALL_BYTES) + self.staged_bytes_max(work),
            ),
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

/// The most keys of a transaction, memory allowing.
const MOST_KEYS: usize = 250_000;
/// About what a transaction needs for each key.
const KEY_BYTES: usize = 2_048;
const COMMAND_BYTES: usize = 256;
/// In the commands, in the stages or the decision, and in the records.
const ARGUMENT_COPIES: usize = 3;
/// The commands of any transaction may be so long.
const COMMANDS_BYTES_MIN: usize = 1024 * 1024;
const SPARE_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;
/// What any transaction may have in memory.
const SMALL_BYTES: usize = 4 * 1024 * 1024;
