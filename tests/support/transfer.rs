//! Imports and exports, and the data that they must keep.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::Command;

use redis::{Commands, Connection, FromRedisValue};
use tempfile::TempDir;

use crate::{Cluster, program, quorate};

pub fn gzipped(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Runs a line with the program as `$Q`, and the option that names the first node as `$NODE`.
pub fn shell(cluster: &Cluster, line: &str) -> (String, bool) {
    let output = Command::new("sh")
        .args(["-c", line])
        .env("Q", program().get_program())
        .env("NODE", format!("--node={}", cluster.nodes[0].resp))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (text, output.status.success())
}

/// All types, with and without expiry. The collections of database 15 need several pages.
pub fn fill(server: &mut Connection) {
    let binary = Vec::from_iter(0..=u8::MAX);
    for (database, length) in [(0, 3), (15, 1500)] {
        run::<()>(server, &format!("SELECT {database}"));
        let mut pipe = redis::pipe();
        pipe.set(&binary, &binary)
            .set("", "")
            .set("string", binary.repeat(length))
            .pexpire_at("string", 9_000_000_000_001);
        for number in 0..length {
            let element = [&binary, number.to_string().as_bytes()].concat();
            pipe.rpush("list", &element)
                .sadd("set", &element)
                .hset("hash", &element, number);
            pipe.zadd("zset", &element, format!("{number}.25"));
        }
        pipe.zadd("zset", "", "-inf")
            .pexpire_at("hash", 9_000_000_000_002)
            .exec(server)
            .unwrap();
    }
}

/// The type, expiry and elements of each key of each database.
pub type Contents = BTreeMap<(u32, Vec<u8>), (String, i64, Vec<Vec<u8>>)>;

pub fn contents(server: &mut Connection) -> Contents {
    let mut all = Contents::new();
    for database in (0..16).rev() {
        run::<()>(server, &format!("SELECT {database}"));
        for key in run::<Vec<Vec<u8>>>(server, "KEYS *") {
            let kind: String = redis::cmd("TYPE").arg(&key).query(server).unwrap();
            let expiry = redis::cmd("PEXPIRETIME").arg(&key).query(server).unwrap();
            let mut items: Vec<Vec<u8>> = match &*kind {
                "string" => vec![server.get(&key).unwrap()],
                "list" => server.lrange(&key, 0, -1).unwrap(),
                "set" => server.smembers(&key).unwrap(),
                "hash" => server.hgetall(&key).unwrap(),
                "stream" => {
                    let all = redis::cmd("XRANGE")
                        .arg(&key)
                        .arg(&["-", "+"])
                        .query(server);
                    let entries: Vec<(Vec<u8>, Vec<Vec<u8>>)> = all.unwrap();
                    Vec::from_iter(
                        entries
                            .into_iter()
                            .flat_map(|(id, fields)| [vec![id], fields].concat()),
                    )
                }
                _ => server.zrange_withscores(&key, 0, -1).unwrap(),
            };
            match &*kind {
                "set" => items.sort(),
                "hash" => items.as_chunks_mut::<2>().0.sort(),
                _ => {}
            }
            all.insert((database, key), (kind, expiry, items));
        }
    }
    all
}

pub fn run<T: FromRedisValue>(server: &mut Connection, line: &str) -> T {
    redis::Cmd::new()
        .arg(Vec::from_iter(line.split(' ')))
        .query(server)
        .expect(line)
}

pub fn transfer(cluster: &Cluster, node: usize, line: &str) -> (String, bool) {
    let output = quorate(&Vec::from_iter(
        line.split(' ').chain(["--node", &cluster.nodes[node].resp]),
    ));
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!text.contains(SECRET), "{text}");
    (text, output.status.success())
}

pub fn succeeds(cluster: &Cluster, node: usize, line: &str) -> String {
    let (text, is_done) = transfer(cluster, node, line);
    assert!(is_done, "{line}: {text}");
    text
}

pub fn fails(cluster: &Cluster, line: &str, reason: &str) {
    let (text, is_done) = transfer(cluster, 0, line);
    assert!(!is_done && text.contains(reason), "{reason}: {text}");
}

pub fn temporary(name: &str) -> (TempDir, String) {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join(name).display().to_string();
    (dir, path)
}

pub const SECRET: &str = "open-sesame";

pub const NO_REDIS: &str = "redis-server is not installed";
