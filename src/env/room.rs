//! Long work on a full node waits for eviction before it takes much memory.

use std::sync::Arc;
use std::time::Duration;

use super::memory::{resident_bytes, trim_memory};
use quorate_core::model::MemoryLimit;

/// Blocks this thread until there is room for so many bytes and a copy of them, but not for long.
/// `false`: the room is lacking, and the thread may not wait.
pub(super) fn make_room(memory: &Arc<MemoryLimit>, bytes: usize, may_wait: bool) -> bool {
    let Some(announced) = memory.announce_work(2 * bytes) else {
        return true;
    };
    for _ in 0..CHECKS_MAX {
        if !resident_bytes().is_some_and(|resident| announced.is_worth_waiting_at(resident)) {
            break;
        }
        if !may_wait {
            return false;
        }
        std::thread::sleep(CHECK_INTERVAL);
        trim_memory();
    }
    true
}

const CHECK_INTERVAL: Duration = Duration::from_millis(10);
const CHECKS_MAX: u32 = 20;
