//! Progress bars, which are drawn only if standard error is a terminal.

use indicatif::{ProgressBar, ProgressStyle};

/// A bar with a template of `indicatif`.
pub(super) fn progress_bar(total: u64, template: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is a constant");
    ProgressBar::new(total).with_style(style.progress_chars("#."))
}
