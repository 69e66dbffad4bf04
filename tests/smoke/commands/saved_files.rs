//! The files that `quorate import` reads and `quorate export` writes.

use std::fs::{self};

use support::transfer::{fails, gzipped, run, shell, temporary};
use support::{Cluster, FEW_PARTITIONS, LONG_TIMEOUT};

#[test]
fn exports_go_through_pipes_and_are_compressed() {
    let cluster = Cluster::start(1, &[FEW_PARTITIONS, LONG_TIMEOUT]);
    let node = &mut cluster.connect(0);
    let (dir, _) = temporary("");
    for (line, part) in [
        (
            "$Q export - $NODE | $Q import - $NODE",
            "exported 1 keys to standard output",
        ),
        (
            "$Q export /dev/stdout --compress $NODE | $Q import /dev/stdin $NODE",
            "imported 1 keys",
        ),
        (
            "$Q export a.gz --compress $NODE && gzip -t a.gz && $Q import a.gz $NODE",
            "imported 1 keys",
        ),
        (
            "$Q export a.zst --compress $NODE && $Q import - $NODE < a.zst",
            "imported 1 keys",
        ),
        (
            "$Q export - --compress=gzip $NODE | gzip -d | grep -c greeting",
            "1\n",
        ),
        (
            "$Q export b.gz $NODE && grep -q greeting b.gz",
            "warning: b.gz will not be what its name says: add --compress",
        ),
        ("$Q export b.rdb $NODE", "warning: b.rdb will not be"),
        (
            "! $Q export - $NODE > /dev/full",
            "cannot export to standard output",
        ),
        (
            "$Q export - $NODE | head -c 60 | { ! $Q import - $NODE; }",
            "from standard input: it is truncated",
        ),
        (
            "$Q export - $NODE | tr -d '\\r' | { ! $Q import - $NODE; }",
            "changed its line ends",
        ),
        ("yes | { ! $Q import - $NODE; }", "one command per line"),
        ("! $Q import . $NODE", "it is a directory"),
    ] {
        run::<()>(node, "SET greeting hello");
        let (text, is_done) = shell(&cluster, &format!("cd {}; {line}", dir.path().display()));
        assert!(is_done && text.contains(part), "{line}: {text}");
    }
    let (_dir, file) = temporary("other");
    for (content, reason) in [
        (
            &b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n"[..],
            "append-only file",
        ),
        (b"file appendonly.aof.1.base.rdb seq 1 type b\n", "manifest"),
        (b"\xfd7zXZ\0\0\x04", "compressed with xz"),
        (b"[{\"key\": \"value\"}]", "it is JSON"),
        (b"REDIS0099\xf0", "from a newer server"),
        (b"VALKEY080\xf3", "migration of slots"),
        (b"VALKEY080\xf3", "truncated or damaged"),
    ] {
        for bytes in [content.to_vec(), gzipped(content)] {
            fs::write(&file, bytes).unwrap();
            fails(&cluster, &format!("import {file}"), reason);
        }
    }
}
