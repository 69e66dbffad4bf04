//! Updates that other nodes pass to this one as their proposer.

use std::sync::Arc;

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;
use tokio::sync::oneshot;

use quorate_command::{Change, Reply};
use quorate_core::msgpack::sharing;
use quorate_core::wire::{
    FrameError, FrameReader, Operation, RESPONSE_VALUES_BYTES_MAX, Refusal, ResponseHeader,
    WireUpdates, call, encode, frame_bytes_max,
};
use quorate_env::Tasks;
use quorate_net::{LARGE_BYTES, LateResponse};
use quorate_protocol::{UpdateId, Updated, Updates};

use super::deferred::{self, DeferredReply};
use super::{PeerServer, Requester};

/// The reply to updates that were not started.
type Declined = Result<call::UpdateReply<'static>, Refusal>;

impl PeerServer {
    /// Applies the updates of a frame that contains only updates. The response waits for the other home nodes.
    pub(super) fn update(
        &self,
        requester: Requester,
        frame: &Bytes,
        mut header: ResponseHeader<'static>,
    ) -> Result<LateResponse, FrameError> {
        let mut all_pending = Vec::new();
        let mut hashes = Vec::new();
        let proposer = self.proposer.get().cloned();
        for operation in deferred::operations(frame)? {
            let Operation::Update(call::Update { key, updates }) = operation? else {
                return Err(FrameError::Mixed);
            };
            all_pending.push(sharing(frame, || self.submit(requester, key, updates))?);
            hashes.push(self.service.hasher.hash(key));
        }
        header.is_complete = false;
        let replica = Arc::clone(&self.service.replica);
        let tasks = self.tasks.clone();
        // The rest is for answers without replies, and for flushes.
        let spare = RESPONSE_VALUES_BYTES_MAX / 2;
        let bytes_max = frame_bytes_max(replica.collections.record_bytes).saturating_sub(spare);
        Ok(Box::pin(async move {
            let mut reply = DeferredReply::new(&header);
            for pending in all_pending {
                let updated = match pending {
                    // The node is stopping.
                    Ok(outcome) => outcome.await.unwrap_or(Updated::Unknown),
                    Err(declined) => {
                        reply.push_to::<call::Update<'_>>(declined);
                        continue;
                    }
                };
                let count = match &updated {
                    Updated::Applied(replies) => replies.len(),
                    _ => 0,
                };
                let mut outcome = encoded(updated, &tasks).await;
                if count > 0 && reply.bytes().saturating_add(outcome.len()) > bytes_max {
                    // A longer frame would close the connection, which other requests share.
                    let count = count as u32;
                    outcome.clear();
                    encode(&Updated::Lost(count), &mut outcome);
                }
                let outcome = ByteSlice::new(&outcome);
                reply.push_to::<call::Update<'_>>(Ok(call::UpdateReply::Ended { outcome }));
            }
            if let Some(proposer) = proposer {
                proposer.node().await_reports(&hashes).await;
            }
            reply.finish(&replica, false)
        }))
    }

    fn submit(
        &self,
        requester: Requester,
        key: &[u8],
        updates: WireUpdates<'_>,
    ) -> Result<Result<oneshot::Receiver<Updated>, Declined>, FrameError> {
        let hashed = match self.service.hashed(key) {
            Ok(hashed) => hashed,
            Err(refusal) => return Ok(Err(Err(refusal))),
        };
        let now = self.service.clock.monotonic();
        let Some(proposer) = self
            .proposer
            .get()
            .filter(|proposer| proposer.is_willing(now))
        else {
            return Ok(Err(Err(Refusal::NoVote)));
        };
        let replica = &self.service.replica;
        let held = replica.summary(hashed).and_then(|held| held.value_bytes);
        if updates.is_near && proposer.declines_near(hashed, held.unwrap_or(0), now) {
            return Ok(Err(Err(Refusal::Busy)));
        }
        // Only if the value is much larger than the coordinator expects: otherwise it would retry whenever an update
        // has made the value a little larger.
        if let Some(bytes) = held
            && bytes >= LARGE_BYTES as u64
            && bytes / 2 > updates.value_bytes
        {
            return Ok(Err(Ok(call::UpdateReply::Larger { bytes })));
        }
        let mut reader = FrameReader::new(updates.changes);
        let mut changes: Vec<Change> = reader.read()?;
        // The sender has only checked its own memory. A step ends what was admitted before.
        if 2 * updates.changes.len() > replica.memory().request_bytes()
            && !changes.iter().all(Change::is_step)
        {
            return Ok(Err(Err(Refusal::OutOfMemory)));
        }
        // For 0.4.0; goes in 0.6.0.
        let gets_value = |change: &Change| change.is_read() || change.is_step();
        if self.is_unreadable(requester, key) && changes.iter().any(gets_value) {
            return Ok(Err(Err(Refusal::EarlierVersion)));
        }
        if let Err(refusal) = proposer.script_names().restore(&mut changes) {
            return Ok(Err(Err(refusal)));
        }
        let id = UpdateId {
            coordinator: updates.coordinator,
            sequence: updates.sequence,
        };
        let until = updates.until;
        let updates = Updates {
            id,
            begun: updates.begun,
            is_open: updates.is_open,
            proposed: Vec::new(),
            reply_bytes: reader.read_own().ok(),
            changes,
        };
        let submitted = proposer.submit(Bytes::copy_from_slice(key), updates, until);
        Ok(submitted.map_err(Err))
    }
}

/// Encodes the outcome of updates, on a background thread if the replies are long: all fields of a large hash
/// take milliseconds.
async fn encoded(updated: Updated, tasks: &Tasks) -> Vec<u8> {
    let is_long = match &updated {
        Updated::Applied(replies) => replies.iter().map(Reply::bytes).sum::<usize>() >= LARGE_BYTES,
        _ => false,
    };
    let encode_all = move || {
        let mut out = Vec::new();
        encode(&updated, &mut out);
        out
    };
    match is_long {
        true => {
            let encoded = tasks.offload(encode_all).await;
            // The node is stopping.
            encoded.unwrap_or_else(|_ended| {
                let mut out = Vec::new();
                encode(&Updated::Unknown, &mut out);
                out
            })
        }
        false => encode_all(),
    }
}
