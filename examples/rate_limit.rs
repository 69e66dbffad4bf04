//! A rate limiter with an ordinary Redis client. All nodes count together, whichever one a request goes to.
//!
//! ```sh
//! quorate dev --proxies 2
//! cargo run --example rate_limit -- 127.0.0.1:7384 127.0.0.1:7385
//! ```

#![expect(clippy::print_stdout, reason = "it shows its result")]

use redis::{Client, Connection, RedisResult};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes: Vec<String> = std::env::args().skip(1).collect();
    if nodes.is_empty() {
        return Err("usage: rate_limit ADDRESS...".into());
    }
    for node in nodes.iter().cycle().take(5) {
        let mut cache = Client::open(format!("redis://{node}"))?.get_connection()?;
        let verdict = if is_allowed(&mut cache, "ada")? {
            "allowed"
        } else {
            "refused"
        };
        println!("through {node}: {verdict}");
    }
    Ok(())
}

/// Allows three requests within a minute of the first one.
fn is_allowed(cache: &mut Connection, user: &str) -> RedisResult<bool> {
    let key = format!("requests:{user}");
    let (count,): (u64,) = redis::pipe()
        .atomic()
        .incr(&key, 1)
        .cmd("EXPIRE")
        .arg((&key, 60, "NX"))
        .ignore()
        .query(cache)?;
    Ok(count <= 3)
}
