//! Finds the keys that options name: those in which a command stores its result.

use super::CommandKind;
use quorate_core::resp::Args;

/// The positions of the keys behind `STORE` and `STOREDIST`. The arguments of other options are skipped as the parser skips
/// them, so that no spelling hides a key from the check of rights.
pub(super) fn places(kind: CommandKind, args: Args<'_>) -> Vec<usize> {
    let mut place = if kind == CommandKind::Sort {
        2
    } else if kind == CommandKind::GeoRadiusByMember {
        5
    } else if kind == CommandKind::GeoRadius {
        6
    } else {
        return Vec::new();
    };
    let mut places = Vec::new();
    while place + 1 < args.len() {
        let is = |option: &str| args.word(place).eq_ignore_ascii_case(option.as_bytes());
        if is("store") || (is("storedist") && kind != CommandKind::Sort) {
            places.push(place + 1);
            place += 1;
        } else if is("by") || is("get") {
            place += 1;
        }
        place += 1;
    }
    if kind == CommandKind::Sort {
        // Only the last one is written, and Redis lists no others for this command.
        places.drain(..places.len().saturating_sub(1));
    }
    places
}
