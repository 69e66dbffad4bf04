//! Puts a future on the heap without copying its state.

use std::pin::Pin;

/// Like `Box::pin(make())`, but the memory is allocated first, so that the compiler can build the future in place. The state of
/// an `async fn` may have kilobytes, nearly all of which are unused before it runs.
#[inline]
pub fn pin_in_place<F>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}
