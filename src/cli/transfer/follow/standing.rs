//! What a server's `INFO` says about its place in replication.

use anyhow::bail;

use super::link::refusal;
use crate::cli::transfer::server::{RespClient, ServerRefusal, parsed};
use quorate_core::text::HostPort;

/// A point in a stream of writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Position {
    /// Offsets can be compared only within one history. A restart or a failover begins a new one.
    pub(super) history: String,
    pub(super) offset: u64,
}

/// A server at one moment.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Standing {
    pub(super) position: Position,
    /// `None` for a primary.
    pub(super) upstream: Option<Upstream>,
    /// A counter that grows with each write, but not with the pings and messages that the stream carries too.
    pub(super) changes: u64,
    pub(super) is_shutting_down: bool,
}

/// The primary of a replica.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Upstream {
    pub(super) address: HostPort,
    /// For how many whole seconds the replica has received nothing. `None`: the link is down.
    pub(super) silent_for: Option<u64>,
}

impl Standing {
    pub(super) fn read(server: &mut RespClient) -> anyhow::Result<Self> {
        let reply = server.call(&[b"INFO"])?;
        match ServerRefusal::of(&reply) {
            Some(why) if why.is_temporary() => bail!("{} answers {why}", server.name),
            Some(why) => Err(refusal(&server.name, &why.to_string())),
            None => Self::of(&parsed::<String>(reply)?)
                .ok_or_else(|| refusal(&server.name, "INFO shows no offset")),
        }
    }

    /// `None`: the server shows no position.
    fn of(info: &str) -> Option<Self> {
        let text = |name: &str| {
            let mut lines = info.lines();
            lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
        };
        let number = |name| text(name)?.parse::<u64>().ok();
        let upstream = text("master_host").map(|host| Upstream {
            address: HostPort {
                host: host.to_owned(),
                port: number("master_port").map_or_default(|port| port.try_into().unwrap_or(0)),
            },
            silent_for: number("master_last_io_seconds_ago")
                .filter(|_| text("master_link_status") == Some("up")),
        });
        Some(Self {
            position: Position {
                history: text("master_replid")?.to_owned(),
                offset: number("master_repl_offset")?,
            },
            upstream,
            changes: number("rdb_changes_since_last_save").unwrap_or(0),
            is_shutting_down: text("shutdown_in_milliseconds").is_some(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_without_a_link_has_heard_nothing() {
        let own = "master_replid:a\r\nmaster_replid2:b\r\nmaster_repl_offset:7\r\n";
        assert_eq!(Standing::of(own).unwrap().upstream, None);
        assert_eq!(Standing::of("role:master\r\n"), None);
        for (status, silent_for) in [("up", Some(3)), ("down", None)] {
            let info = format!(
                "master_host:h\r\nmaster_port:9\r\nmaster_link_status:{status}\r\nmaster_last_io_seconds_ago:3\r\n{own}"
            );
            let standing = Standing::of(&info).unwrap();
            assert_eq!(standing.position.history, "a");
            assert_eq!(standing.upstream.unwrap().silent_for, silent_for);
        }
    }
}
