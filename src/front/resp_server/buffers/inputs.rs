//! Memory of incomplete commands, for all clients together.
//!
//! Each client may have one request of maximum size, and there may be many clients. Beyond a limit, the clients with
//! the largest incomplete commands are closed, so that the others can continue. But one client at a time may have a command
//! that is too large for that limit, if the free memory of the node holds it and its copies.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

use crate::resp_server::clients::{Client, Clients};
use quorate_env::{ByteBudget, BytePermit, ByteSemaphore};
use quorate_net::{LARGE_BYTES, Reservation};

/// Counts the input memory of all clients.
#[derive(Debug)]
pub(crate) struct Inputs {
    /// The input bytes of all clients. This budget only counts: the limit is a setting, which the callers pass in.
    held: ByteBudget,
    /// One permit, for the client that gets the next free memory for a large request. The others wait in order of
    /// arrival.
    next: Semaphore,
    /// How many clients have got memory after a wait.
    served: AtomicUsize,
    /// Turns to receive long arguments, each a part of the limit.
    turns: ByteSemaphore,
    /// One permit, for the client whose command is not counted in `held`.
    outsize: Semaphore,
}

/// What the command that a client is sending takes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unfinished {
    /// The memory of the command now, besides the buffer.
    pub(crate) bookkeeping_bytes: usize,
    /// Whether the free memory holds it with all its copies, if it runs alone.
    pub(crate) fits_alone: bool,
    /// Whether the command would take a node that cannot evict past its limit.
    pub(crate) is_beyond_memory: bool,
}

/// The input memory of one client, until this is dropped.
#[derive(Debug)]
pub(crate) struct HeldInput<'a> {
    inputs: &'a Inputs,
    clients: &'a Clients,
    client: Arc<Client>,
    bytes: usize,
    /// The room for the large argument that is arriving.
    pub(crate) announced: Reservation,
    /// The client's turn to receive a long argument, and how many bytes of input it had when last checked.
    turn: Option<(Option<BytePermit>, usize)>,
    outsize: Option<SemaphorePermit<'a>>,
    /// See [`Self::on_queue`].
    queue_magnitude: Option<u32>,
}

impl Default for Inputs {
    fn default() -> Self {
        Self {
            held: ByteBudget::fixed(usize::MAX),
            next: Semaphore::new(1),
            served: AtomicUsize::new(0),
            turns: ByteSemaphore::fixed(TURN_PARTS),
            outsize: Semaphore::new(1),
        }
    }
}

impl Inputs {
    /// Bytes of all clients.
    pub(crate) fn held(&self) -> usize {
        self.held.bytes()
    }

    /// Waits for a turn, unless nobody has got one for a while.
    async fn while_moving<T>(&self, turn: impl Future<Output = T>) -> Option<T> {
        let mut turn = pin!(turn);
        for _ in 0..ROOM_WAITS_MAX {
            let before = self.served.load(Ordering::Relaxed);
            if let Ok(turn) = timeout(STANDSTILL_MAX, turn.as_mut()).await {
                self.served.fetch_add(1, Ordering::Relaxed);
                return Some(turn);
            }
            if self.served.load(Ordering::Relaxed) == before {
                break;
            }
        }
        None
    }
}

impl<'a> HeldInput<'a> {
    pub(crate) fn new(inputs: &'a Inputs, clients: &'a Clients, client: Arc<Client>) -> Self {
        Self {
            inputs,
            clients,
            client,
            bytes: 0,
            announced: Reservation::default(),
            turn: None,
            outsize: None,
            queue_magnitude: None,
        }
    }

    /// Sets how much the client holds. Returns false if it must be closed, because all clients together hold too much
    /// and this one is among the largest.
    pub(crate) fn set(&mut self, bytes: usize, all_max: usize) -> bool {
        if bytes == self.bytes {
            return !self.client.is_over_input();
        }
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.client.set_input_bytes(bytes);
        let change = bytes.abs_diff(before);
        if bytes < before {
            self.inputs.held.release(change);
        } else if self.inputs.held.add(change) + change > all_max {
            self.clients.close_largest(all_max);
        }
        !self.client.is_over_input()
    }

    /// How much of a command with a buffer of this size counts towards the limit: nothing, once it has waited for its turn to
    /// use the free memory. `None`: it fits into neither.
    pub(crate) async fn counted(
        &mut self,
        buffer_bytes: usize,
        command: Unfinished,
        all_max: usize,
    ) -> Option<usize> {
        let bytes = buffer_bytes + command.bookkeeping_bytes;
        if bytes <= all_max / 2 || !command.fits_alone || command.is_beyond_memory {
            self.outsize = None;
            return (bytes <= all_max && !command.is_beyond_memory).then_some(bytes);
        }
        let inputs = self.inputs;
        if self.outsize.is_none() && inputs.held().saturating_sub(self.bytes) + bytes > all_max {
            let turn = Box::pin(inputs.while_moving(inputs.outsize.acquire())).await;
            self.outsize = turn.and_then(Result::ok);
        }
        Some(if self.outsize.is_some() { 0 } else { bytes })
    }

