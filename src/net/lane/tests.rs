//! The queue of a lane and its limits.

use super::*;
use crate::FrameContext;
use quorate_env::{Clock, SystemClock};

struct Nobody;

impl ReplySink for Nobody {
    fn on_reply(
        self: Box<Self>,
        _reply: Result<Response<'_>, CallError>,
    ) -> Result<(), FrameError> {
        Ok(())
    }
}

fn operations(bytes: usize) -> Operations {
    let mut operations = Operations::new(FrameContext::default());
    let value = Bytes::from(vec![7; bytes]);
    operations.push_sharing(
        wire::call::Proxy {
            request: serde_bytes::Bytes::new(&value),
        },
        &value,
    );
    operations
}

fn call(lane: &LaneQueue, bytes: usize, until: Instant) -> Result<(), CallError> {
    lane.call(&operations(bytes), until, Duration::ZERO, Box::new(Nobody))
}

#[tokio::test(start_paused = true)]
async fn a_frame_that_nobody_waits_for_any_more_is_not_sent() {
    let lane = LaneQueue::new(64 * 1024 * 1024, Arc::default());
    let now = SystemClock.monotonic();
    let soon = now + Duration::from_secs(1);
    let later = now + Duration::from_secs(9);
    for (bytes, until) in [(LARGE_BYTES, soon), (10, soon), (2 * LARGE_BYTES, later)] {
        call(&lane, bytes, until).unwrap();
    }
    lane.expire(soon);
    let mut state = lane.lock();
    let Some(Queued::Large(frame)) = state.next() else {
        panic!("the other large one is waited for");
    };
    assert_eq!(frame.bytes, state.queued_bytes);
    assert!(frame.bytes > 2 * LARGE_BYTES);
    assert!(state.next().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_held_call_leaves_the_lane_idle_and_open_to_others() {
    let lane = LaneQueue::new(usize::MAX, Arc::default());
    let until = SystemClock.monotonic() + Duration::from_secs(9);
    let mut poll = operations(10);
    poll.is_held = true;
    for _ in 0..2 {
        let called = lane.call(&poll, until, Duration::ZERO, Box::new(Nobody));
        assert_eq!(called, Ok(()));
    }
    assert!(lane.is_idle());
    for id in (2..).take(WAITING_MAX + 1) {
        call(&lane, 1, until).unwrap();
        assert!(lane.lock().take(id).is_some());
    }
    assert!(lane.lock().take(1).is_some());
    lane.expire(until);
    assert!(lane.lock().take(0).is_none());
}

/// Regression test: requests failed for two seconds after a node had died.
#[tokio::test(start_paused = true)]
async fn a_dead_peer_leaves_room_for_the_others() {
    let frames = Arc::new(Frames::new(&Arc::new(MemoryLimit::new(Some(256 << 20)))));
    let [dead, alive] = [(); 2].map(|()| LaneQueue::new(usize::MAX, Arc::clone(&frames)));
    let now = SystemClock.monotonic();
    for bytes in [10_000, LARGE_BYTES] {
        while call(&dead, bytes, now).is_ok() {}
        (0..4).for_each(|_| call(&alive, bytes, now).unwrap());
    }
    dead.expire(now);
    alive.expire(now);
    assert_eq!(frames.queued()[1], 0);
}

/// Regression test: the end of a value of 16 MiB came together with the next frame, did not fit into the buffer,
/// and the whole value was moved.
#[test]
fn a_large_frame_is_not_moved_while_it_comes() {
    const FRAME: usize = 16 * 1024 * 1024;
    let mut stream = u32::try_from(FRAME).unwrap().to_le_bytes().to_vec();
    stream.resize(2 * (LENGTH_BYTES + FRAME), 7);
    for read in [100_000, STREAM_WINDOW_BYTES as usize] {
        let mut input = BytesMut::new();
        let mut places = std::collections::BTreeSet::new();
        for part in stream.chunks(read) {
            make_buffer_fit(&mut input, part.len(), 2 * FRAME);
            input.extend_from_slice(part);
            if input.len() > read {
                places.insert(input.as_ptr() as usize);
            }
            if input.len() > FRAME + LENGTH_BYTES {
                break;
            }
        }
        let frame = next_frame(&mut input, 2 * FRAME).unwrap().unwrap();
        assert!(frame.is_unique(), "its memory is free when it is done with");
        assert_eq!(places.len(), 1, "by {read}");
    }
}

#[test]
fn the_buffer_of_a_large_response_is_kept_only_while_more_are_expected() {
    let mut receiving = Receiving::new(&Arc::default());
    let frame = || {
        let mut buffer = BytesMut::with_capacity(2 * LARGE_BYTES + STREAM_WINDOW_BYTES as usize);
        buffer.resize(LARGE_BYTES, 7);
        buffer.freeze()
    };
    let first = frame();
    let place = first.as_ptr();
    receiving.recycle(first, true);
    let mut input = BytesMut::from(&b"begun"[..]);
    receiving.reuse(&mut input, LARGE_BYTES);
    assert_eq!((&input[..], input.as_ptr()), (&b"begun"[..], place));

    let in_use = frame();
    receiving.recycle(in_use.clone(), true);
    assert!(
        receiving.spare.is_none(),
        "{} bytes are in use",
        in_use.len()
    );
    receiving.recycle(frame(), true);
    receiving.recycle(frame(), false);
    assert!(receiving.spare.is_none());
}

#[tokio::test(start_paused = true)]
async fn what_waits_for_a_peer_is_bounded_in_bytes_large_or_small() {
    let lane = LaneQueue::new(64 * 1024 * 1024, Arc::default());
    let until = SystemClock.monotonic() + Duration::from_secs(1);
    let mut calls = 0;
    while call(&lane, 8 * 1024 * 1024, until).is_ok() {
        calls += 1;
    }
    assert_eq!(calls, 7);
    assert_eq!(call(&lane, 8 * 1024 * 1024, until), Err(CallError::Busy));
    call(&lane, 1_000, until).unwrap();
    assert!(lane.lock().queued_bytes <= QUEUE_BYTES_MAX);
}

/// Without this limit each further peer could add the same amount.
#[tokio::test(start_paused = true)]
async fn what_waits_for_all_peers_is_bounded_and_one_frame_fits_for_each() {
    let frames = Arc::<Frames>::default();
    let until = SystemClock.monotonic() + Duration::from_secs(1);
    let value = Bytes::from(vec![7; 8 * 1024 * 1024]);
    let call = |lane: &LaneQueue| {
        let mut operations = Operations::new(FrameContext::default());
        operations.push_sharing(
            wire::call::Proxy {
                request: serde_bytes::Bytes::new(&value),
            },
            &value,
        );
        lane.call(&operations, until, Duration::ZERO, Box::new(Nobody))
    };
    let lanes: Vec<_> = (0..8)
        .map(|_| LaneQueue::new(64 * 1024 * 1024, Arc::clone(&frames)))
        .collect();
    for lane in &lanes {
        assert_eq!(call(lane), Ok(()));
        while call(lane).is_ok() {}
    }
    let [_, queued] = frames.queued();
    assert!(queued <= QUEUES_BYTES_MAX + 8 * 9 * 1024 * 1024, "{queued}");
    let other = lanes.last().unwrap();
    assert!(matches!(other.lock().next(), Some(Queued::Large(_))));
    drop(lanes);
    assert_eq!(frames.queued(), [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_home_leaves_room_for_all_copies_of_the_admitted_writes() {
    for limit in [64 << 20, 256 << 20, 4 << 30] {
        for bytes in [16_000, 1_000_000] {
            let frames = Arc::new(Frames::new(&Arc::new(MemoryLimit::new(Some(limit)))));
            let until = SystemClock.monotonic() + Duration::from_secs(1);
            let [slow, second, third] =
                [(); 3].map(|()| LaneQueue::new(64 << 20, Arc::clone(&frames)));
            while call(&slow, bytes, until).is_ok() {}
            for _ in 0..frames.queued_max.bytes() / QUEUES_PER_ADMITTED / bytes {
                assert_eq!(call(&second, bytes, until), Ok(()), "{bytes} of {limit}");
                assert_eq!(call(&third, bytes, until), Ok(()), "{bytes} of {limit}");
            }
        }
    }
}
