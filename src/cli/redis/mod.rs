//! The command line's client for Redis, Valkey and Quorate's own nodes.

mod connection;
mod replies;
pub(super) mod tls;
mod url;

pub(super) use self::connection::{RawConnection, ServerConnection};
pub(super) use self::replies::FromReply;
pub(super) use self::url::{ServerAddress, ServerUrl};
