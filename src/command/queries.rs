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
    /// The replies. `None`: they need more effort, or are so long that the value itself serves as well.
    #[must_use]
    pub fn answer(
        &self,
        value: &LargeCollection,
        now: Millis,
        lead: Lead,
        effort: Effort,
    ) -> Option<Vec<Reply>> {
        let stored = value.entries();
        if stored.kind == Kind::Locked {
            // The reader has to wait for the transaction.
            return Some(Vec::new());
        }
        let caller_room = self
            .room
            .filter(|room| effort == Effort::Any && stored.bytes() > *room)
            .map(|room| room / 2);
        let (mut work, mut room) = match effort {
            Effort::Quick => (2 * QUICK_BYTES, QUICK_BYTES.min(stored.bytes()) * 3 / 4),
            Effort::Any => (
                usize::MAX,
                caller_room.unwrap_or_else(|| stored.bytes() / 2),
            ),
        };
        let replies = self.reads.iter().zip(0..).map(|(read, number)| {
            work = work
                .checked_sub(read.effort_on(stored))?
                .checked_sub(SEARCH_BYTES + NAME_EFFORT * read.bytes())?;
            let reply = read
                .is_read()
                .then(|| read.answer(value.clone().into(), now, lead, self.seed.wrapping_add(number)))?;
            if let Some(most) = caller_room.filter(|_| reply.bytes() > room) {
                return Some(Reply::Error(format!(
                    "TOOBIG the reply has more than {most} bytes (limited by max_memory): ask for less at a time"
                )));
            }
            room = room.checked_sub(reply.bytes())?;
            Some(reply)
        });
        replies.collect()
    }
}

/// The effort of looking up names, for each of their bytes.
const NAME_EFFORT: usize = 8;
