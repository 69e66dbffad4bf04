//! Import and export while the keys of their source are being written.

use std::thread;

use redis::{Commands, Connection};
use support::redis_server::Redis;
use support::transfer::{NO_REDIS, run, succeeds, temporary};
use support::{Cluster, FEW_PARTITIONS, LONG_TIMEOUT, connect, skipped};

use crate::deployed::{Deployed, MEMBER, PROXY};

#[test]
#[ignore = "slow: real processes"]
fn an_exported_value_has_its_own_expiry() {
    let source = Deployed::shared();
    let target = Cluster::start(1, &[LONG_TIMEOUT, FEW_PARTITIONS]);
    let (_dir, file) = temporary("busy.resp");
    check_copies(source.connect(MEMBER), &target, || {
        succeeds(&source, PROXY, &format!("export {file}"));
        succeeds(&target, 0, &format!("import {file}"));
    });
}

#[test]
#[ignore = "slow: real processes"]
fn an_imported_value_has_its_own_expiry() {
    let Some(source) = Redis::start() else {
        return skipped("import of changing keys", NO_REDIS);
    };
    let target = Cluster::start(1, &[LONG_TIMEOUT, FEW_PARTITIONS]);
    check_copies(connect(&source.address), &target, || {
        succeeds(&target, 0, &format!("import redis://{}", source.address));
    });
}

fn check_copies(mut source: Connection, target: &Cluster, copy: impl Fn() + Sync) {
    let mut expires_at = YEAR_2100;
    write(&mut source, expires_at);
    thread::scope(|scope| {
        let checker = scope.spawn(|| {
            let target = &mut target.connect(0);
            for _ in 0..5 {
                copy();
                for key in 0..KEYS {
                    let value: String = target.get(key).unwrap();
                    let expiry: u64 = run(target, &format!("EXPIRETIME {key}"));
                    assert_eq!(value.trim_end(), expiry.to_string(), "key {key}");
                }
            }
        });
        while !checker.is_finished() {
            expires_at += 1;
            write(&mut source, expires_at);
        }
    });
}

/// Each value names its expiry. The first is too large for a page of an export.
fn write(source: &mut Connection, expires_at: u64) {
    let mut writes = redis::pipe();
    for key in 0..KEYS {
        let padding = " ".repeat(if key == 0 { 300_000 } else { 0 });
        let value = format!("{expires_at}{padding}");
        writes.cmd("SET").arg((key, value, "EXAT", expires_at));
    }
    writes.exec(source).unwrap();
}

const KEYS: usize = 50;
const YEAR_2100: u64 = 4_102_444_800;
