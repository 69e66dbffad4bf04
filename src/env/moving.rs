//! Tasks that change between the threads for requests and those for background work.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use super::Tasks;
use super::background::give_way;

/// Which threads run a task. Clones share the choice.
///
/// A connection that transfers a large value is moved to the threads for background work, and back when the value is
/// complete.
#[derive(Debug, Clone, Default)]
pub struct RunsOn(Arc<AtomicBool>);

impl RunsOn {
    /// Moves the task after its present poll.
    pub fn set_background(&self, is_background: bool) {
        if self.is_background() != is_background {
            self.0.store(is_background, Ordering::Relaxed);
        }
    }

    fn is_background(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Tasks {
    /// Starts the task of a client on the threads that `runs_on` chooses, and moves it whenever that changes.
    pub fn spawn_moving(&self, runs_on: RunsOn, task: impl Future<Output = ()> + Send + 'static) {
        self.run_moving(runs_on, Box::pin(task));
    }

    fn run_moving(&self, runs_on: RunsOn, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let here = runs_on.is_background();
        let tasks = self.clone();
        let mut task = Some(task);
        let run = poll_fn(move |context| {
            if let Some(running) = &mut task {
                let polled = running.as_mut().poll(context);
                give_way();
                if polled.is_ready() || runs_on.is_background() == here {
                    return polled;
                }
            }
            // It is polled again on the other threads, so that events wake it up there.
            if let Some(task) = task.take() {
                tasks.run_moving(runs_on.clone(), task);
            }
            Poll::Ready(())
        });
        let _entered = match here {
            true => self.in_background(),
            false => self.in_foreground(),
        };
        self.spawn_for_client(run);
    }
}

#[cfg(test)]
mod tests {
    use std::thread::ThreadId;
    use std::time::Duration;

    use tokio::sync::mpsc;

    use super::*;

    /// Runs a task that moves to the background and back, and returns the threads that it ran on.
    fn threads(tasks: &Tasks) -> Vec<ThreadId> {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let runs_on = RunsOn::default();
        tasks.spawn_moving(runs_on.clone(), async move {
            for is_background in [false, true, true, false] {
                runs_on.set_background(is_background);
                tokio::time::sleep(Duration::from_millis(1)).await;
                let _sent = sender.send(std::thread::current().id());
            }
        });
        let mut found = Vec::new();
        while let Some(thread) = receiver.blocking_recv() {
            found.push(thread);
        }
        found
    }

    #[test]
    fn a_task_moves_to_the_background_and_back() {
        let runtime = || {
            tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .unwrap()
        };
        let requests = runtime();
        let background = runtime();
        let _entered = requests.enter();
        let tasks = Tasks::new();
        // Without threads for background work, it stays where it is.
        let found = threads(&tasks);
        assert_eq!((found.len(), &found[1..]), (4, &[found[0]; 3][..]));
        tasks.set_background(background.handle().clone());
        let found = threads(&tasks);
        assert_eq!((found[1], found[3]), (found[2], found[0]));
        assert_ne!(found[0], found[1]);
    }
}
