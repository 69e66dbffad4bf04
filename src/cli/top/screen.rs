//! What the terminal shows, and how keys change it. Knows nothing of nodes or threads.

use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Block, Borders, Row, Table};

use super::panels::{self, Panel};
use quorate_core::text::escaped;
use quorate_front::admin::top::TopSample;

pub(super) struct Screen {
    sample: TopSample,
    /// Why there is no newer sample.
    error: Option<String>,
    /// The table that fills the screen; `None`: all are shown.
    zoomed: Option<usize>,
    /// How many rows are scrolled out.
    offset: usize,
    is_paused: bool,
}

impl Screen {
    pub(super) const fn new(sample: TopSample) -> Self {
        Self {
            sample,
            error: None,
            zoomed: None,
            offset: 0,
            is_paused: false,
        }
    }

    pub(super) fn on_sample(&mut self, sample: anyhow::Result<TopSample>) {
        match sample {
            _ if self.is_paused => {}
            Ok(sample) => (self.sample, self.error) = (sample, None),
            Err(error) => {
                self.error = Some(format!("Not current: {}", escaped(&error.to_string())));
            }
        }
    }

    pub(super) fn on_key(&mut self, key: KeyCode) {
        match key {
            KeyCode::Tab => {
                let next = self.zoomed.map_or_default(|panel| panel + 1);
                self.zoomed = (next < 3).then_some(next);
                self.offset = 0;
            }
            KeyCode::Down | KeyCode::Char('j') => self.offset += 1,
            KeyCode::Up | KeyCode::Char('k') => self.offset = self.offset.saturating_sub(1),
            KeyCode::Char(' ') => self.is_paused = !self.is_paused,
            _ => {}
        }
    }

    pub(super) fn draw(&mut self, frame: &mut Frame<'_>) {
        use Constraint::{Fill, Length};
        let [head, body, foot] =
            Layout::vertical([Length(1), Fill(1), Length(1)]).areas(frame.area());
        let summary = match &self.error {
            Some(error) => error.clone().red(),
            None => panels::summary(&self.sample).into(),
        };
        frame.render_widget(summary.bold(), head);
        let space = if self.is_paused {
            "resume (paused)"
        } else {
            "pause"
        };
        frame.render_widget(
            format!("q quit   Tab next view   Up/Down scroll   Space {space}").dim(),
            foot,
        );

        let panels = panels::all(&self.sample);
        let shown = if let Some(panel) = self.zoomed {
            vec![(&panels[panel], body)]
        } else {
            let nodes = cells(panels[0].rows.len()).min(body.height / 3) + HEADER_LINES;
            let areas: [Rect; 3] = Layout::vertical([Length(nodes), Fill(1), Fill(1)]).areas(body);
            panels.iter().zip(areas).collect()
        };
        let offsets = shown
            .into_iter()
            .map(|(panel, area)| draw_panel(panel, self.offset, frame, area));
        self.offset = offsets.max().unwrap_or(0);
    }
}

/// Returns how many rows are scrolled out: a table does not scroll beyond its end.
fn draw_panel(panel: &Panel, offset: usize, frame: &mut Frame<'_>, area: Rect) -> usize {
    let count = panel.rows.len();
    let room = usize::from(area.height.saturating_sub(HEADER_LINES));
    let offset = offset.min(count.saturating_sub(room));
    let title = match count {
        0 => format!("{}: none ", panel.title),
        _ if count > room => format!(
            "{} ({}-{} of {count}) ",
            panel.title,
            offset + 1,
            offset + room
        ),
        _ => format!("{} ", panel.title),
    };
    let width_of = |column: usize| {
        let lengths = panel.rows.iter().map(|row| row.cells[column].len());
        lengths.fold(panel.header[column].len(), usize::max)
    };
    // Names get the room that is left. On a narrow screen the last columns go.
    let mut widths = vec![usize::from(area.width)];
    for width in (1..panel.header.len()).map(width_of) {
        if widths[0] < NAME_WIDTH_MIN + GAP + width {
            break;
        }
        widths[0] -= GAP + width;
        widths.push(width);
    }
    let row = |texts: Vec<&str>| {
        Row::new(
            texts
                .into_iter()
                .zip(&widths)
                .enumerate()
                .map(|(column, (text, width))| {
                    let line = Line::from(shortened(text, *width));
                    if panel.numbers.contains(&column) {
                        line.right_aligned()
                    } else {
                        line
                    }
                }),
        )
    };
    let rows = panel.rows.iter().skip(offset).take(room).map(|line| {
        let style = if line.is_alert {
            Style::new().red()
        } else {
            Style::new()
        };
        row(line.cells.iter().map(String::as_str).collect()).style(style)
    });
    let table = Table::new(rows, widths.iter().copied().map(cells))
        .header(row(panel.header.to_vec()).bold())
        .column_spacing(cells(GAP))
        .block(
            Block::new()
                .borders(Borders::TOP)
                .title(title.cyan().bold()),
        );
    frame.render_widget(table, area);
    offset
}

/// Leaves out the middle of a text that is too wide: keys often differ only at their end.
fn shortened(text: &str, width: usize) -> String {
    let fits = |text: &str| Line::from(text).width() <= width;
    if fits(text) {
        return text.to_owned();
    }
    let chars: Vec<char> = text.chars().collect();
    let with_ends = |kept: usize| {
        let start = &chars[..kept];
        let end = &chars[chars.len() - kept..];
        start.iter().chain(&['…']).chain(end).collect::<String>()
    };
    let mut candidates = (0..=width.min(chars.len()) / 2).rev().map(with_ends);
    candidates.find(|text| fits(text)).unwrap_or_default()
}

fn cells(count: usize) -> u16 {
    u16::try_from(count).unwrap_or(u16::MAX)
}

/// The title and the names of the columns.
const HEADER_LINES: u16 = 2;
const NAME_WIDTH_MIN: usize = 10;
const GAP: usize = 2;
