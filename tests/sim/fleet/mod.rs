//! What applications see while pods come and go, members are maintained, and discovery is outdated.

mod drains;
mod hints;
mod long_replies;
mod messages;
mod optimistic;
mod overload;
mod overrides;
mod proxies;
mod queues;
mod replicas;
mod tracking;
mod two_rings;
mod watches;

use quorate::cluster::status::Departure;
use quorate::front::resp_server::RespServer;
use quorate::resp::decode;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{sleep, timeout};

use crate::cluster::Memory;
use crate::deployed::{Deployed, SECOND, words};

/// A connection that stays open.
pub(crate) struct Listener {
    stream: DuplexStream,
    input: Vec<u8>,
}

impl Listener {
    /// Connects, and waits for the replies to these commands, which are separated by semicolons.
    async fn after(server: &RespServer, commands: &str) -> Self {
        let mut listener = Self {
            stream: server.connect().await,
            input: Vec::new(),
        };
        for command in commands.split(';') {
            listener
                .stream
                .write_all(format!("{command}\r\n").as_bytes())
                .await
                .unwrap();
            let reply = listener.next().await;
            assert!(!reply.starts_with('-'), "{command}: {reply}");
        }
        listener
    }

    /// The replies to a pipeline.
    pub(crate) async fn pipeline(&mut self, commands: &str) -> Vec<String> {
        self.stream
            .write_all((commands.replace(';', "\r\n") + "\r\n").as_bytes())
            .await
            .unwrap();
        self.replies(commands.split(';').count()).await
    }

    /// So many further replies.
    pub(crate) async fn replies(&mut self, count: usize) -> Vec<String> {
        let mut replies = Vec::new();
        for _ in 0..count {
            replies.push(self.next().await);
        }
        replies
    }

    async fn next(&mut self) -> String {
        self.try_next().await.expect("the connection is open")
    }

    async fn try_next(&mut self) -> Option<String> {
        loop {
            if let Some((_, length)) = decode(&self.input).unwrap() {
                return Some(words(self.input.drain(..length).as_slice()));
            }
            self.stream
                .read_buf(&mut self.input)
                .await
                .ok()
                .filter(|count| *count > 0)?;
        }
    }

    /// Sends a command, unless the connection has ended.
    pub(crate) async fn begin(&mut self, command: &str) {
        drop(
            self.stream
                .write_all(format!("{command}\r\n").as_bytes())
                .await,
        );
    }

    /// The last word of each message that has arrived.
    pub(crate) async fn received(&mut self) -> Vec<String> {
        let mut all = Vec::new();
        while let Ok(message) = timeout(SECOND / 100, self.next()).await {
            all.extend(message.rsplit(' ').next().map(str::to_owned));
        }
        all
    }
}

impl Deployed {
    pub(crate) async fn listen(&self, node: usize, commands: &str) -> Listener {
        Listener::after(&self.server(node).await.unwrap(), commands).await
    }

    /// As the `preStop` hook does.
    async fn depart(&self, node: usize) {
        let status = self.cluster().status(node).unwrap().clone();
        let leaving = async {
            while status.ring_admin().depart().await != Departure::Left {
                sleep(SECOND / 100).await;
            }
        };
        timeout(120 * SECOND, leaving)
            .await
            .expect("the node leaves");
    }

    fn restart(&self, node: usize, memory: &Memory) {
        self.cluster_mut().crash(node);
        self.cluster_mut().start_node(node, memory);
    }

    pub(crate) fn start_spare(&self) {
        self.cluster_mut().nodes[self.spare].is_dead = false;
        self.cluster_mut().start_node(self.spare, &Memory::Nothing);
    }

    fn epoch(&self) -> u64 {
        self.cluster()
            .status(0)
            .unwrap()
            .coordinator
            .view()
            .version()
    }

    async fn write_keys(&self, node: usize, value: &str) {
        for key in 0..KEYS {
            assert_eq!(self.send(node, &format!("SET k{key} {value}")).await, "OK");
        }
    }

    async fn assert_keys(&self, node: usize, value: &str) {
        for key in 0..KEYS {
            assert_eq!(
                self.send(node, &format!("GET k{key}")).await,
                value,
                "k{key} through n{node}"
            );
        }
    }
}

const KEYS: usize = 60;
const CONTINUES: &[&str] = &["on_loss=continue", "auto_remove_after=10s"];
