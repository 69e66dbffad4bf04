//! Runs more tests at a time than there are processors, because most of them wait for their nodes.
//!
//! The test harness has no setting for one program, and a setting for all would harm those that compute. So this sets
//! its variable before `main`. `--test-threads` and a variable of the user have priority.

#![expect(
    unsafe_code,
    reason = "the only way to run before the test harness; in this test binary only"
)]

use crate::common::processors;

// SAFETY: the C runtime calls each function in this section once, and allows it to ignore its arguments.
#[unsafe(link_section = ".init_array")]
#[used]
static BEFORE_MAIN: extern "C" fn() = set_default;

#[expect(clippy::disallowed_methods, reason = "there is only one thread")]
extern "C" fn set_default() {
    if std::env::var_os(VARIABLE).is_none() {
        // SAFETY: before `main`, no other thread can read the environment.
        unsafe { std::env::set_var(VARIABLE, (processors() + WAITING).to_string()) };
    }
}

const VARIABLE: &str = "RUST_TEST_THREADS";
/// Their idle nodes need about half a processor in all, and more while they start.
const WAITING: usize = 5;

#[test]
fn the_number_of_threads_is_set() {
    assert!(std::env::var_os(VARIABLE).is_some());
}
