//! What a sender and a runner tell each other.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ForwardNumber, Receipt};
use quorate_command::SentCommand;
use quorate_core::model::NodeTag;

/// A transaction on its way to a runner.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ForwardedTransaction {
    /// The key of the ledger. The transaction can be committed only with a receipt in it.
    pub ledger: Bytes,
    /// The transaction's number in that ledger.
    pub number: ForwardNumber,
    /// The commands.
    pub commands: Vec<SentCommand>,
    /// Whether the scripts have their names in place of their sources.
    pub has_names: bool,
    /// Whether the sender wants keyspace events.
    pub wants_events: bool,
    /// If the replies have more bytes than this, nothing may be changed.
    pub replies_max: Option<usize>,
    /// Earlier runners that have fallen silent, and for how many milliseconds. So this one need not wait to find that out.
    pub silent: Vec<(NodeTag, u32)>,
}

/// What has become of a forwarded transaction. Unless it is `Done` or `InDoubt`, nothing was changed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Served {
    /// The transaction is committed, and its messages are published, so the receipt lacks them.
    #[serde(rename = "d")]
    Done {
        /// The result.
        receipt: Receipt,
        /// How many clients have received each message.
        receivers: Vec<u64>,
        /// The hashes of those of its keys that other transactions were using.
        busy: Vec<u64>,
    },
    /// The sender is to run it: it has met a limit or a fault, or takes too long.
    #[serde(rename = "b")]
    Back,
    /// This other member holds its keys.
    #[serde(rename = "r")]
    Referred(NodeTag),
    /// The runner does not know a script by its name.
    #[serde(rename = "n")]
    NoScript,
    /// The ledger is frozen or gone.
    #[serde(rename = "s")]
    Frozen,
    /// Only the ledger can tell.
    #[serde(rename = "u")]
    InDoubt,
}
