//! Makes it cheap to wait for something rare beside something frequent.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// A future that is polled only if it has woken its task itself.
///
/// `select!` polls all its branches whenever one of them wakes the task. For a signal to stop, each poll takes locks that
/// other tasks share.
#[derive(Debug)]
pub struct WhenWoken<F> {
    future: F,
    signal: Option<Arc<Signal>>,
}

#[derive(Debug)]
struct Signal {
    is_woken: AtomicBool,
    task: Waker,
}

impl<F> WhenWoken<F> {
    /// Wraps a future that is rarely ready.
    pub const fn new(future: F) -> Self {
        Self {
            future,
            signal: None,
        }
    }
}

impl<F: Future + Unpin> Future for WhenWoken<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if let Some(signal) = &self.signal
            && !signal.is_woken.load(Ordering::Acquire)
            && signal.task.will_wake(context.waker())
        {
            return Poll::Pending;
        }
        let signal = Arc::new(Signal {
            is_woken: AtomicBool::new(false),
            task: context.waker().clone(),
        });
        let waker = Waker::from(Arc::clone(&signal));
        self.signal = Some(signal);
        Pin::new(&mut self.future).poll(&mut Context::from_waker(&waker))
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::poll_fn;

    use super::*;

    #[test]
    fn it_is_polled_again_when_it_was_woken_or_has_moved_to_another_task() {
        let wakers = RefCell::new(Vec::new());
        let mut future = WhenWoken::new(poll_fn(|context| {
            wakers.borrow_mut().push(context.waker().clone());
            Poll::<()>::Pending
        }));
        let mut polls_after = |task: &Waker| {
            assert!(
                Pin::new(&mut future)
                    .poll(&mut Context::from_waker(task))
                    .is_pending()
            );
            wakers.borrow().len()
        };
        let signal = Arc::new(Signal {
            is_woken: AtomicBool::new(false),
            task: Waker::noop().clone(),
        });
        let task = Waker::from(Arc::clone(&signal));
        assert_eq!([polls_after(&task), polls_after(&task)], [1, 1]);
        wakers.borrow()[0].wake_by_ref();
        assert!(signal.is_woken.load(Ordering::Acquire));
        assert_eq!(polls_after(&task), 2);
        assert_eq!(polls_after(Waker::noop()), 3);
    }
}
