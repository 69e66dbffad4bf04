//! The last changes to a line of the log, before it is written.

use std::io::{self, Write};

use quorate_config::LogFormat;
use quorate_core::text::Escaping;
use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

use super::log_targets::shown;

/// Passes formatted events on to `out`.
pub(super) struct LogLines<W> {
    pub(super) out: W,
    pub(super) format: LogFormat,
}

/// Takes one event in one write.
pub(super) struct LogLine<W> {
    out: W,
    format: LogFormat,
    target: String,
}

impl<'a, W: MakeWriter<'a>> MakeWriter<'a> for LogLines<W> {
    type Writer = LogLine<W::Writer>;

    fn make_writer(&'a self) -> Self::Writer {
        LogLine {
            out: self.out.make_writer(),
            format: self.format,
            target: String::new(),
        }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Self::Writer {
        LogLine {
            target: event.target().to_owned(),
            ..self.make_writer()
        }
    }
}

impl<W: Write> Write for LogLine<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let line = String::from_utf8_lossy(event);
        let target = shown(&self.target);
        match self.format {
            // The target comes before the text of users.
            LogFormat::Text => {
                let line = line.replacen(&self.target, &target, 1);
                self.out.write_all(line.as_bytes())?;
            }
            // In the text of users, quotes are escaped. JSON allows some control characters there, which are escaped here.
            LogFormat::Json => {
                let field = |target: &str| format!(r#""target":"{target}""#);
                let line = line.replacen(&field(&self.target), &field(&target), 1);
                write!(Escaping(&mut self.out), "{line}")?;
            }
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_is_shown_as_filters_name_it_and_the_message_stays() {
        for (format, event, expected) in [
            (
                LogFormat::Text,
                "WARN quorate_net::lane: quorate_net::lane",
                "WARN quorate::net::lane: quorate_net::lane",
            ),
            (
                LogFormat::Json,
                r#"{"message":"quorate_net::lane","target":"quorate_net::lane"}"#,
                r#"{"message":"quorate_net::lane","target":"quorate::net::lane"}"#,
            ),
        ] {
            let mut line = LogLine {
                out: Vec::new(),
                format,
                target: "quorate_net::lane".to_owned(),
            };
            line.write_all(event.as_bytes()).unwrap();
            assert_eq!(String::from_utf8(line.out).unwrap(), expected);
        }
    }
}
