//! `quorate import` and `quorate export`, with Redis as the source and as the judge.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use redis::Commands;
use support::redis_server::Redis;
use support::transfer::{NO_REDIS, contents, fails, fill, run, succeeds, temporary};
use support::{Cluster, FEW_PARTITIONS, LONG_TIMEOUT, connect, skipped};

#[test]
fn data_is_equal_after_redis_quorate_file_and_redis() {
    let (Some(first), Some(last)) = (Redis::start(), Redis::start()) else {
        return skipped("import and export", NO_REDIS);
    };
    let cluster = Cluster::start(3, &[LONG_TIMEOUT, FEW_PARTITIONS]);
    let (_dir, file) = temporary("all.resp");
    let source = &mut connect(&first.address);
    fill(source);
    let expected = contents(source);
    run::<()>(&mut cluster.connect(0), "SET list another-type EX 5000");
    for _ in 0..2 {
        let text = succeeds(&cluster, 0, &format!("import redis://{}", first.address));
        assert!(
            text.contains(&format!("imported {} keys, 0 skipped", expected.len())),
            "{text}"
        );
    }
    succeeds(&cluster, 1, &format!("export {file}"));
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let mut pipe = Command::new("redis-cli");
    pipe.args(["-u", &format!("redis://{}", last.address), "--pipe"]);
    assert!(
        pipe.stdin(File::open(&file).unwrap())
            .output()
            .unwrap()
            .status
            .success()
    );
    assert!(contents(&mut connect(&last.address)) == expected);

    run::<()>(&mut cluster.connect(0), "FLUSHALL");
    let text = succeeds(&cluster, 2, &format!("import {file} --match l?st"));
    assert!(text.contains("imported 2 keys"), "{text}");
    succeeds(&cluster, 2, &format!("import {file}"));
    assert!(contents(&mut cluster.connect(0)) == expected);
}

#[test]
fn a_truncated_or_damaged_export_is_refused_before_anything_is_written() {
    let cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    let node = &mut cluster.connect(0);
    let (_dir, file) = temporary("all.resp");
    // More than one batch.
    let pairs = Vec::from_iter((0..1100).map(|number| (number, number)));
    pairs
        .chunks(100)
        .for_each(|pairs| node.mset::<_, _, ()>(pairs).unwrap());
    succeeds(&cluster, 0, &format!("export {file}"));
    run::<()>(node, "FLUSHALL");
    let whole = fs::read(&file).unwrap();
    let trailer = whole.iter().rposition(|&byte| byte == b'*').unwrap();
    for place in [
        0,
        20,
        whole.len() / 2,
        trailer - 3,
        trailer,
        whole.len() - 1,
    ] {
        let mut flipped = whole.clone();
        flipped[place] ^= 1;
        for bytes in [&whole[..place], &flipped[..]] {
            fs::write(&file, bytes).unwrap();
            fails(&cluster, &format!("import {file}"), "truncated or damaged");
        }
    }
    fs::write(
        &file,
        String::from_utf8(whole)
            .unwrap()
            .replace("export 1", "export 2"),
    )
    .unwrap();
    fails(&cluster, &format!("import {file}"), "format 2");
    assert_eq!(run::<u64>(node, "DBSIZE"), 0);
}

#[test]
fn a_backup_replaces_the_oldest_only_if_it_succeeds() {
    let cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    run::<()>(&mut cluster.connect(0), "SET a 1");
    let (dir, old) = temporary("quorate-20200101T000000Z.resp.zst");
    fs::write(&old, "").unwrap();
    let line = format!("export {} --compress --keep 1", dir.path().display());
    fails(
        &cluster,
        &format!("{line} --password-file {old}"),
        "no password",
    );
    assert!(fs::exists(&old).unwrap());
    assert!(succeeds(&cluster, 0, &line).contains("exported 1 keys"));
    assert!(!fs::exists(&old).unwrap() && dir.path().join("last-success.prom").exists());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
}
