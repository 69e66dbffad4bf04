//! The image of a single node, which has no peer to make up for a flaw.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use redis::Commands;
use support::images::{KEYS, SEALED, fill, kept, retried, single};
use support::{Mounted, PATIENCE, eventually, skipped};

#[test]
#[ignore = "slow without optimisation"]
fn a_single_node_keeps_its_records_even_through_a_failed_start() {
    let (mut cluster, data) = single("persist=shutdown");
    let members = Vec::from_iter(0..20_000);
    let () = cluster.connect(0).sadd("large", &members).unwrap();
    cluster.end(0);
    assert_eq!(
        fs::metadata(data.join(SEALED))
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    let taken = TcpListener::bind(&cluster.nodes[0].resp).unwrap();
    cluster.restart(0);
    cluster.await_end(0);
    drop(taken);
    cluster.restart(0);
    assert_eq!(kept(&cluster), KEYS);
    assert_eq!(
        retried(|| cluster.connect(0).scard::<_, usize>("large")),
        members.len()
    );
    assert!((1..3_600).contains(&retried(|| cluster.connect(0).ttl::<_, i64>(0))));
    eventually("the image is removed", PATIENCE, || {
        !data.join("image").exists()
    });
}

#[test]
#[ignore = "slow: real processes"]
fn a_flawed_image_is_reported_and_gives_no_wrong_value() {
    let (mut cluster, data) = single("persist=shutdown");
    let mut start_with = |message: &str, age_max, alter: fn(&mut Vec<u8>)| {
        fill(&cluster);
        cluster.end(0);
        let mut image = fs::read(data.join(SEALED)).unwrap();
        alter(&mut image);
        fs::write(data.join(SEALED), &image).unwrap();
        cluster.restart_with(0, &[("QUORATE_RESTORE_MAX_AGE", age_max)]);
        let kept = kept(&cluster);
        let message = format!("file `{SEALED}` in the data directory {message}");
        assert!(
            cluster
                .doctor(0)
                .0
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
                .contains(&message),
            "{message}"
        );
        assert!(cluster.log(0).contains(&message));
        assert!(fs::read(data.join("image.rejected")).unwrap() == image);
        kept
    };
    let flip = |image: &mut Vec<u8>| {
        let at = image
            .windows(8)
            .position(|bytes| bytes == b"........")
            .unwrap();
        image[at] ^= 1;
    };
    assert!((KEYS * 9 / 10..KEYS).contains(&start_with("is damaged at", "10m", flip)));
    assert!(
        (1..KEYS).contains(&start_with("is truncated", "10m", |image| image
            .truncate(image.len() / 2)))
    );
    assert_eq!(
        start_with("is damaged, or of a later version", "10m", |image| image
            [8] +=
            1),
        0
    );
    let foreign = |image: &mut Vec<u8>| {
        *image = fs::read(
            Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus-seeds/image/format-1"),
        )
        .unwrap();
    };
    assert_eq!(start_with("belongs to another", "10m", foreign), 0);
    assert_eq!(
        start_with("is too old", "1s", |_| std::thread::sleep(
            Duration::from_secs(2)
        )),
        0
    );
}

#[test]
#[ignore = "slow: real processes"]
fn a_full_disk_is_reported_and_leaves_no_image() {
    let (mut cluster, data) = single("persist=shutdown");
    cluster.kill(0);
    if !Command::new("mount")
        .args(["-t", "tmpfs", "-o", "size=80m", "tmpfs"])
        .arg(&data)
        .output()
        .is_ok_and(|of| of.status.success())
    {
        return skipped("an image on a full disk", "cannot mount a tmpfs");
    }
    let _mounted = Mounted(data.clone());
    cluster.restart(0);
    fill(&cluster);
    fs::write(data.join("filler"), vec![0; 80 << 20]).unwrap_err();
    cluster.end(0);
    assert!(
        cluster
            .log(0)
            .lines()
            .any(|line| line.contains("image.new") && line.contains("No space left"))
    );
    assert!(!data.join("image.new").exists());
    fs::remove_file(data.join("filler")).unwrap();
    cluster.restart(0);
    assert_eq!(kept(&cluster), 0);
}
