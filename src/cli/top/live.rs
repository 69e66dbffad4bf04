//! Runs the screen in a terminal, and restores the terminal afterwards.

use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;
use std::{io, thread};

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, KeyCode, KeyModifiers};
use tokio::signal::unix::{SignalKind, signal};

use super::screen::Screen;
use quorate_front::admin::top::TopSample;

enum Event {
    Sample(anyhow::Result<TopSample>),
    Signal,
}

/// Shows samples until the user quits. Another thread takes them, so that keys work while a node is slow.
pub(super) fn run(
    first: TopSample,
    interval: Duration,
    sample: impl Fn() -> anyhow::Result<TopSample> + Send + 'static,
) -> anyhow::Result<()> {
    let (sender, events) = mpsc::sync_channel(1);
    forward_signals(sender.clone())?;
    thread::Builder::new().spawn(move || {
        loop {
            thread::sleep(interval);
            if sender.send(Event::Sample(sample())).is_err() {
                return;
            }
        }
    })?;
    // This also restores the terminal on a panic.
    let shown =
        ratatui::try_init().and_then(|terminal| show(terminal, Screen::new(first), &events));
    let restored = ratatui::try_restore();
    Ok(shown.and(restored)?)
}

fn show(
    mut terminal: DefaultTerminal,
    mut screen: Screen,
    events: &Receiver<Event>,
) -> io::Result<()> {
    let mut has_changed = true;
    loop {
        if has_changed {
            terminal.draw(|frame| screen.draw(frame))?;
        }
        has_changed = event::poll(POLL)?;
        if has_changed && let Some(key) = event::read()?.as_key_press_event() {
            match key.code {
                KeyCode::Char('q' | 'Q') | KeyCode::Esc => return Ok(()),
                KeyCode::Char('c' | 'd') if key.modifiers == KeyModifiers::CONTROL => return Ok(()),
                code => screen.on_key(code),
            }
        }
        match events.try_recv() {
            Ok(Event::Sample(sample)) => {
                screen.on_sample(sample);
                has_changed = true;
            }
            Ok(Event::Signal) => return Ok(()),
            Err(_) => {}
        }
    }
}

/// `SIGHUP` keeps its default action: there is no terminal left to restore.
fn forward_signals(sender: SyncSender<Event>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let (mut terminate, mut interrupt) = {
        let _context = runtime.enter();
        (
            signal(SignalKind::terminate())?,
            signal(SignalKind::interrupt())?,
        )
    };
    thread::Builder::new().spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        });
        // An error: the user has quit already.
        drop(sender.send(Event::Signal));
    })?;
    Ok(())
}

/// How long a sample or a signal may wait.
const POLL: Duration = Duration::from_millis(100);
