//! Counts of calls and errors, by the names and rules of Redis's `INFO`.

use std::time::Duration;

/// A command or a subcommand, such as `get` or `config|get`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallName(pub(super) usize);

/// The figures of one [`CallName`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CallCounts {
    /// Calls that have run, including those that failed.
    pub calls: u64,
    /// The total time that the calls took.
    pub time: Duration,
    /// Requests that were refused before they could run.
    pub rejected: u64,
    /// Calls that replied with an error.
    pub failed: u64,
}

/// The calls of one pipeline or script. Its size is limited by the number of names and [`Self::CODES_MAX`].
#[derive(Debug, Default)]
pub struct CallTally {
    /// Each name occurs once.
    pub calls: Vec<(CallName, CallCounts)>,
    /// Error replies by their code, such as `WRONGTYPE`.
    pub errors: Vec<(String, u64)>,
}

impl CallTally {
    /// Scripts can invent error codes. Further ones count as `ERR`.
    pub(crate) const CODES_MAX: usize = 128;

    /// The figures of a name.
    #[inline]
    pub fn of(&mut self, name: CallName) -> &mut CallCounts {
        let known = self.calls.iter().rposition(|(known, _)| *known == name);
        let place = known.unwrap_or_else(|| {
            self.calls.push((name, CallCounts::default()));
            self.calls.len() - 1
        });
        &mut self.calls[place].1
    }

    /// Counts replies with this error.
    pub fn add_errors(&mut self, text: &str, count: u64) {
        let code = text.split_once(' ').map_or_default(|(code, _)| code);
        let is_code = (1..=CODE_BYTES_MAX).contains(&code.len())
            && code
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        self.add_code(if is_code { code } else { GENERIC }, count);
    }

    /// Counts replies with this error code.
    pub fn add_code(&mut self, code: &str, count: u64) {
        if let Some((_, counted)) = self.errors.iter_mut().find(|(known, _)| known == code) {
            *counted += count;
        } else if self.errors.len() < Self::CODES_MAX || code == GENERIC {
            self.errors.push((code.to_owned(), count));
        } else {
            self.add_code(GENERIC, count);
        }
    }
}

const GENERIC: &str = "ERR";
const CODE_BYTES_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_are_bounded_and_cannot_forge_fields() {
        let mut tally = CallTally::default();
        for text in ["", "word", "a:b c", "a\r\nb c"] {
            tally.add_errors(text, 1);
        }
        assert_eq!(tally.errors, [("ERR".to_owned(), 4)]);
        (0..1_000).for_each(|number| tally.add_errors(&format!("E{number} text"), 1));
        assert_eq!(tally.errors.len(), CallTally::CODES_MAX);
        assert_eq!(
            tally.errors.iter().map(|(_, count)| count).sum::<u64>(),
            1_004
        );
    }
}
