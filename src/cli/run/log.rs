//! The log: one line per event, as text or JSON, with a limit for repeated events.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::io::{self, IsTerminal};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Context;
use siphasher::sip::SipHasher13;
use tokio::time::Instant;
use tracing::callsite::Identifier;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Metadata, Subscriber, warn};
use tracing_appender::non_blocking::{ErrorCounter, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::layer::{Context as LayerContext, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, fmt, reload};

use super::log_lines::LogLines;
use super::log_targets::{shown, with_crates};
use quorate_config::LogFormat;
use quorate_core::model::lock;
use quorate_core::text::escaped;
use quorate_env::{Clock, SystemClock, Tasks};

/// The running log of this process.
#[derive(Debug)]
pub(super) struct Log {
    filter: reload::Handle<Targets, Registry>,
    flood: Arc<Flood>,
    lost: ErrorCounter,
    /// Writes the last lines when it is dropped.
    _writer: WorkerGuard,
}

impl Log {
    /// Starts the log of this process.
    pub(super) fn start(filter: &str, format: LogFormat) -> anyhow::Result<Self> {
        let (layer, handle) = reload::Layer::new(parse(filter)?);
        let flood = Arc::new(Flood::default());
        // In a thread of its own: a journal or a pipe that nobody reads must not stop the node.
        let (lines, writer) = NonBlockingBuilder::default()
            .buffered_lines_limit(WAITING_LINES_MAX)
            .thread_name("log")
            .finish(io::stderr());
        let lost = lines.error_counter();
        let lines = fmt::layer().with_writer(LogLines { out: lines, format });
        let fields = debug_fn(write_field).delimited(" ");
        let lines: Box<dyn Layer<_> + Send + Sync> = match format {
            LogFormat::Json => Box::new(lines.json().flatten_event(true)),
            // The journal adds the time itself.
            LogFormat::Text if is_for_journal() => {
                Box::new(lines.with_ansi(false).without_time().fmt_fields(fields))
            }
            LogFormat::Text => Box::new(
                lines
                    .with_ansi(io::stderr().is_terminal())
                    .fmt_fields(fields),
            ),
        };
        tracing_subscriber::registry()
            .with(layer)
            .with(FloodGate(Arc::clone(&flood)))
            .with(lines)
            .try_init()
            .context("cannot start the log")?;
        Ok(Self {
            filter: handle,
            flood,
            lost,
            _writer: writer,
        })
    }

    /// Replaces the filter.
    pub(super) fn set_filter(&self, filter: &str) -> anyhow::Result<()> {
        self.filter.reload(parse(filter)?).context("log")
    }

    /// Periodically logs how many events were suppressed or lost.
    pub(super) fn report_suppressed(&self, tasks: &Tasks) {
        let flood = Arc::clone(&self.flood);
        let lost = self.lost.clone();
        tasks.spawn_named("the log reporter", async move {
            let mut lost_before = 0;
            loop {
                tokio::time::sleep(WINDOW).await;
                let lost = lost.dropped_lines();
                if lost > lost_before {
                    let lines = lost - lost_before;
                    warn!(
                        lines,
                        "the log was not read fast enough: some lines are lost"
                    );
                    lost_before = lost;
                }
                for (place, left_out) in flood.take_left_out() {
                    warn!(place, left_out, "repeated events were not logged");
                }
            }
        });
    }
}

/// Parses a filter like `warn,quorate::node=debug`: levels, for everything or for one target. The
/// configuration has checked it already.
fn parse(filter: &str) -> anyhow::Result<Targets> {
    let parsed = filter.parse().map(|targets| with_crates(&targets));
    parsed.with_context(|| format!("log = \"{filter}\""))
}

fn write_field(
    out: &mut Writer<'_>,
    field: &Field,
    value: &dyn std::fmt::Debug,
) -> std::fmt::Result {
    if field.name() != "message" {
        write!(out, "{field}=")?;
    }
    out.write_str(&escaped(&format!("{value:?}")))
}

fn is_for_journal() -> bool {
    std::env::var_os("JOURNAL_STREAM").is_some() && !io::stderr().is_terminal()
}

/// Limits the events that each place in the source code logs per [`WINDOW`].
struct FloodGate(Arc<Flood>);

/// The counts of each place in the source code.
#[derive(Default)]
struct Flood(Mutex<HashMap<Identifier, Place, BuildHasherDefault<SipHasher13>>>);

struct Place {
    name: String,
    since: Instant,
    let_through: u32,
    left_out: u64,
}

impl Flood {
    fn lets_through(&self, metadata: &Metadata<'_>, now: Instant) -> bool {
        let mut places = self.lock();
        let place = places.entry(metadata.callsite()).or_insert_with(|| Place {
            name: format!(
                "{}:{}",
                shown(metadata.target()),
                metadata.line().unwrap_or(0)
            ),
            since: now,
            let_through: 0,
            left_out: 0,
        });
        if now.saturating_duration_since(place.since) >= WINDOW {
            place.since = now;
            place.let_through = 0;
        }
        if place.let_through < EVENTS_A_WINDOW {
            place.let_through += 1;
            return true;
        }
        place.left_out += 1;
        false
    }

    fn take_left_out(&self) -> Vec<(String, u64)> {
        let mut places = self.lock();
        let mut left_out: Vec<_> = places
            .values_mut()
            .filter(|place| place.left_out > 0)
            .map(|place| (place.name.clone(), std::mem::take(&mut place.left_out)))
            .collect();
        left_out.sort();
        left_out
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Identifier, Place, BuildHasherDefault<SipHasher13>>> {
        lock(&self.0)
    }
}

impl std::fmt::Debug for Flood {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Flood")
    }
}

impl<S: Subscriber> Layer<S> for FloodGate {
    fn event_enabled(&self, event: &Event<'_>, _context: LayerContext<'_, S>) -> bool {
        let metadata = event.metadata();
        // DEBUG and TRACE are logged only on request, and then completely.
        if *metadata.level() > LevelFilter::INFO {
            return true;
        }
        self.0.lets_through(metadata, SystemClock.monotonic())
    }
}

const WINDOW: Duration = Duration::from_secs(10);
const EVENTS_A_WINDOW: u32 = 20;
/// Lines that wait to be written. More are dropped.
const WAITING_LINES_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Default)]
    struct Counted(Arc<Mutex<u64>>);

    impl<S: Subscriber> Layer<S> for Counted {
        fn on_event(&self, _event: &Event<'_>, _context: LayerContext<'_, S>) {
            *self.0.lock().unwrap() += 1;
        }
    }

    #[test]
    fn a_target_has_its_own_level_and_the_filter_can_change() {
        let counted = Counted::default();
        let (layer, handle) = reload::Layer::new(parse("warn,quorate::net=debug").unwrap());
        let subscriber = tracing_subscriber::registry()
            .with(layer)
            .with(counted.clone());
        let events = || {
            *counted.0.lock().unwrap() = 0;
            tracing::info!(target: "quorate_node", "left out");
            tracing::warn!(target: "quorate_node", "logged");
            tracing::debug!(target: "quorate_net::lane", "logged");
            tracing::trace!(target: "quorate_net", "left out");
            *counted.0.lock().unwrap()
        };
        tracing::subscriber::with_default(subscriber, || {
            assert_eq!(events(), 2);
            handle.reload(parse("trace").unwrap()).unwrap();
            assert_eq!(events(), 4);
            handle.reload(parse("off").unwrap()).unwrap();
            assert_eq!(events(), 0);
        });
        let error = parse("quorate::net=loud").unwrap_err();
        assert!(error.to_string().contains("quorate::net=loud"), "{error}");
    }

    #[test]
    fn one_place_does_not_flood_the_log_or_hide_others() {
        let flood = Arc::new(Flood::default());
        let counted = Counted::default();
        let subscriber = tracing_subscriber::registry()
            .with(FloodGate(Arc::clone(&flood)))
            .with(counted.clone());
        tracing::subscriber::with_default(subscriber, || {
            (0..1_000).for_each(|number| warn!(number, "again"));
            warn!("another");
        });
        assert_eq!(*counted.0.lock().unwrap(), u64::from(EVENTS_A_WINDOW) + 1);
        let left_out = flood.take_left_out();
        assert_eq!(left_out.len(), 1);
        assert_eq!(left_out[0].1, 1_000 - u64::from(EVENTS_A_WINDOW));
        assert!(flood.take_left_out().is_empty());
    }
}
