//! Lets the blocking Redis library talk to simulated nodes. Time passes only while a test waits for a reply.

use std::time::Duration;

use quorate::resp::decode;
use redis::{ConnectionLike, FromRedisValue, RedisResult, ToRedisArgs, Value};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use crate::deployed::{Deployed, SECOND};
use crate::run::with_runtime;

/// The running nodes of a layout.
pub(super) struct Nodes<'a> {
    runtime: &'a Runtime,
    pub(super) ring: Deployed,
    /// The nodes that clients use, in the order of their numbers for [`Self::connect`].
    doors: Vec<usize>,
}

/// A Redis client's connection.
pub(super) struct Connection<'a> {
    runtime: &'a Runtime,
    stream: DuplexStream,
    input: Vec<u8>,
}

/// Runs a test on a single node, and twice on five members with two proxies: there, node 0 is a proxy and then a member.
pub(super) fn in_each_layout(settings: &'static [&str], test: fn(&Nodes<'_>)) {
    with_nodes(1, &[0], settings, test);
    with_nodes(5, &[5, 0, 6, 1, 2, 3, 4], settings, test);
    with_nodes(5, &[0, 5, 1, 2, 3, 4, 6], settings, test);
}

/// Runs a test on so many members. The numbers of the two proxies follow theirs.
pub(super) fn with_nodes(
    members: u8,
    doors: &'static [usize],
    settings: &'static [&str],
    test: fn(&Nodes<'_>),
) {
    println!("{members} members, through nodes {doors:?}");
    with_runtime(0, move |runtime| {
        let ring = runtime.block_on(Box::pin(Deployed::start(0, members, None, settings)));
        // A home that runs a script asks its own server about the node.
        for node in 0..ring.spare {
            runtime.block_on(Box::pin(ring.server(node)));
        }
        test(&Nodes {
            runtime,
            ring,
            doors: doors.to_vec(),
        });
    });
}

impl<'a> Nodes<'a> {
    /// Connects to a node. Numbers beyond the last node begin again with the first.
    pub(super) fn connect(&self, number: usize) -> Connection<'a> {
        let node = self.doors[number % self.doors.len()];
        let connecting = async { self.ring.server(node).await.unwrap().connect().await };
        Connection {
            runtime: self.runtime,
            stream: self.runtime.block_on(Box::pin(connecting)),
            input: Vec::new(),
        }
    }

    /// One connection to each node.
    pub(super) fn connect_all(&self) -> Vec<Connection<'a>> {
        Vec::from_iter((0..self.doors.len()).map(|number| self.connect(number)))
    }

    pub(super) fn wait(&self, time: Duration) {
        self.runtime.block_on(sleep(time));
    }
}

impl Connection<'_> {
    /// Sends a command, which must succeed.
    pub(super) fn call<T: FromRedisValue>(&mut self, words: impl ToRedisArgs) -> T {
        redis::Cmd::new().arg(words).query(self).unwrap()
    }

    /// Sends a command whose words are separated by spaces.
    pub(super) fn run<T: FromRedisValue>(&mut self, line: &str) -> RedisResult<T> {
        let words = Vec::from_iter(line.split(' '));
        redis::Cmd::new().arg(words).query(self)
    }

    /// Waits for the next reply or message.
    pub(super) fn receive(&mut self) -> RedisResult<Value> {
        loop {
            if let Some((_, length)) = decode(&self.input).unwrap() {
                return redis::parse_redis_value(self.input.drain(..length).as_slice());
            }
            let reading = timeout(30 * SECOND, self.stream.read_buf(&mut self.input));
            let count = self.runtime.block_on(reading).expect("a reply")?;
            assert_ne!(count, 0, "the node has closed the connection");
        }
    }
}

impl ConnectionLike for Connection<'_> {
    fn req_packed_command(&mut self, command: &[u8]) -> RedisResult<Value> {
        self.runtime.block_on(self.stream.write_all(command))?;
        self.receive()
    }

    fn req_packed_commands(
        &mut self,
        commands: &[u8],
        offset: usize,
        count: usize,
    ) -> RedisResult<Vec<Value>> {
        self.runtime.block_on(self.stream.write_all(commands))?;
        let replies: RedisResult<Vec<_>> = (0..offset + count).map(|_| self.receive()).collect();
        Ok(replies?.split_off(offset))
    }

    fn get_db(&self) -> i64 {
        0
    }

    fn check_connection(&mut self) -> bool {
        self.run::<()>("PING").is_ok()
    }

    fn is_open(&self) -> bool {
        true
    }
}
