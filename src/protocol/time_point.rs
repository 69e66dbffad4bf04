//! Time as the state machines see it: they compare the readings that they are given, and cannot take one.

use std::ops::{Add, Sub};
use std::time::Duration;

/// A reading of a monotonic clock. Subtracting a later one must give zero.
pub trait TimePoint: Copy + Ord + Add<Duration, Output = Self> + Sub<Output = Duration> {}

impl<T: Copy + Ord + Add<Duration, Output = T> + Sub<Output = Duration>> TimePoint for T {}
