//! The expiry that a command names, before the time of the ring is known.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use quorate_core::model::{Lead, Millis};

/// An expiry time as sent by the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpiryArg {
    /// In this many milliseconds.
    #[serde(rename = "a")]
    After(i64),
    /// At this civil time, in milliseconds since 1970.
    #[serde(rename = "t")]
    At(i64),
}

/// The expiry at a civil time.
impl From<Millis> for ExpiryArg {
    fn from(at: Millis) -> Self {
        Self::At(at.0.try_into().unwrap_or(i64::MAX))
    }
}

impl From<Duration> for ExpiryArg {
    fn from(ttl: Duration) -> Self {
        Self::After(ttl.as_millis().try_into().unwrap_or(i64::MAX))
    }
}

impl ExpiryArg {
    /// The time of the ring that this expiry refers to.
    #[must_use]
    pub fn moment(self, now: Millis, lead: Lead) -> Millis {
        // Times before 1970 become 1970: both are in the past.
        let since_1970 = |ms: i64| Millis(u64::try_from(ms).unwrap_or(0));
        match self {
            Self::At(ms) => lead.to_ring(since_1970(ms)),
            Self::After(ms) => {
                since_1970(i64::try_from(now.0).unwrap_or(i64::MAX).saturating_add(ms))
            }
        }
    }
}
