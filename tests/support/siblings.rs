//! Keys whose concurrent writes are kept side by side.

use redis::{Connection, FromRedisValue, RedisResult};

pub const KEYSPACES: &str = "keyspace_conflict=cart:=siblings,views:=counter,tags:=set";

pub fn run<T: FromRedisValue>(on: &mut Connection, command: &str) -> RedisResult<T> {
    let words: Vec<&str> = command.split(' ').collect();
    redis::cmd(words[0]).arg(&words[1..]).query(on)
}

pub fn number(on: &mut Connection, command: &str) -> i64 {
    run(on, command).unwrap_or_else(|error| panic!("{command}: {error}"))
}

pub fn siblings(on: &mut Connection, key: &str) -> (String, Vec<String>) {
    run(on, &format!("QUORATE SGET {key}")).unwrap()
}
