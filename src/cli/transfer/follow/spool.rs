//! The part of a primary's stream that was received and not read yet. It is kept in a temporary file.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::lock;
use quorate_env::{Clock, SystemClock};

/// A queue of bytes between two threads. Offsets are those of replication.
pub(super) struct Spool {
    file: File,
    state: Mutex<SpoolState>,
    changed: Condvar,
}

struct SpoolState {
    /// The offset of the first byte of the file.
    start: u64,
    read: u64,
    received: u64,
    applied: u64,
    /// When the bytes up to each of these offsets began to arrive.
    arrivals: VecDeque<(u64, Instant)>,
    is_closed: bool,
}

impl Spool {
    /// An empty one, for a stream that begins after this offset.
    pub(super) fn new(offset: u64) -> io::Result<Self> {
        let state = SpoolState {
            start: offset,
            read: offset,
            received: offset,
            applied: offset,
            arrivals: VecDeque::new(),
            is_closed: false,
        };
        Ok(Self {
            file: tempfile::tempfile()?,
            state: Mutex::new(state),
            changed: Condvar::new(),
        })
    }

    /// Whether the reader must catch up before more is added.
    pub(super) fn is_full(&self) -> bool {
        let state = lock(&self.state);
        state.read < state.received && state.received - state.start >= BYTES_MAX
    }

    pub(super) fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let mut state = lock(&self.state);
        if state.read == state.received && state.received - state.start >= REUSED_AFTER_BYTES {
            self.file.set_len(0)?;
            state.start = state.received;
        }
        self.file
            .write_all_at(bytes, state.received - state.start)?;
        state.received += bytes.len() as u64;
        let now = SystemClock.monotonic();
        let received = state.received;
        let has_room = state.arrivals.len() < ARRIVALS_MAX;
        match state.arrivals.back_mut() {
            Some((end, at)) if now < *at + ARRIVAL_STEP || !has_room => *end = received,
            Some(_) | None => state.arrivals.push_back((received, now)),
        }
        self.changed.notify_one();
        Ok(())
    }

    /// Nothing more will be added.
    pub(super) fn close(&self) {
        lock(&self.state).is_closed = true;
        self.changed.notify_one();
    }

    pub(super) fn is_closed(&self) -> bool {
        lock(&self.state).is_closed
    }

    /// Waits for at most this long until there is something to read. Returns whether there is.
    pub(super) fn await_input(&self, wait_max: Duration) -> bool {
        let is_empty = |state: &mut SpoolState| state.read == state.received && !state.is_closed;
        let waited = self
            .changed
            .wait_timeout_while(lock(&self.state), wait_max, is_empty);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.read < state.received
    }

    /// Everything up to this offset is in the cluster, or will be copied.
    pub(super) fn on_applied(&self, offset: u64) {
        let mut state = lock(&self.state);
        state.applied = offset;
        while state
            .arrivals
            .pop_front_if(|(end, _)| *end <= offset)
            .is_some()
        {}
    }

    pub(super) fn received(&self) -> u64 {
        lock(&self.state).received
    }

    pub(super) fn applied(&self) -> u64 {
        lock(&self.state).applied
    }

    /// How long ago the first byte arrived that is not applied.
    pub(super) fn oldest_unapplied(&self) -> Duration {
        lock(&self.state)
            .arrivals
            .front()
            .map_or_default(|(_, at)| at.elapsed())
    }
}

/// A read waits for input. The end comes when the spool is closed.
impl Read for &Spool {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let is_empty = |state: &mut SpoolState| state.read == state.received && !state.is_closed;
        let waited = self.changed.wait_while(lock(&self.state), is_empty);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let count = self.file.read_at(buffer, state.read - state.start)?;
        state.read += count as u64;
        Ok(count)
    }
}

/// Beyond this, the primary has to keep what follows.
const BYTES_MAX: u64 = 4 << 30;
const REUSED_AFTER_BYTES: u64 = 1 << 20;
const ARRIVAL_STEP: Duration = Duration::from_millis(20);
const ARRIVALS_MAX: usize = 100_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_out_in_order_and_the_file_is_reused() {
        let spool = Spool::new(7).unwrap();
        for byte in 0..5 {
            spool.append(&vec![byte; 600_000]).unwrap();
            let mut read = vec![0; 600_000];
            (&spool).read_exact(&mut read).unwrap();
            assert!(read.iter().all(|read| *read == byte) && !spool.await_input(Duration::ZERO));
        }
        assert_eq!(
            (spool.received(), spool.file.metadata().unwrap().len()),
            (3_000_007, 600_000)
        );
        spool.close();
        assert_eq!((&spool).read(&mut [0]).unwrap(), 0);
    }
}
