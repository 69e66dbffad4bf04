//! `resp_tryagain`: errors after which a command can safely be sent again get the prefix that clients retry.

use quorate_node::consensus::UpdateError;
use quorate_node::coordinator::{RequestError, error_text};

/// Whether a client is invited to repeat a command that has changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Retry(pub(crate) bool);

impl Retry {
    /// For a command that may have had an effect, whatever its error says.
    pub(crate) const NEVER: Self = Self(false);

    /// The error reply for a failed request.
    pub(crate) fn error(self, error: RequestError) -> String {
        let text = error_text(error);
        if has_no_effect(error) {
            self.refusal(text)
        } else {
            text
        }
    }

    /// The error reply for a command that was not run.
    pub(crate) fn refusal(self, text: String) -> String {
        match text.split_once(' ') {
            Some(("BUSY" | "NOQUORUM", cause)) if self.0 => format!("TRYAGAIN {cause}"),
            _ => text,
        }
    }
}

pub(crate) const fn has_no_effect(error: RequestError) -> bool {
    use UpdateError::{Busy, Locked, NotApplied, Overloaded, Refused, Unanswered};
    matches!(
        error,
        RequestError::Read(_)
            | RequestError::Contended
            | RequestError::Overloaded
            | RequestError::AfterFailure(_)
            | RequestError::Update(
                Refused(_) | NotApplied(_) | Busy | Locked | Overloaded | Unanswered
            )
    )
}
