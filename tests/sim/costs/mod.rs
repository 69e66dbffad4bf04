//! A command costs what it touches. These tests count bytes and round trips, and never real time.

mod allocated;
mod commands;
mod large;
mod limits;
mod listings;
mod pipelines;
mod round_trips;
mod small;

use std::time::Duration;

use tokio::time::sleep;

use self::allocated::ALLOCATED;
use crate::deployed::Deployed;
use crate::world::network::Weather;

/// What all nodes together have spent, in bytes.
#[derive(Debug, Clone, Copy)]
struct Cost {
    sent: usize,
    allocated: usize,
}

impl Cost {
    /// Background work now and then adds to one of two measurements.
    fn least(self, other: Self) -> Self {
        Self {
            sent: self.sent.min(other.sent),
            allocated: self.allocated.min(other.allocated),
        }
    }

    /// Whether it is at most logarithmically above the cost for a hundredth of the data.
    const fn is_near(self, small: Self) -> bool {
        self.sent <= 2 * small.sent + 4_000 && self.allocated <= 2 * small.allocated + 100_000
    }
}

impl Deployed {
    /// From now on no message is lost or overtaken.
    pub(crate) fn set_delay(&self, delay_ms: u64) {
        self.cluster().network.lock().weather = Weather {
            duplication: 0.0,
            delay_ms,
            jitter_ms: 0,
            stragglers: 0.0,
            ..Weather::losing(0.0)
        };
    }

    /// The cost of some work, and of what follows it at once.
    async fn cost<T>(&self, work: impl Future<Output = T>) -> (Cost, T) {
        let spent = async || {
            sleep(Duration::from_millis(3)).await;
            [self.cluster().network.lock().bytes, ALLOCATED.get()]
        };
        let before = spent().await;
        let result = Box::pin(work).await;
        let after = spent().await;
        (
            Cost {
                sent: after[0] - before[0],
                allocated: after[1] - before[1],
            },
            result,
        )
    }

    pub(crate) async fn must(&self, node: usize, commands: &str) -> String {
        let reply = self.send(node, commands).await;
        assert!(
            !is_error(&reply),
            "{commands:.200} through n{node}: {reply}"
        );
        reply
    }

    /// A home of a key that does not propose its updates, another member, and a proxy.
    fn doors(&self, key: &str) -> [usize; 3] {
        let places = self.places(key);
        [places[1], places[3], self.proxies[0]]
    }
}

fn is_error(reply: &str) -> bool {
    matches!(reply.as_bytes(), [b'-', b'A'..=b'Z', ..])
}

/// The commands for all these numbers, in which `#` stands for the number.
pub(crate) fn repeated(template: &str, numbers: std::ops::Range<usize>, separator: &str) -> String {
    Vec::from_iter(numbers.map(|number| template.replace('#', &format!("{number:06}"))))
        .join(separator)
}