    /// Notes the size of the queued commands. Returns whether it is large, and has reached another power of two.
    pub(crate) fn on_queue(&mut self, bytes: usize) -> bool {
        let magnitude = (bytes / LARGE_BYTES).checked_ilog2();
        std::mem::replace(&mut self.queue_magnitude, magnitude) < magnitude
    }

    /// Waits until there is room for `more` bytes, in order of arrival. But only while the queue moves, and not for ever:
    /// other clients may never complete their large requests.
    pub(crate) async fn wait_for_room(&self, more: usize, all_max: usize) {
        if self.has_room(more, all_max) && self.inputs.next.available_permits() > 0 {
            return;
        }
        let room = async {
            let _next = self.inputs.next.acquire().await;
            while !self.has_room(more, all_max) {
                sleep(ROOM_WAIT).await;
            }
        };
        self.inputs.while_moving(room).await;
    }

    /// Waits until this client may receive `more` bytes of a long argument, after the `arrived` ones. Those whose commands
    /// arrive or wait to be run share a quarter of the limit. The others are not read from, so that they need not be closed.
    pub(crate) async fn wait_for_turn(&mut self, arrived: usize, more: usize, all_max: usize) {
        if self.turn.is_some() {
            return;
        }
        let parts = more.saturating_mul(TURN_PARTS) / (all_max / 4).max(1);
        let turns = &self.inputs.turns;
        let turn = match turns.try_acquire(parts) {
            Some(turn) => Some(turn),
            None => Box::pin(self.inputs.while_moving(turns.acquire(parts))).await,
        };
        self.turn = Some((turn, arrived));
    }

    /// Records how many bytes of input the client has. Fewer than before means that a command has run, which ends the
    /// client's turn.
    pub(crate) fn on_input(&mut self, arrived: usize) {
        match &mut self.turn {
            Some((_, before)) if arrived >= *before => *before = arrived,
            turn => *turn = None,
        }
    }

    fn has_room(&self, more: usize, all_max: usize) -> bool {
        let all = self.inputs.held();
        let others = all.saturating_sub(self.bytes);
        // The last quarter is for small requests.
        others <= all_max / 2 || all.saturating_add(more) <= all_max / 4 * 3
    }

    /// Whether memory is short, so that empty buffers should be freed.
    pub(crate) fn is_tight(&self, all_max: usize) -> bool {
        self.inputs.held() > all_max / 2
    }
}

impl Drop for HeldInput<'_> {
    fn drop(&mut self) {
        self.set(0, usize::MAX);
    }
}

/// The number of units into which the memory for turns is divided, whatever the limit is.
const TURN_PARTS: usize = 64 * 1024 * 1024;
/// The pause between two checks for room: about the time that a large value takes on a fast link.
const ROOM_WAIT: Duration = Duration::from_millis(20);
/// How long a client waits in a queue that does not move: enough for many large requests.
const STANDSTILL_MAX: Duration = Duration::from_secs(10);
/// The longest wait in a queue that moves, in multiples of [`STANDSTILL_MAX`]: a minute in all.
const ROOM_WAITS_MAX: usize = 6;
/// Time to write one line to a client that may not be reading.
pub(crate) const EXPLAIN_MAX: Duration = Duration::from_millis(10);
/// How long a client that is closed for its input may go on sending. It reads the reason only afterwards.
pub(crate) const DISCARD_MAX: Duration = Duration::from_secs(1);

