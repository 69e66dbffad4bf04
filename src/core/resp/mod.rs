//! RESP2 and RESP3, the protocol of Redis: decodes bytes to the arguments of requests, and encodes
//! replies.
//!
//! This module does not use connections, and does not interpret commands.

mod args;
mod decode;
mod parser;
mod queue;
mod reply;
mod short;

pub use args::{Args, KeptRequest};
pub use decode::{Reply, ReplyError, decode, read_reply};
pub use parser::{Limits, Parsed, Parser, ProtocolError, integer};
pub use queue::{QueueReader, Received, RequestQueue};
pub use reply::{Encoder, ErrorSink, Protocol};
pub use short::LookAhead;
