//! Reads of parts of a large value, which a home evaluates so that the value need not travel.

use serde::{Deserialize, Serialize};

use super::effort::{QUICK_BYTES, SEARCH_BYTES};
use super::reply::Reply;
use super::update::Update;
use quorate_core::model::{Kind, LargeCollection, Lead, Millis};

/// Reads of one key.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Queries {
    /// The commands.
    pub reads: Vec<Update>,
    /// The seed for reads that return random entries.
    pub seed: u64,
    /// The longest value that the reader has memory for. Of a longer one it gets only replies, which it has to decode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room: Option<usize>,
}

/// How long an evaluation may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effort {
    /// About a millisecond.
    Quick,
    /// As long as it needs, on a thread for that.
    Any,
}

impl Queries {
    /// The replies. `None`: they need more effort, or are so long that the value itself serves as well. `reply_bytes`: the
    /// memory that they may take on this node.
    #[must_use]
    pub fn answer(
        &self,
        value: &LargeCollection,
        now: Millis,
        lead: Lead,
        effort: Effort,
        reply_bytes: usize,
    ) -> Option<Vec<Reply>> {
        let stored = value.entries();
        if stored.kind == Kind::Locked {
            // The reader has to wait for the transaction.
            return Some(Vec::new());
        }
        let is_dump = self.reads.iter().all(Update::returns_payload);
        let caller_room = match self.room.filter(|_| effort == Effort::Any) {
            Some(room) if is_dump => Some(room),
            Some(room) if stored.bytes() > room => Some(room / 2),
            Some(_) | None => None,
        };
        let (mut work, mut room) = match effort {
            Effort::Quick => (2 * QUICK_BYTES, QUICK_BYTES.min(stored.bytes()) * 3 / 4),
            Effort::Any => (
                usize::MAX,
                caller_room.map_or_else(|| stored.bytes() / 2, |room| room.min(reply_bytes)),
            ),
        };
        let mut memory = self
            .room
            .map_or(usize::MAX, |room| if is_dump { room } else { room / 2 });
        let replies = self.reads.iter().zip(0..).map(|(read, number)| {
            work = work
                .checked_sub(read.effort_on(stored))?
                .checked_sub(SEARCH_BYTES + NAME_EFFORT * read.bytes())?;
            let reply = read.is_read().then(|| {
                read.answer(
                    value.clone().into(),
                    now,
                    lead,
                    self.seed.wrapping_add(number),
                    reply_bytes,
                )
            })?;
            let rest = room
                .checked_sub(reply.bytes())
                .zip(memory.checked_sub(reply.decoded_memory()));
            if let Some(most) = caller_room.filter(|_| rest.is_none()) {
                return Some(Reply::too_large(most.min(reply_bytes)));
            }
            (room, memory) = rest?;
            Some(reply)
        });
        replies.collect()
    }
}

/// The effort of looking up names, for each of their bytes.
const NAME_EFFORT: usize = 8;