/// The commands of a `MULTI` are in its queue, in the values that they write, in the decision and in the unlocks.
pub(crate) const QUEUED_COPIES: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::Millis;

    #[test]
    fn the_largest_clients_are_closed_and_the_others_continue() {
        let inputs = Inputs::default();
        let clients = Clients::default();
        let hold = |name: &str| {
            let client = clients.register(name.to_owned(), String::new(), Millis(0));
            HeldInput::new(&inputs, &clients, client)
        };
        let mut small = hold("a");
        let mut large = hold("b");
        let mut larger = hold("c");
        assert!(small.set(10, 100) && large.set(40, 100) && larger.set(50, 100));
        // One byte over the limit: the largest client is closed, not the one that went over it.
        assert!(small.set(11, 100));
        assert!(!larger.set(50, 100) && large.set(40, 100));
        assert!(*larger.client.killed().borrow() && !*large.client.killed().borrow());
        // What a closed client still holds no longer counts.
        assert!(small.set(20, 100) && large.set(41, 100));
        drop(larger);
        assert_eq!(inputs.held(), 61);
        assert!(!large.set(90, 100) && small.set(20, 100));
        drop((small, large));
        assert_eq!(inputs.held(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn one_command_at_a_time_may_use_the_free_memory() {
        let inputs = Inputs::default();
        let clients = Clients::default();
        let [mut first, mut second] = ["a", "b"].map(|name| {
            let client = clients.register(name.to_owned(), String::new(), Millis(0));
            HeldInput::new(&inputs, &clients, client)
        });
        let command = |fits_alone| Unfinished {
            bookkeeping_bytes: 10,
            is_beyond_memory: false,
            fits_alone,
        };
        assert_eq!(first.counted(90, command(true), 100).await, Some(100));
        assert_eq!(first.counted(91, command(false), 100).await, None);
        assert_eq!(first.counted(300, command(true), 100).await, Some(0));
        // The first one is never completed.
        assert_eq!(second.counted(300, command(true), 100).await, Some(310));
        let finish = async {
            sleep(Duration::from_secs(1)).await;
            first.counted(0, command(true), 100).await
        };
        let both = tokio::join!(second.counted(300, command(true), 100), finish);
        assert_eq!(both, (Some(0), Some(10)));
    }

    /// Finding S4: twenty clients with values of 16 MiB each were closed because of their total.
    #[tokio::test(start_paused = true)]
    async fn a_large_request_waits_for_those_before_it_but_not_for_ever() {
        let inputs = Inputs::default();
        let clients = Clients::default();
        let hold = |name: &str| {
            let client = clients.register(name.to_owned(), String::new(), Millis(0));
            HeldInput::new(&inputs, &clients, client)
        };
        let mut first = hold("a");
        let mut second = hold("b");
        let mut third = hold("c");
        let now = || quorate_env::Clock::monotonic(&quorate_env::SystemClock);
        let start = now();
        assert!(first.set(60, 100));
        // A single client may always continue.
        first.wait_for_room(100, 100).await;
        assert!(second.set(5, 100) && third.set(5, 100));
        second.wait_for_room(5, 100).await;
        assert_eq!(now(), start);
        let finish = async {
            sleep(Duration::from_secs(1)).await;
            assert!(first.set(1, 100));
        };
        tokio::join!(second.wait_for_room(40, 100), finish);
        assert!((1_000..1_100).contains(&(now() - start).as_millis()));
        assert!(second.set(60, 100));
        // The second client never completes its request.
        third.wait_for_room(60, 100).await;
        assert!((now() - start).as_secs() <= 11);
    }

    /// Regression test: on a busy machine, the last clients of a queue gave up together, and were closed.
    #[tokio::test(start_paused = true)]
    async fn no_client_is_closed_while_the_queue_moves() {
        let inputs = Inputs::default();
        let clients = Clients::default();
        let send = async |number: u8| {
            let client = clients.register(number.to_string(), String::new(), Millis(0));
            let mut held = HeldInput::new(&inputs, &clients, client);
            held.wait_for_room(60, 100).await;
            assert!(held.set(60, 100));
            sleep(STANDSTILL_MAX / 3).await;
            assert!(held.set(60, 100));
        };
        futures_util::future::join_all((0..10).map(send)).await;
    }

    /// Regression test: of many clients that waited, one could be unlucky for ten seconds.
    #[tokio::test(start_paused = true)]
    async fn a_client_that_comes_later_does_not_get_the_room_first() {
        let inputs = Inputs::default();
        let clients = Clients::default();
        let hold = |name: &str| {
            let client = clients.register(name.to_owned(), String::new(), Millis(0));
            HeldInput::new(&inputs, &clients, client)
        };
        let mut first = hold("a");
        let mut second = hold("b");
        let third = hold("c");
        assert!(first.set(70, 100));
        let has_second = std::cell::Cell::new(false);
        let wait = async {
            second.wait_for_room(30, 100).await;
            assert!(second.set(70, 100));
            has_second.set(true);
            sleep(Duration::from_secs(1)).await;
            assert!(second.set(0, 100));
        };
        let come_later = async {
            // Between two checks of the client that waits.
            sleep(ROOM_WAIT / 2).await;
            assert!(first.set(0, 100));
            third.wait_for_room(30, 100).await;
            assert!(has_second.get());
        };
        tokio::join!(wait, come_later);
    }
}
