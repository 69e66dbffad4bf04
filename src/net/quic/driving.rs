//! The async runtime for QUIC: tokio, with a check of all sockets between two long polls of a
//! connection, and with timers that wake nobody in vain.

use std::future::Future;
use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::time::{Sleep, sleep_until};

use quorate_env::LongTurns;

/// A connection that moves large values encrypts and sends, or decrypts, 20 packets and more in each poll: see
/// [`LongTurns`].
#[derive(Debug)]
pub(crate) struct QuicRuntime;

impl Runtime for QuicRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(QuicTimer {
            sleep: Box::pin(sleep_until(at.into())),
            armed_for: at,
        })
    }

    fn spawn(&self, driver: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(Box::pin(LongTurns::new(driver)));
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// When a timer of tokio is put off, it still wakes its thread at the earlier time. Each request puts off two of its connection's timers.
#[derive(Debug)]
struct QuicTimer {
    sleep: Pin<Box<Sleep>>,
    /// When the thread is woken, at the earliest.
    armed_for: Instant,
}

impl AsyncTimer for QuicTimer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        if at > self.armed_for + PRECISION {
            self.sleep.set(sleep_until(at.into()));
            self.armed_for = at;
        } else {
            self.sleep.as_mut().reset(at.into());
            self.armed_for = self.armed_for.min(at);
        }
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.sleep.as_mut(), context)
    }
}

/// A busy connection puts its timer off all the time, and by less than this.
const PRECISION: Duration = Duration::from_micros(500);
