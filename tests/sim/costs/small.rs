//! What small requests cost: allocations, and messages between nodes.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::sleep;

use super::allocated::ALLOCATIONS;
use crate::bystanders::with_ring;
use crate::deployed::{Deployed, SECOND};

/// What all nodes together, and the simulator, spend on one request.
#[derive(Debug)]
struct RequestCost {
    allocations: f64,
    messages: f64,
}

/// A client that allocates nothing while it runs.
struct Client {
    stream: DuplexStream,
    /// One input for each round.
    inputs: Vec<Vec<u8>>,
    replies: Vec<u8>,
}

impl Deployed {
    /// Has several clients send `depth` commands at a time, which get this `reply`. `#` is a key that occurs only once.
    async fn request_cost(
        &self,
        node: usize,
        [clients, depth]: [u32; 2],
        [command, reply]: [&str; 2],
    ) -> RequestCost {
        let server = self.server(node).await.unwrap();
        let mut connections = Vec::new();
        for client in 0..clients {
            let line = |round, place| {
                command.replace('#', &format!("k{clients}.{depth}.{client}.{round}.{place}"))
                    + "\r\n"
            };
            let input = |round| String::from_iter((0..depth).map(|place| line(round, place)));
            connections.push(Client {
                stream: server.connect().await,
                inputs: (0..2 * ROUNDS)
                    .map(|round| input(round).into_bytes())
                    .collect(),
                replies: reply.repeat(depth as usize).into_bytes(),
            });
        }
        let spent = || (ALLOCATIONS.get(), self.cluster().network.lock().messages);
        // The first rounds let the buffers grow.
        join_all(connections.iter_mut().map(Client::run_rounds)).await;
        let before = spent();
        join_all(connections.iter_mut().map(Client::run_rounds)).await;
        let after = spent();
        let each = |count: u64| {
            f64::from(u32::try_from(count).unwrap()) / f64::from(ROUNDS * clients * depth)
        };
        RequestCost {
            allocations: each(after.0 - before.0),
            messages: each(after.1 - before.1),
        }
    }
}

impl Client {
    async fn run_rounds(&mut self) {
        let mut received = [0; 1_024];
        let received = &mut received[..self.replies.len()];
        for _ in 0..ROUNDS {
            self.stream
                .write_all(&self.inputs.pop().unwrap())
                .await
                .unwrap();
            self.stream.read_exact(received).await.unwrap();
            assert_eq!(*received, self.replies);
        }
    }
}

#[test]
fn a_request_that_needs_no_other_node_allocates_once_for_its_whole_input() {
    for members in [1, 3] {
        with_ring(0, members, &["keyspace_conflict="], async move |ring| {
            if members == 1 {
                ring.lose_proxies().await;
            }
            ring.set_delay(1);
            ring.must(0, "SET hot v").await;
            for _ in 0..20 {
                ring.must(0, "GET hot").await;
                sleep(Duration::from_millis(10)).await;
            }
            for depth in [1, 16] {
                let cost = ring
                    .request_cost(0, [50, depth], ["GET hot", "$1\r\nv\r\n"])
                    .await;
                assert!(
                    cost.allocations * f64::from(depth) < 1.5,
                    "{depth}: {cost:?}"
                );
            }
        });
    }
}

#[test]
fn requests_through_a_proxy_share_their_frames_and_allocate_a_few_times() {
    with_ring(0, 3, &["keyspace_local=plain:=off"], async |ring| {
        ring.set_delay(1);
        for (number, load) in [[50, 1], [50, 16]].into_iter().enumerate() {
            for (exchange, allocations_max) in [
                (["SET plain:# v", "+OK\r\n"], [8.0, 2.0]),
                (["GET plain:#", "$1\r\nv\r\n"], [11.0, 4.5]),
                (["SET # v", "+OK\r\n"], [8.0, 2.0]),
                // The records are from before the sessions, so two homes answer, and one settles them. The first reads take leases.
                (["GET #", "$1\r\nv\r\n"], [17.0, 9.7]),
            ] {
                // The standing grants that reads have caused run out.
                sleep(3 * SECOND).await;
                let cost = ring.request_cost(ring.proxies[0], load, exchange).await;
                assert!(
                    cost.allocations <= allocations_max[number] && cost.messages < 0.1,
                    "{load:?} {exchange:?}: {cost:?}"
                );
            }
        }
    });
}

const ROUNDS: u32 = 8;
