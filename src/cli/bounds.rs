//! The most memory that a node uses besides its data: the limits of everything that clients and peers can
//! make it store.
//!
//! Each limit is enforced where the memory is allocated. Each client has a small amount of its own; the rest
//! is shared by all clients, so that the sum does not grow with what a single client may use.

use std::fmt;

use crate::app::password;
use quorate_command::script_bytes_max;
use quorate_config::Settings;
use quorate_core::model::{MemoryShare, changed_bytes_max};
use quorate_core::text::format_size;
use quorate_env::{JOURNAL_BYTES_MAX, JOURNAL_QUEUE_BYTES_MAX, pool_threads};
use quorate_front::admin::http::HTTP_BYTES_MAX;
use quorate_front::admin::messages_bytes_max;
use quorate_front::peer_server::TAKING_BYTES_MAX;
use quorate_front::resp_server::{
    BUFFERS_BYTES_MAX, KEYS_BYTES_MAX, OWN_BUFFER_BYTES, OWN_PLAN_BYTES, PAGES_BYTES_MAX,
    PLANS_BYTES_MAX, SCRIPTS_KEPT_BYTES_MAX, SLOW_LOG_BYTES_MAX, UNREAD_BYTES_MAX,
};
use quorate_net::{CLIENT_ANSWERS_MAX, QUEUES_BYTES_MAX, RECEIVED_BYTES_MAX};
use quorate_node::LARGE_UNDER_WAY_BYTES_MAX;
use quorate_node::consensus::UPDATED_BYTES_MAX;
use quorate_node::state::leases::LEASES_BYTES_MAX;
use quorate_node::state::pubsub::{SHORT_BYTES_MAX, SUBSCRIPTION_BYTES_MAX, WAITING_BYTES_MAX};

/// The limit of one use of memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bound {
    /// What is limited, and the configuration key that sets the limit, if there is one.
    pub what: &'static str,
    /// The limit.
    pub bytes: u64,
}

/// All limits of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bounds(Vec<Bound>);

impl Bounds {
    /// The limits of a node with these settings, where `available` bytes of memory can be used.
    #[must_use]
    pub fn of(settings: &Settings, available: Option<u64>) -> Self {
        let limit = settings.max_memory.bytes(available).unwrap_or(u64::MAX);
        let of = |share: MemoryShare, most: usize| bytes(share.of(limit, most));
        let mut bounds = of_clients(settings, of);
        bounds.extend(of_peers(settings, of));
        bounds.extend(of_work(settings, limit, of));
        Self(bounds)
    }

    /// The sum of all limits.
    #[must_use]
    pub fn sum(&self) -> u64 {
        let bytes = self.0.iter().map(|bound| bound.bytes);
        bytes.fold(0, u64::saturating_add)
    }
}

/// Limits of what clients send and receive.
fn of_clients(settings: &Settings, of: impl Fn(MemoryShare, usize) -> u64) -> Vec<Bound> {
    let connections = u64::from(settings.connections_max);
    let value = settings.max_value_bytes.of_strings();
    let input = usize::try_from(settings.client_input_bytes_max()).unwrap_or(usize::MAX);
    // Enough for the longest command.
    let input = of(MemoryShare::Input, input).max(value);
    let unread = of(MemoryShare::Replies, UNREAD_BYTES_MAX / 2);
    let own = bytes(CONNECTION_BYTES + OWN_BUFFER_BYTES + OWN_PLAN_BYTES + SHORT_BYTES_MAX);
    vec![
        bound(
            "state and buffers of each client connection (connections_max)",
            connections.saturating_mul(own),
        ),
        bound(
            "incomplete commands of clients (client_input_bytes_max)",
            input,
        ),
        // A command is copied at most once: large values share the memory of the input buffer.
        bound(
            "copies of commands being executed, and the values that they read",
            input.saturating_add(of(MemoryShare::Plans, PLANS_BYTES_MAX)),
        ),
        bound(
            "short replies, before they are sent",
            of(MemoryShare::Buffers, BUFFERS_BYTES_MAX),
        ),
        // A single reply may be as long as the longest value.
        bound(
            "long replies that clients have not read yet",
            unread.saturating_add(value.max(unread)),
        ),
        // Twice the limit: beyond it, clients that have read everything still get messages.
        bound(
            "messages for subscribers and MONITOR output, not read yet",
            2 * of(MemoryShare::Messages, WAITING_BYTES_MAX),
        ),
        bound(
            "subscriptions",
            of(MemoryShare::Subscriptions, SUBSCRIPTION_BYTES_MAX),
        ),
        bound(
            "keys being listed (SCAN, KEYS)",
            of(MemoryShare::Requests, KEYS_BYTES_MAX) + bytes(PAGES_BYTES_MAX),
        ),
    ]
}

