//! Loads settings from a file, the environment and the command line, and writes them as TOML.

use std::fmt::Display;

use super::check::{Finding, across_keys};
use super::problem::{ConfigErrors, Problem, Warning, variable};
use super::render::{chosen, defaults};
use super::settings::{Draft, SECTIONS, Settings};
use super::source::{Given, Sources};

/// Valid settings, with warnings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checked {
    /// The settings.
    pub settings: Settings,
    /// What is allowed but probably a mistake.
    pub warnings: Vec<Warning>,
}

impl Sources {
    /// The value of a key, unchecked. `None`: it is not given or empty, or the file is not TOML.
    pub fn given(&self, key: &str) -> Option<String> {
        let given = Given::gather(self, SECTIONS, &mut Vec::new()).ok()?;
        given
            .text(key)
            .filter(|text| !text.is_empty())
            .map(str::to_owned)
    }

    /// The keys that are given, even with an empty value, each with the name under which it was. That includes those that
    /// an unknown environment variable resembles. `None`: the file is not TOML.
    pub fn named(&self) -> Option<Vec<(String, &'static str)>> {
        let given = Given::gather(self, SECTIONS, &mut Vec::new()).ok()?;
        let keys = given.keys().filter(|key| given.text(key.name).is_some());
        let named = keys.map(|key| (given.place(key.name).key_name(key.name), key.name));
        Some(named.chain(given.misspelled.iter().cloned()).collect())
    }

    /// Sets a key unless it is given, even with an empty value.
    pub fn set_default(&mut self, key: &str, value: impl Display) {
        if self.lacks(key) {
            self.set.push(format!("{key}={value}"));
        }
    }

    /// Like [`Self::set_default`], but messages about the key advise variables.
    pub fn set_default_variable(&mut self, key: &str, value: impl Display) {
        if self.lacks(key) {
            self.env.push((variable(key), value.to_string()));
        }
    }

    fn lacks(&self, key: &str) -> bool {
        let given = Given::gather(self, SECTIONS, &mut Vec::new());
        given.is_ok_and(|given| given.text(key).is_none())
    }

    /// Sets a key unless it has a value.
    pub fn imply(&mut self, key: &str, value: impl Display) {
        if self.given(key).is_none() {
            self.set.push(format!("{key}={value}"));
        }
    }
}

impl Settings {
    /// Combines the given values with the defaults, or returns everything that is wrong.
    pub fn load(sources: &Sources) -> Result<Checked, ConfigErrors> {
        let mut problems = Vec::new();
        let given = Given::gather(sources, SECTIONS, &mut problems)?;
        let draft = Draft::read(&given, &mut problems);
        let Finding {
            quorum,
            warnings: doubts,
        } = across_keys(&draft, &given, &mut problems);
        let warnings = [given.warnings, doubts].concat();
        match (quorum.and_then(|quorum| draft.finish(quorum)), problems) {
            (Some(settings), none) if none.is_empty() => Ok(Checked { settings, warnings }),
            (_, mut problems) => {
                problems.sort_by(|a: &Problem, b| a.place.cmp(&b.place));
                Err(ConfigErrors(problems))
            }
        }
    }

    /// A configuration file with every key, its default, its unit and what it does.
    #[must_use]
    pub fn render_default() -> String {
        defaults(SECTIONS)
    }

    /// A configuration file with every key that does not have its default value. [`Settings::load`]
    /// reads it back as the same settings.
    #[must_use]
    pub fn to_toml(&self) -> String {
        chosen(&self.chosen())
    }
}
