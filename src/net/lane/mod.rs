//! One long-lived stream with many operations per frame and many frames per write.
//!
//! A caller appends its frame to the lane's buffer under a lock. The writer task takes the whole
//! buffer at once and passes it to QUIC. Under load, one write carries the frames of many callers,
//! and no request needs its own stream, task or channel message. The peer processes frames in
//! order. Responses are matched to their callers by number.
//!
//! A large value is passed to QUIC without a copy. QUIC accepts only as much of it as the peer's flow control allows
//! (see `STREAM_WINDOW_BYTES`). The rest waits here. A frame whose caller has stopped waiting is dropped, unless a
//! part of it was already sent.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quinn::{RecvStream, SendStream};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::announced::wait_for_eviction;
use super::transport::{
    CallError, LARGE_BYTES, Operations, PeerService, ReplySink, Response, time_budget,
};
use quorate_core::model::cache_line::PREFETCH_KEYS;
use quorate_core::model::{Announced, MemoryLimit, MemoryPart, MemoryShare, NodeTag, lock};
use quorate_core::wire::{
    self, FrameError, FrameReader, LENGTH_BYTES, RequestHeader, ResponseHeader, finish_frame,
    split_frame, start_frame,
};
use quorate_env::{BytePermit, ByteSemaphore, give_way};

/// The caller's end of a lane.
pub(super) struct LaneQueue {
    state: Mutex<State>,
    /// Signals that there are bytes to write or that the lane was closed.
    wake: Notify,
    frame_bytes_max: usize,
    frames: Arc<Frames>,
}

/// The memory that the frames of all lanes of a node use.
#[derive(Debug)]
pub(super) struct Frames {
    /// Bytes that are queued for the network, in small frames and in large ones.
    queued: [AtomicUsize; 2],
    /// The limit for each of the two. Large frames share their values with the requests, which have a limit of their own.
    queued_max: MemoryPart,
    /// The memory for large frames that are being received.
    received: ByteSemaphore,
    /// The memory for frames with long collections, which would hold up all others for seconds.
    received_long: ByteSemaphore,
    /// Limits the large responses that are being made or sent.
    answering: Arc<Semaphore>,
    /// How many large responses one lane may be making or sending at a time.
    answers_of_lane: usize,
    /// How long a caller may take to send a large frame or to read a response; `None`: as long as it is connected.
    transfer_max: Option<Duration>,
    /// Signals that the last call of a lane was answered, while `is_watched` is set.
    pub(super) answered: Notify,
    pub(super) is_watched: AtomicBool,
}

/// The memory that is reserved for a large frame while one lane receives it.
#[derive(Debug)]
struct Receiving {
    frames: Arc<Frames>,
    room: Option<(BytePermit, Option<Announced>)>,
    /// Ends when the frame that has the room is overdue.
    overdue: Option<Pin<Box<Sleep>>>,
    /// The empty buffer of an earlier frame: see [`Receiving::recycle`].
    spare: Option<BytesMut>,
}

struct State {
    /// Frames not yet passed to QUIC, in order.
    queue: VecDeque<Queued>,
    /// The size of these frames and of a large frame that is being passed to QUIC.
    queued_bytes: usize,
    /// How many of the `queued_bytes` are in small frames.
    small_bytes: usize,
    /// What is included in [`Frames::queued`].
    counted_bytes: [usize; 2],
    /// The size of the last buffer of small frames.
    buffer_bytes: usize,
    /// The waiting callers, oldest first. The frame of the first one has the number `first_id`.
    waiting: VecDeque<Option<Waiting>>,
    first_id: u64,
    /// The calls that the peer holds, by their numbers. In `waiting`, each would keep the places of all later ones.
    held: BTreeMap<u64, Waiting>,
    closed: bool,
}

enum Queued {
    /// Several frames in one buffer, and their numbers.
    Small(Vec<u8>, RangeInclusive<u64>),
    Large(LargeFrame),
}

struct LargeFrame {
    id: u64,
    pieces: Vec<Bytes>,
    bytes: usize,
}

struct Waiting {
    deadline: Instant,
    operations: u32,
    sink: Box<dyn ReplySink>,
}

