//! Renders configuration files.

use super::key::{Key, Section, is_reloadable};
use super::problem::variable;

/// Every key with its default and what it does.
pub(super) fn defaults(sections: &[Section]) -> String {
    let mut text = HEADER.to_owned();
    for section in sections {
        text.push_str(&format!("\n# ---- {} ----\n", section.title));
        for key in section.keys {
            text.push('\n');
            text.push_str(&explained(key));
        }
    }
    text
}

/// Keys with their values, as TOML.
pub(super) fn chosen(values: &[(&str, String)]) -> String {
    let mut text = CHOSEN_HEADER.to_owned();
    for (name, value) in values {
        text.push_str(&format!("{name} = {value}\n"));
    }
    text
}

fn explained(key: &Key) -> String {
    let mut text = String::new();
    for line in key.doc {
        text.push_str(&format!("#{line}\n"));
    }
    let limits = match key.limits {
        Some((least, most)) => {
            let bare = |toml: &'static str| toml.trim_matches('"');
            format!(", {} to {}", bare(least), bare(most))
        }
        None => String::new(),
    };
    let reload = if is_reloadable(key.name) {
        " Changes with SIGHUP."
    } else {
        ""
    };
    text.push_str(&format!(
        "# Write {}{limits}; for example {} = {}. Environment: {}.{reload}\n",
        key.form,
        key.name,
        key.example,
        variable(key.name)
    ));
    text.push_str(&format!("{} = {}\n", key.name, key.default));
    text
}

const HEADER: &str = "\
# All settings of a Quorate node, with their defaults (TOML).
#
# Every key can also be set in the environment (QUORATE_N=3) and on the command line
# (--set n=3). The command line overrides the environment, the environment overrides this file,
# and a key that is set nowhere has its default.
#
# Durations have units: 250ms, 0.5s, 1h 30m. Sizes are bytes, or have a unit: 64MiB, 512Mi and 4gb
# count in 1024s, 16KB and 4G in 1000s. Relative paths start from the node's working directory;
# a file that is not there is looked for beside this one.
#
# Keys marked `Changes with SIGHUP` can be changed without a restart (`systemctl reload quorate`);
# the others need one. `quorate config check FILE` checks a file before a node uses it.
";

const CHOSEN_HEADER: &str = "\
# A Quorate node. Keys that are not in this file have their defaults; `quorate config default` shows
# all keys and what they do.

";