/// Limits of what is sent between nodes. All peers share them, whatever their number.
fn of_peers(settings: &Settings, of: impl Fn(MemoryShare, usize) -> u64) -> Vec<Bound> {
    let hints = usize::try_from(settings.hint_max_bytes.0).unwrap_or(usize::MAX);
    let value = settings.max_value_bytes.of_strings();
    vec![
        bound(
            "large requests of clients in progress",
            // Updates, and other requests.
            2 * value.max(of(MemoryShare::Requests, LARGE_UNDER_WAY_BYTES_MAX)),
        ),
        bound(
            "frames for other nodes that they have not read yet",
            2 * of(MemoryShare::Queues, QUEUES_BYTES_MAX),
        ),
        bound(
            "large frames being received from other nodes",
            value.max(of(MemoryShare::Received, RECEIVED_BYTES_MAX)),
        ),
        bound(
            "large records being received from other nodes or sent to them",
            value.max(of(MemoryShare::Transfers, TAKING_BYTES_MAX)),
        ),
        bound(
            "large frames from and for native clients",
            value
                .saturating_mul(bytes(CLIENT_ANSWERS_MAX))
                .saturating_add(value.max(of(MemoryShare::Received, RECEIVED_BYTES_MAX))),
        ),
        bound(
            "read leases: copies, and the list of their holders",
            of(MemoryShare::Leases, LEASES_BYTES_MAX),
        ),
        bound(
            "hints (hint_max_bytes) and their journal",
            of(MemoryShare::Hints, hints).saturating_add(
                of(MemoryShare::Hints, JOURNAL_QUEUE_BYTES_MAX) + JOURNAL_BYTES_MAX,
            ),
        ),
    ]
}

/// Limits of computations, and of everything else.
fn of_work(settings: &Settings, limit: u64, of: impl Fn(MemoryShare, usize) -> u64) -> Vec<Bound> {
    let value = settings.max_value_bytes.of_strings() as usize;
    // Its memory, and its reply.
    let script = 2 * script_bytes_max(Some(limit));
    vec![
        bound(
            "running scripts with their replies, or large collections (one per processor, at least two)",
            bytes(pool_threads()).saturating_mul(bytes(script.max(changed_bytes_max(value)))),
        ),
        bound(
            "long scripts with their replies (one for two processors, at least two)",
            bytes(quorate_env::long_threads()).saturating_mul(bytes(script)),
        ),
        // The old and the new value.
        bound(
            "large values being updated",
            bytes(value)
                .max(of(MemoryShare::Updates, UPDATED_BYTES_MAX))
                .saturating_mul(2),
        ),
        // It may read them twice.
        bound(
            "values that one command on several keys has read",
            bytes(value)
                .saturating_mul(2)
                .max(of(MemoryShare::Updates, UPDATED_BYTES_MAX))
                .saturating_mul(2),
        ),
        bound(
            "cached scripts (EVALSHA), and the slow log",
            bytes(SCRIPTS_KEPT_BYTES_MAX + SLOW_LOG_BYTES_MAX),
        ),
        bound(
            "passwords being checked (resp_password_file)",
            password_bytes(settings),
        ),
        bound(
            "HTTP requests and admin requests",
            bytes(HTTP_BYTES_MAX.saturating_add(messages_bytes_max(value))),
        ),
    ]
}

const fn bound(what: &'static str, bytes: u64) -> Bound {
    Bound { what, bytes }
}

fn bytes(bytes: usize) -> u64 {
    bytes as u64
}

/// The most memory that password checks can use. The password's hash states its memory cost. A file that cannot be read is
/// reported elsewhere.
fn password_bytes(settings: &Settings) -> u64 {
    let password = password(settings).ok().flatten();
    password.map_or_default(|password| password.checks_bytes_max())
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "at most {} besides the data, if all these limits are reached at once; what is used counts \
             towards max_memory, and is not added to it:",
            format_size(self.sum())
        )?;
        for Bound { what, bytes } in &self.0 {
            writeln!(f, "  {:>10}  {what}", format_size(*bytes))?;
        }
        Ok(())
    }
}

/// The task of a connection, the state of its client, and the positions of its arguments.
const CONNECTION_BYTES: usize = 16 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_config::Sources;
    use quorate_front::resp_server::Password;

    fn of(more: &str) -> Bounds {
        let text =
            format!("node = \"a\"\nca_file = \"a\"\ncert_file = \"a\"\nkey_file = \"a\"\n{more}");
        let sources = Sources {
            file: Some(("q.toml".into(), text)),
            ..Sources::default()
        };
        Bounds::of(&Settings::load(&sources).unwrap().settings, None)
    }

    #[test]
    fn the_sum_is_that_of_all_bounds_and_follows_the_settings() {
        let bounds = of("");
        assert_eq!(
            bounds.sum(),
            bounds.0.iter().map(|bound| bound.bytes).sum::<u64>()
        );
        let more = of("hint_max_bytes = \"1GiB\"\n");
        assert_eq!(more.sum() - bounds.sum(), 768 << 20);
        // Commands are copied once.
        let more = of("client_input_bytes_max = \"1GiB\"\n");
        assert_eq!(more.sum() - bounds.sum(), 2 * (768 << 20));
        let fewer = of("connections_max = 100\n");
        assert!(bounds.sum() - fewer.sum() < 1 << 30);
        let text = bounds.to_string();
        assert!(text.starts_with("at most "), "{text}");
        for line in [
            "256.0 MiB  incomplete commands",
            "256.0 MiB  long replies",
            "64.0 MiB  large requests of clients in progress",
            "256.0 MiB  large records being received",
            "512.0 MiB  frames for other nodes",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
    }

    /// Once, every hash was counted with the default cost.
    #[test]
    fn a_password_takes_what_its_hash_says() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        let hash = Password::hash("swordfish").unwrap();
        let costly = hash.replace("m=19456", "m=524288");
        std::fs::write(&file, costly).unwrap();
        let more = of(&format!("resp_password_file = \"{}\"\n", file.display()));
        assert_eq!(more.sum() - of("").sum(), 512 << 20);
    }
}
