//! `SET`, `DEL` and `EXPIRE` as updates.

use serde::{Deserialize, Serialize};

use super::Reply;
use crate::model::{HlcTime, Version};

/// A write that is decided by consensus, but goes to stand-ins if no majority of the homes answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlainWrite<C> {
    /// What it does.
    pub change: C,
    /// It was sent to the homes with this version before, and may have taken effect.
    pub tried: Option<Version>,
    /// It is not applied under a later ballot than this. So if its coordinator gives up and writes with a later version,
    /// it cannot undo that write or any that follows.
    pub until: Option<HlcTime>,
}

/// The reply to a [`PlainWrite`] whose time was over.
pub const TOO_LATE: Reply = Reply::NoArray;
