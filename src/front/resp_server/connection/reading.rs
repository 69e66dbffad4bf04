//! Reads what a client sends.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BufMut;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;
use tracing::debug;

use crate::resp_server::buffers::inputs::{HeldInput, Unfinished};
use crate::resp_server::buffers::output::BUFFER_BYTES_KEPT;
use quorate_core::model::MemoryLimit;
use quorate_env::give_way;
use quorate_net::LARGE_BYTES;

/// How to wait for the next input.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reading {
    /// How long to wait for input; zero: no limit.
    pub(crate) wait_max: Duration,
    /// Memory of the commands that the connection has queued.
    pub(crate) queued_bytes: usize,
    pub(super) unfinished: Unfinished,
    /// Limit for the memory of all connections.
    pub(super) all_bytes_max: usize,
    /// How many bytes of the current argument have not arrived.
    pub(super) missing_bytes: usize,
}

/// The result of waiting for input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HasRead {
    Some,
    End,
    TooLate,
    /// All clients together hold too much, and this one is among the largest.
    TooMuch,
    /// The node has no room for this command, even if it is the only one.
    NoRoom,
}

/// Reads what has arrived, after a `pause` if there is one. It reads a large value in parts, so that other connections can
/// run in between.
pub(crate) async fn read(
    input: &mut Vec<u8>,
    held: &mut HeldInput<'_>,
    pause: &mut Option<BoxFuture<'_, ()>>,
    reading: Reading,
    memory: &Arc<MemoryLimit>,
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<HasRead> {
    if let Some(paused) = pause {
        paused.await;
        *pause = None;
    }
    give_way();
    let is_large = input.capacity() > 2 * BUFFER_BYTES_KEPT;
    if input.is_empty() && (is_large || held.is_tight(reading.all_bytes_max)) {
        // The memory of a large value must not stay allocated until the connection ends.
        *input = Vec::new();
    }
    held.on_input(input.len());
    let spare = input.capacity() - input.len();
    if reading.missing_bytes >= LONG_ARGUMENT_BYTES && reading.missing_bytes > spare {
        // The buffer doubles. A large argument waits once more, for all of its memory.
        let more = 2 * reading.missing_bytes.min(LARGE_BYTES);
        held.wait_for_turn(input.len(), more, reading.all_bytes_max)
            .await;
    }
    let has_queue_doubled = held.on_queue(reading.queued_bytes);
    if is_to_fit(input, reading.missing_bytes) {
        held.wait_for_room(reading.missing_bytes, reading.all_bytes_max)
            .await;
        held.announced
            .begin(memory.announce(reading.missing_bytes))
            .await;
    } else if (input.len() >= LARGE_BYTES && spare < READ_BYTES_MIN) || has_queue_doubled {
        // The commands may grow as much again, and are then copied.
        let coming =
            4 * (input.len() + reading.queued_bytes) + reading.unfinished.bookkeeping_bytes;
        held.announced.begin(memory.announce_work(coming)).await;
    } else if reading.missing_bytes < LARGE_BYTES {
        held.announced.end();
    }
    let part = make_room(input, reading.missing_bytes);
    let counted = held.counted(input.capacity(), reading.unfinished, reading.all_bytes_max);
    let Some(bytes) = counted.await else {
        return Ok(HasRead::NoRoom);
    };
    if !held.set(bytes + reading.queued_bytes, reading.all_bytes_max) {
        return Ok(HasRead::TooMuch);
    }
    let has_read = |bytes: usize| match bytes {
        0 => HasRead::End,
        _ => HasRead::Some,
    };
    let wait_max = reading.wait_max;
    let mut part = input.limit(part);
    let mut read = pin!(stream.read_buf(&mut part));
    let read = poll_fn(|context| {
        held.announced.poll_expiry(context);
        read.as_mut().poll(context)
    });
    if wait_max.is_zero() {
        return Ok(has_read(read.await?));
    }
    match timeout(wait_max, read).await {
        Ok(read) => Ok(has_read(read?)),
        Err(_) => {
            debug!("closed a connection that was idle for too long");
            Ok(HasRead::TooLate)
        }
    }
}

/// Makes room for the next input, and returns how much to read at once. The total time is proportional to the input,
/// because the buffer at least doubles each time that it is moved.
fn make_room(input: &mut Vec<u8>, missing: usize) -> usize {
    let spare = input.capacity() - input.len();
    if input.len() < LARGE_BYTES {
        // Doubles the buffer, so that it stays small for idle connections.
        let room = input.capacity().clamp(READ_BYTES_MIN, BUFFER_BYTES_KEPT);
        input.reserve(room);
        return READ_BYTES_MAX;
    }
    // Reads little beyond a large argument: those bytes are copied when the argument is taken out.
    let part = missing.clamp(BEHIND_BYTES_MAX, READ_BYTES_MAX);
    if is_to_fit(input, missing) {
        input.reserve_exact(missing + BEHIND_BYTES_MAX);
    } else if spare < READ_BYTES_MIN {
        input.reserve(part);
    }
    part.min(input.capacity() - input.len())
}

/// Whether to make room for the whole argument at once. A client may announce more than it sends, so a part of it must
/// have arrived before.
fn is_to_fit(input: &Vec<u8>, missing: usize) -> bool {
    let has_come = input.len();
    let is_likely = has_come >= LARGE_BYTES && has_come >= missing / ANNOUNCED_PER_SENT;
    is_likely && missing >= has_come && input.capacity() - has_come < READ_BYTES_MIN
}

/// The least room for a read: enough for a pipeline of small commands, and for an idle connection.
const READ_BYTES_MIN: usize = 2 * 1024;
/// From this length on, clients take turns if their arguments do not fit into memory together.
const LONG_ARGUMENT_BYTES: usize = 4 * 1024;
/// The largest part of a value to read at once: it takes some hundredths of a millisecond.
const READ_BYTES_MAX: usize = 128 * 1024;
const BEHIND_BYTES_MAX: usize = 16 * 1024;
/// How many bytes of an argument are allocated in advance for each byte received. After one MiB of a value of 16 MiB,
/// there is room for all of it.
const ANNOUNCED_PER_SENT: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    /// Appends what a stream would, and counts how often the buffer is moved.
    fn fill(input: &mut Vec<u8>, bytes: usize, missing: impl Fn(usize) -> usize) -> usize {
        let mut grown = 0;
        while input.len() < bytes {
            let before = input.capacity();
            let part = make_room(input, missing(input.len()));
            grown += usize::from(input.capacity() != before);
            assert!((1..=READ_BYTES_MAX).contains(&part));
            let part = part.min(input.capacity() - input.len());
            input.resize(input.len() + part.min(bytes - input.len()), 0);
        }
        grown
    }

    /// Finding S4: a value was read megabytes at a time, into a buffer that was moved again and again.
    #[test]
    fn a_large_value_is_read_in_parts_into_a_buffer_that_fits_it() {
        const BYTES: usize = 16 * 1024 * 1024;
        let mut input = Vec::new();
        let grown = fill(&mut input, BYTES, |has_come| BYTES - has_come);
        assert!(grown <= 12, "{grown}");
        assert!(input.capacity() <= BYTES + BEHIND_BYTES_MAX);
        // Many small arguments: the total length is not known in advance.
        let mut input = Vec::new();
        let grown = fill(&mut input, BYTES, |_| 10);
        assert!(grown <= 16, "{grown}");
    }

    #[test]
    fn announced_bytes_that_do_not_arrive_take_no_memory() {
        let mut input = Vec::new();
        fill(&mut input, 100_000, |_| 1 << 40);
        assert!(input.capacity() <= 4 * 100_000);
        fill(&mut input, 1_000_000, |_| 1 << 40);
        assert!(input.capacity() <= 4 * 1_000_000);
    }
}
