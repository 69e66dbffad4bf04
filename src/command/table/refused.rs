//! Commands of Redis that are not supported on purpose.

/// The name of a Redis command that Quorate does not support, and the reason.
pub(crate) fn refused(name: &[u8]) -> Option<(&'static str, &'static str)> {
    let mut all = REFUSED
        .iter()
        .flat_map(|(names, why)| names.iter().map(move |name| (*name, *why)));
    all.find(|(refused, _)| name.eq_ignore_ascii_case(refused.as_bytes()))
}

/// Names, and why they are not supported.
#[rustfmt::skip]
const REFUSED: &[(&[&str], &str)] = &[
    (&["RESTORE-ASKING", "MIGRATE"], "copy keys with DUMP and RESTORE, or with `quorate import` and `quorate export`"),
    (&["SWAPDB"], "databases are prefixes of keys in one ring"),
    (&["DEBUG"], "it would stop a node that others count on"),
    (&["SAVE"], "WAITAOF waits until writes are on disk, and `quorate export` makes a backup"),
    (&["SYNC", "PSYNC", "REPLCONF"], "`quorate export` writes a file that Redis can load"),
    (&["SHUTDOWN"], "stop it with SIGTERM, as `systemctl stop quorate` does"),
    (&["REPLICAOF", "SLAVEOF", "FAILOVER"], "every node takes writes, none is a primary; copy from Redis with `quorate import`"),
    (&["FCALL", "FCALL_RO"], "send scripts with EVAL"),
];
