//! What a command takes in memory while it arrives, and when it runs.

use super::super::buffers::inputs::{QUEUED_COPIES, Unfinished};
use quorate_command::CommandKind;
use quorate_core::model::MemoryLimit;
use quorate_core::resp::Parser;
use quorate_core::wire::RESPONSE_VALUES_BYTES_MAX;
use quorate_net::LARGE_BYTES;
use quorate_node::context::NodeContext;

/// Measures the command that has begun in this input, after so many bytes of a `MULTI`. `setting` is `client_input_bytes_max`.
pub(super) fn measure(
    parser: &Parser,
    input: &[u8],
    queued_bytes: usize,
    memory: &MemoryLimit,
    setting: usize,
) -> Unfinished {
    let bytes = input.len() + parser.missing(input.len());
    if bytes < LARGE_BYTES && parser.many_args() == 0 {
        return Unfinished {
            bookkeeping_bytes: 0,
            fits_alone: true,
            is_beyond_memory: false,
        };
    }
    let kind = CommandKind::of(parser.name(input));
    let each = match kind {
        Some(kind) if kind.has_list() && kind.is_write() => POSITION_BYTES,
        Some(_) | None => STEP_BYTES,
    };
    let bookkeeping_bytes = parser.many_args() * each;
    let room = memory.unused();
    let (needed, room) = match kind {
        // Its payload goes to a home as it has arrived, so it is in memory only once.
        Some(CommandKind::Restore) => (bytes + bookkeeping_bytes, room),
        Some(_) | None => {
            let packed = bytes.saturating_sub(parser.many_args() * SAVED_BYTES);
            // The packed arguments are copied once more, into a frame.
            (
                bytes + 2 * packed + bookkeeping_bytes,
                (room / 8 * 7).min(setting),
            )
        }
    };
    Unfinished {
        bookkeeping_bytes,
        fits_alone: needed <= room,
        is_beyond_memory: needed + parser.many_args() * ENTRY_BYTES + QUEUED_COPIES * queued_bytes
            > memory.request_bytes(),
    }
}

/// The longest payload of a value that the ring may hold, as far as it fits into a frame.
pub(super) fn payload_bytes_max(node: &NodeContext) -> usize {
    let sizes = node.collections.of_ring(&node.memory);
    (PAYLOAD_RATIO_MAX * sizes.grown + LARGE_BYTES).min(sizes.taken + RESPONSE_VALUES_BYTES_MAX)
}

/// An argument of a command that is sent to its home in one piece has only its position.
const POSITION_BYTES: usize = 8;
/// Any other may also become a step of the plan, or a reply.
const STEP_BYTES: usize = 72;
/// What an argument may take on its home while it is sorted into a collection.
const ENTRY_BYTES: usize = 48;
/// A packed argument is at least this much shorter than in its request.
const SAVED_BYTES: usize = 2;
/// A short member with its score takes so many times as much in a payload as in its value.
const PAYLOAD_RATIO_MAX: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp_server::plan::step::KeyStep;

    #[test]
    fn a_step_is_counted_in_full() {
        assert!(POSITION_BYTES + size_of::<KeyStep>() <= STEP_BYTES);
    }
}