impl LaneQueue {
    pub(super) fn new(frame_bytes_max: usize, frames: Arc<Frames>) -> Arc<Self> {
        let state = State {
            queue: VecDeque::new(),
            queued_bytes: 0,
            small_bytes: 0,
            counted_bytes: [0; 2],
            buffer_bytes: 0,
            waiting: VecDeque::new(),
            first_id: 0,
            held: BTreeMap::new(),
            closed: false,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            wake: Notify::new(),
            frame_bytes_max,
            frames,
        })
    }

    /// Queues a frame; see [`super::Transport::call`].
    pub(super) fn call(
        &self,
        operations: &Operations,
        deadline: Instant,
        budget: Duration,
        sink: Box<dyn ReplySink>,
    ) -> Result<(), CallError> {
        let bytes = operations.bytes() + HEADER_BYTES_MAX;
        if bytes > self.frame_bytes_max {
            return Err(CallError::TooLong);
        }
        let mut state = self.lock();
        if state.closed {
            return Err(CallError::Unreachable);
        }
        let [small, large] = self.frames.queued();
        // A lane leaves as much free as it takes, so that one to a slow or dead peer cannot block those to the others.
        let taken = match operations.bytes() {
            LARGE_BYTES.. => large + state.queued_bytes - state.small_bytes,
            _ => small + state.small_bytes,
        };
        // An empty queue accepts one frame of any size.
        let is_full = state.queued_bytes > 0
            && (state.queued_bytes + bytes > QUEUE_BYTES_MAX
                || taken + bytes > self.frames.queued_max.bytes());
        if is_full || state.waiting.len() + state.held.len() >= WAITING_MAX {
            return Err(CallError::Busy);
        }
        let id = state.first_id + state.waiting.len() as u64;
        let budget_ms = u32::try_from(budget.as_millis()).unwrap_or(u32::MAX);
        state.push(&operations.header(id, budget_ms), operations);
        let waiting = Waiting {
            deadline,
            operations: operations.count(),
            sink,
        };
        if operations.is_held {
            state.held.insert(id, waiting);
            state.waiting.push_back(None);
            state.drop_answered();
        } else {
            state.waiting.push_back(Some(waiting));
        }
        self.frames.count(&mut state);
        drop(state);
        self.wake.notify_one();
        Ok(())
    }

    /// Whether no caller waits for a response.
    pub(super) fn is_idle(&self) -> bool {
        self.lock().waiting.iter().all(Option::is_none)
    }

    /// Fails the calls whose deadline has passed.
    pub(super) fn expire(&self, now: Instant) {
        let mut expired = Vec::new();
        let mut state = self.lock();
        for waiting in &mut state.waiting {
            if let Some(late) = waiting.take_if(|waiting| waiting.deadline <= now) {
                expired.push(late.sink);
            }
        }
        let overdue = state.held.extract_if(.., |_, held| held.deadline <= now);
        expired.extend(overdue.map(|(_, held)| held.sink));
        state.drop_answered();
        if !expired.is_empty() {
            state.drop_unwanted();
            self.frames.count(&mut state);
        }
        drop(state);
        fail_all(expired, CallError::TimedOut);
    }

    /// Closes the lane. Waiting calls fail with [`CallError::ConnectionLost`].
    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        state.queue = VecDeque::new();
        let waiting = std::mem::take(&mut state.waiting);
        let held = std::mem::take(&mut state.held);
        drop(state);
        self.wake.notify_one();
        let all = waiting.into_iter().flatten().chain(held.into_values());
        fail_all(all.map(|call| call.sink), CallError::ConnectionLost);
    }

    /// Writes what is queued until the lane or the stream ends.
    pub(super) async fn write_to(&self, stream: &mut SendStream) {
        loop {
            let next = {
                let mut state = self.lock();
                if state.closed {
                    return;
                }
                let next = state.next();
                self.frames.count(&mut state);
                next
            };
            match next {
                None => {
                    self.wake.notified().await;
                    // Other tasks that are ready to run may add frames to this write.
                    tokio::task::yield_now().await;
                }
                Some(Queued::Small(frames, _)) => {
                    if stream.write_chunk(Bytes::from(frames)).await.is_err() {
                        return;
                    }
                }
                Some(Queued::Large(mut frame)) => {
                    // Once begun, it must be sent completely: otherwise the peer cannot find the
                    // next frame.
                    let sent = stream.write_all_chunks(&mut frame.pieces).await;
                    let mut state = self.lock();
                    state.queued_bytes -= frame.bytes;
                    self.frames.count(&mut state);
                    drop(state);
                    if sent.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Reads responses and passes them to their callers until the stream ends or is malformed.
    pub(super) async fn read_from(&self, stream: &mut RecvStream) -> Result<(), FrameError> {
        let mut input = BytesMut::new();
        let mut receiving = Receiving::new(&self.frames);
        while read_more(stream, &mut input, self.frame_bytes_max, &mut receiving).await {
            while let Some(frame) = next_frame(&mut input, self.frame_bytes_max)? {
                receiving.room = None;
                self.on_response(&frame)?;
                if frame.len() >= LARGE_BYTES || receiving.spare.is_some() {
                    let is_waiting = !self.lock().waiting.is_empty();
                    receiving.recycle(frame, is_waiting);
                }
            }
        }
        Ok(())
    }

    fn on_response(&self, frame: &Bytes) -> Result<(), FrameError> {
        let mut answers = FrameReader::new(frame);
        let header: ResponseHeader<'_> = answers.read()?;
        let mut state = self.lock();
        let waiting = state.take(header.id);
        if state.waiting.is_empty() && self.frames.is_watched.load(Ordering::Relaxed) {
            self.frames.answered.notify_one();
        }
        drop(state);
        // `None`: the call has timed out.
        let Some(waiting) = waiting else {
            return Ok(());
        };
        if header.count != waiting.operations {
            let error = FrameError::Count {
                got: header.count,
                want: waiting.operations,
            };
            // The caller gets a lost connection; the connection is closed because of the malformed
            // frame.
            waiting.sink.on_reply(Err(CallError::ConnectionLost))?;
            return Err(error);
        }
        waiting.sink.on_reply(Ok(Response {
            frame,
            answers,
            count: header.count,
            clock: header.clock,
            flushes: header.flushes.map(|flushes| &flushes[..]),
            is_complete: header.is_complete,
            leases: header.leases.map(|marks| &marks[..]),
        }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // std Mutex: never held across an await. Each critical section leaves the state whole.
        lock(&self.state)
    }
}

impl Drop for LaneQueue {
    fn drop(&mut self) {
        let mut state = self.lock();
        state.queued_bytes = 0;
        state.small_bytes = 0;
        self.frames.count(&mut state);
    }
}

impl Default for Frames {
    fn default() -> Self {
        Self::new(&Arc::default())
    }
}

impl Frames {
    /// Parts of this limit.
    pub(super) fn new(limit: &Arc<MemoryLimit>) -> Self {
        Self {
            queued: Default::default(),
            queued_max: MemoryPart::new(limit, MemoryShare::Queues, QUEUES_BYTES_MAX),
            received: ByteSemaphore::new(limit, MemoryShare::Received, RECEIVED_BYTES_MAX),
            received_long: ByteSemaphore::new(limit, MemoryShare::Received, RECEIVED_BYTES_MAX),
            answering: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
            answers_of_lane: BULK_AT_ONCE,
            transfer_max: None,
            answered: Notify::new(),
            is_watched: AtomicBool::new(false),
        }
    }

    /// For native clients, which are many and may hang. They cannot take what peers need.
    pub(super) fn of_clients(limit: &Arc<MemoryLimit>, frame_bytes_max: usize) -> Self {
        Self {
            answering: Arc::new(Semaphore::new(CLIENT_ANSWERS_MAX)),
            // One that does not read leaves enough for the others.
            answers_of_lane: CLIENT_ANSWERS_MAX / 4,
            transfer_max: Some(time_budget(CLIENT_PAUSE_MAX, frame_bytes_max)),
            ..Self::new(limit)
        }
    }

    /// Sends responses. Returns whether the caller has taken them in time.
    async fn send(&self, stream: &mut SendStream, mut responses: Vec<u8>) -> bool {
        // QUIC keeps the whole buffer until it is acknowledged, but its window limits only what is in it.
        if responses.len() < responses.capacity() / 4 {
            responses.shrink_to_fit();
        }
        let sending = stream.write_chunk(responses.into());
        match self.transfer_max {
            Some(transfer_max) => matches!(timeout(transfer_max, sending).await, Ok(Ok(()))),
            None => sending.await.is_ok(),
        }
    }

    /// The memory that they use.
    pub(super) fn bytes(&self) -> usize {
        self.queued().iter().sum::<usize>() + self.received.bytes() + self.received_long.bytes()
    }

    /// Updates the total after the queue of a lane has changed.
    fn count(&self, state: &mut State) {
        let now = [state.small_bytes, state.queued_bytes - state.small_bytes];
        let before = std::mem::replace(&mut state.counted_bytes, now);
        for kind in (0..2).filter(|&kind| now[kind] != before[kind]) {
            // The change can be negative: wrapping arithmetic gives the right sum.
            let change = now[kind].wrapping_sub(before[kind]);
            self.queued[kind].fetch_add(change, Ordering::Relaxed);
        }
    }

    fn queued(&self) -> [usize; 2] {
        self.queued
            .each_ref()
            .map(|bytes| bytes.load(Ordering::Relaxed))
    }
}

impl Receiving {
    fn new(frames: &Arc<Frames>) -> Self {
        let frames = Arc::clone(frames);
        Self {
            frames,
            room: None,
            overdue: None,
            spare: None,
        }
    }

    /// Keeps the buffer of a response for the next large one, while more are expected. With a new buffer for each, the values
    /// that are copied from them split the freed memory, and the process grows to twice what it uses.
    fn recycle(&mut self, frame: Bytes, is_waiting: bool) {
        if !is_waiting {
            self.spare = None;
        } else if (LARGE_BYTES..=SPARE_BYTES_MAX).contains(&frame.len())
            && let Ok(mut buffer) = frame.try_into_mut()
        {
            buffer.clear();
            self.spare = Some(buffer);
        }
    }

    /// Moves the beginning of a frame of this size into the spare buffer, if it needs one and fits.
    fn reuse(&mut self, input: &mut BytesMut, bytes: usize) {
        let needed = LENGTH_BYTES + bytes + STREAM_WINDOW_BYTES as usize;
        if bytes >= LARGE_BYTES
            && input.capacity() < needed
            && let Some(mut spare) = self.spare.take_if(|spare| spare.try_reclaim(needed))
        {
            spare.extend_from_slice(input);
            *input = spare;
        }
    }

    /// Waits until there is memory for a frame of this size, if it is large. Meanwhile the sender waits too, because
    /// nothing is read from the network.
    async fn make_room(&mut self, bytes: usize) {
        if bytes < LARGE_BYTES || self.room.is_some() {
            return;
        }
        let received = if bytes > LONG_FRAME_BYTES {
            &self.frames.received_long
        } else {
            &self.frames.received
        };
        let room = received.acquire(bytes).await;
        let memory = self.frames.queued_max.whole();
        // A value is copied out of its frame.
        let (_, announced) = self.room.insert((room, memory.announce_work(2 * bytes)));
        self.overdue = self.frames.transfer_max.map(|time| Box::pin(sleep(time)));
        wait_for_eviction(announced.as_ref()).await;
    }
}

impl State {
    fn push(&mut self, header: &RequestHeader<'_>, operations: &Operations) {
        if operations.bytes() >= LARGE_BYTES {
            let mut head = Vec::with_capacity(HEADER_BYTES_MAX);
            let start = start_frame(header, &mut head);
            let bytes = head.len() + operations.bytes();
            let length = u32::try_from(bytes - LENGTH_BYTES)
                .expect("the length of a frame is checked before it is queued");
            head[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
            let pieces = operations.pieces(head);
            self.queued_bytes += bytes;
            let id = header.id;
            let frame = LargeFrame { id, pieces, bytes };
            return self.queue.push_back(Queued::Large(frame));
        }
        // A buffer is no longer counted while it is written, and is freed only as a whole.
        if !matches!(self.queue.back(), Some(Queued::Small(last, _)) if last.len() < LARGE_BYTES) {
            let buffer = Vec::with_capacity(self.buffer_bytes.min(BUFFER_BYTES_KEPT));
            self.queue
                .push_back(Queued::Small(buffer, header.id..=header.id));
        }
        if let Some(Queued::Small(buffer, ids)) = self.queue.back_mut() {
            *ids = *ids.start()..=header.id;

            let before = buffer.len();
            let start = start_frame(header, buffer);
            buffer.extend_from_slice(&operations.encoded());
            finish_frame(start, buffer);
            self.queued_bytes += buffer.len() - before;
            self.small_bytes += buffer.len() - before;
        }
    }

    /// Takes what must be written next. Skips frames whose callers have stopped waiting.
    fn next(&mut self) -> Option<Queued> {
        loop {
            match self.queue.pop_front()? {
                Queued::Small(frames, mut ids) => {
                    self.queued_bytes -= frames.len();
                    self.small_bytes -= frames.len();
                    self.buffer_bytes = frames.len();
                    if ids.any(|id| self.is_waited_for(id)) {
                        return Some(Queued::Small(frames, ids));
                    }
                }
                Queued::Large(frame) if self.is_waited_for(frame.id) => {
                    return Some(Queued::Large(frame));
                }
                Queued::Large(frame) => self.queued_bytes -= frame.bytes,
            }
        }
    }

    /// Frees such frames early: nothing is written to a dead peer.
    fn drop_unwanted(&mut self) {
        for queued in std::mem::take(&mut self.queue) {
            match queued {
                Queued::Large(frame) if !self.is_waited_for(frame.id) => {
                    self.queued_bytes -= frame.bytes;
                }
                kept => self.queue.push_back(kept),
            }
        }
    }

    fn is_waited_for(&self, id: u64) -> bool {
        let place = id.checked_sub(self.first_id);
        let place = place.and_then(|place| usize::try_from(place).ok());
        place.is_some_and(|place| matches!(self.waiting.get(place), Some(Some(_))))
            || self.held.contains_key(&id)
    }

    fn take(&mut self, id: u64) -> Option<Waiting> {
        if let Some(held) = self.held.remove(&id) {
            return Some(held);
        }
        let position = usize::try_from(id.checked_sub(self.first_id)?).ok()?;
        let waiting = self.waiting.get_mut(position)?.take();
        self.drop_answered();
        waiting
    }

    fn drop_answered(&mut self) {
        while let Some(None) = self.waiting.front() {
            self.waiting.pop_front();
            self.first_id += 1;
        }
    }
}

impl fmt::Debug for LaneQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.lock();
        f.debug_struct("LaneQueue")
            .field("queued_bytes", &state.queued_bytes)
            .field("waiting", &state.waiting.len())
            .field("closed", &state.closed)
            .finish()
    }
}

/// The receiving side of a lane: processes request frames in order until the stream ends.
///
/// The responses to everything that was read together are sent in one write. When a peer does not
/// read its responses, its flow control window fills up and no more of its requests are read, so
/// nothing accumulates here. A response that waits for a disk or for other nodes does not delay others. Of large ones, only
/// a few are made at the same time.
pub(super) async fn serve_lane(
    recv: &mut RecvStream,
    send: &mut SendStream,
    from: NodeTag,
    service: &dyn PeerService,
    frame_bytes_max: usize,
    frames: &Arc<Frames>,
) -> Result<(), FrameError> {
    let mut input = BytesMut::new();
    let mut receiving = Receiving::new(frames);
    let mut late = JoinSet::new();
    let mut ahead = VecDeque::new();
    let mut bulk = VecDeque::new();
    let mut bulk_begun = 0;
    loop {
        while bulk_begun < frames.answers_of_lane
            && let Some(response) = bulk.pop_front()
        {
            bulk_begun += 1;
            let turn = Arc::clone(&frames.answering).acquire_owned();
            late.spawn(async { (turn.await.ok(), response.await) });
        }
        let mut out = Vec::new();
        let mut turns = Vec::new();
        let has_room = bulk.len() < BULK_WAITING_MAX;
        tokio::select! {
            // Responses that had to wait go first, because they are older.
            biased;
            Some(response) = late.join_next(), if !late.is_empty() => {
                let mut next = Some(response);
                while let Some(response) = next {
                    let (turn, response) = response.unwrap_or_default();
                    bulk_begun -= usize::from(turn.is_some());
                    turns.extend(turn);
                    match out.is_empty() {
                        true => out = response,
                        false => out.extend(response),
                    }
                    next = match out.len() {
                        ..LARGE_BYTES => late.try_join_next(),
                        _ => None,
                    };
                }
            }
            has_more = read_more(recv, &mut input, frame_bytes_max, &mut receiving), if has_room => if !has_more {
                return Ok(());
            },
            else => return Ok(()),
        }
        while let Some(frame) = next_request(&mut input, frame_bytes_max, &mut ahead, service)? {
            receiving.room = None;
            if out.is_empty() {
                out.reserve(RESPONSES_BYTES_USUAL);
            }
            if let Some(response) = service.serve(from, &frame, &mut out)? {
                if service.is_bulk(&frame) {
                    bulk.push_back(response);
                } else {
                    late.spawn(async { (None, response.await) });
                }
            }
            // With large values, the responses so far are sent before the next request is
            // processed.
            if out.len() > wire::RESPONSE_VALUES_BYTES_MAX
                && !frames.send(send, std::mem::take(&mut out)).await
            {
                return Ok(());
            }
        }
        if !out.is_empty() && !frames.send(send, out).await {
            return Ok(());
        }
        drop(turns);
    }
}

/// Appends received bytes to `input`. Returns `false` when the stream has ended.
async fn read_more(
    stream: &mut RecvStream,
    input: &mut BytesMut,
    frame_bytes_max: usize,
    receiving: &mut Receiving,
) -> bool {
    receiving.make_room(announced(input, frame_bytes_max)).await;
    // Everything that has arrived is copied once into one buffer, so that each frame is contiguous,
    // no matter how it was split into packets.
    let mut chunks = [const { Bytes::new() }; CHUNKS_A_READ];
    let reading = stream.read_chunks(&mut chunks);
    let read = match receiving.room.as_ref().and(receiving.overdue.as_mut()) {
        Some(overdue) => tokio::select! {
            biased;
            () = overdue => return false,
            read = reading => read,
        },
        None => reading.await,
    };
    let Ok(Some(count)) = read else {
        return false;
    };
    let chunks = &chunks[..count];
    let more = chunks.iter().map(Bytes::len).sum();
    receiving.reuse(input, announced(input, frame_bytes_max));
    make_buffer_fit(input, more, frame_bytes_max);
    chunks
        .iter()
        .for_each(|chunk| input.extend_from_slice(chunk));
    give_way();
    true
}

/// The next frame to serve. Several are taken at a time, so that the service can prefetch for all of them.
fn next_request(
    input: &mut BytesMut,
    frame_bytes_max: usize,
    ahead: &mut VecDeque<Bytes>,
    service: &dyn PeerService,
) -> Result<Option<Bytes>, FrameError> {
    if ahead.is_empty() {
        while ahead.len() < PREFETCH_KEYS
            && let Some(frame) = next_frame(input, frame_bytes_max)?
        {
            ahead.push_back(frame);
        }
        if ahead.len() > 1 {
            service.prefetch(ahead.make_contiguous());
        }
    }
    Ok(ahead.pop_front())
}

/// Takes the next complete frame. Bytes behind a large frame are copied to a new buffer: otherwise they would keep
/// the memory of the large frame in use.
fn next_frame(input: &mut BytesMut, frame_bytes_max: usize) -> Result<Option<Bytes>, FrameError> {
    let frame = split_frame(input, frame_bytes_max)?;
    if frame
        .as_ref()
        .is_some_and(|frame| frame.len() >= LARGE_BYTES)
    {
        *input = BytesMut::from(&input[..]);
    }
    Ok(frame)
}

/// Reserves space for `more` bytes. For a large frame the space is reserved once, for the whole frame and for what
/// may be read together with its end: moving it later takes up to 50 milliseconds. Reserved memory that is not
/// written to costs nothing.
fn make_buffer_fit(input: &mut BytesMut, more: usize, frame_bytes_max: usize) {
    let frame = LENGTH_BYTES + announced(input, frame_bytes_max);
    let rest = frame.saturating_sub(input.len());
    let behind = match frame {
        LARGE_BYTES.. => STREAM_WINDOW_BYTES as usize,
        _ => 0,
    };
    input.reserve(more.max(rest + behind));
}

/// The length of the frame that is being received, limited to the allowed maximum.
fn announced(input: &[u8], frame_bytes_max: usize) -> usize {
    let length = input.first_chunk::<LENGTH_BYTES>();
    let length = length.map_or_default(|length| u32::from_le_bytes(*length) as usize);
    length.min(frame_bytes_max)
}

fn fail_all(sinks: impl IntoIterator<Item = Box<dyn ReplySink>>, error: CallError) {
    for sink in sinks {
        // A sink reports only malformed responses, and here is no response.
        let outcome = sink.on_reply(Err(error));
        debug_assert!(
            outcome.is_ok(),
            "no response, no malformed one: {outcome:?}"
        );
    }
}

/// How many bytes one lane may have in flight or unread at the peer.
///
/// The window limits how long a small request waits behind large ones: they share a socket, whose datagrams the peer
/// processes in order, at about half a gigabyte per second. It also limits the throughput to this much per round trip: 256
/// MB/s at 2 ms. That is more than a large value needs (see `time_budget`) for round trips up to 100 ms.
///
/// The window of a connection is the sum of the windows of its lanes, so that no lane blocks
/// another.
pub(super) const STREAM_WINDOW_BYTES: u32 = 512 * 1024;
/// A response with as many short values as it may have.
const SPARE_BYTES_MAX: usize = wire::RESPONSE_VALUES_BYTES_MAX + 2 * LARGE_BYTES;
/// The maximum size of the length prefix and header of a frame.
const HEADER_BYTES_MAX: usize = 64 + quorate_core::model::Flushes::BYTES_MAX;
/// How much may be queued for one peer before calls are refused as `Busy`.
const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// How many bytes may be queued for all peers together, not counting one frame each: four peers that do not read do not
/// block the others.
pub const QUEUES_BYTES_MAX: usize = 4 * QUEUE_BYTES_MAX;
/// The values of admitted requests may have one part in so many of that. Then their copies for three homes fit even while
/// a slow home takes half, with copies that nobody waits for any more.
pub const QUEUES_PER_ADMITTED: usize = 8;
/// The memory for large frames that are being received, for all peers together. Small frames use less than
/// [`LARGE_BYTES`] per lane.
pub const RECEIVED_BYTES_MAX: usize = 128 * 1024 * 1024;

/// No frame with a string is longer, at the default settings.
const LONG_FRAME_BYTES: usize = 24 * 1024 * 1024;
/// How many calls may wait for a response on one lane.
const WAITING_MAX: usize = 65_536;
/// A new buffer has the size of the last one, up to this limit.
const BUFFER_BYTES_KEPT: usize = 64 * 1024;
/// The responses to what clients without a pipeline have sent at one time.
const RESPONSES_BYTES_USUAL: usize = 1_024;
/// Large responses that are made for a peer at the same time. A node that copies records asks for a few.
const BULK_AT_ONCE: usize = 16;
/// While so many further ones wait, the lane is not read.
const BULK_WAITING_MAX: usize = 256;
/// Large responses that are in memory for all native clients together.
pub const CLIENT_ANSWERS_MAX: usize = 8;
/// How long a native client may be silent in the middle of a frame.
const CLIENT_PAUSE_MAX: Duration = Duration::from_secs(2);
/// A chunk is the content of one packet.
const CHUNKS_A_READ: usize = 64;

#[cfg(test)]
mod tests;
