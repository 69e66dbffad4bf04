//! Closes connections that have ended.
//!
//! Closing a socket takes some ten microseconds in the kernel, longer than most commands. When thousands of
//! connections end at once, for example because an application or a proxy was killed, this would block the threads
//! that serve requests for a tenth of a second. So a background thread does it, in batches.

use std::sync::{Arc, Mutex};

use crate::resp_server::OpenConnection;
use crate::resp_server::buffers::socket::Socket;
use quorate_core::model::lock;
use quorate_env::Tasks;

/// A connection that has ended, and the guard that counts it.
pub(crate) type EndedConnection = (Box<dyn Socket>, OpenConnection);

/// Connections that wait to be closed: at most as many as may be open.
#[derive(Default)]
pub(crate) struct Closing(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    ended: Vec<EndedConnection>,
    /// Whether a batch is being closed. Connections that end meanwhile form the next one.
    is_at_work: bool,
}

impl Closing {
    /// Closes a connection soon.
    pub(crate) fn close(self: &Arc<Self>, ended: EndedConnection, tasks: &Tasks) {
        let mut waiting = lock(&self.0);
        waiting.ended.push(ended);
        if std::mem::replace(&mut waiting.is_at_work, true) {
            return;
        }
        drop(waiting);
        let closing = Arc::clone(self);
        let aside = tasks.clone();
        tasks.spawn(async move {
            while let Some(batch) = closing.next() {
                // If no thread is available, the batch is dropped with the closure.
                let _ended = aside.offload(move || drop(batch)).await;
            }
        });
    }

    fn next(&self) -> Option<Vec<EndedConnection>> {
        let mut waiting = lock(&self.0);
        let batch = std::mem::take(&mut waiting.ended);
        waiting.is_at_work = !batch.is_empty();
        (!batch.is_empty()).then_some(batch)
    }
}
