//! A script goes to a home by its name. Its source follows only if the home does not know it.

use std::sync::Mutex;

use bytes::Bytes;

use quorate_command::{Change, KnownScripts};
use quorate_core::model::lock;
use quorate_core::wire::Refusal;

/// The scripts that this node has lately sent or received. Clients do not see them.
#[derive(Debug)]
pub struct ScriptNames(Mutex<KnownScripts>);

impl Default for ScriptNames {
    fn default() -> Self {
        Self(Mutex::new(KnownScripts::new(BYTES_MAX)))
    }
}

impl ScriptNames {
    /// Makes a script known, and returns its name.
    pub(crate) fn name(&self, source: &[u8]) -> Bytes {
        lock(&self.0).add(source)
    }

    /// The source of a script that is known.
    pub(crate) fn source(&self, name: &[u8]) -> Option<Bytes> {
        lock(&self.0).source(name)
    }

    /// Replaces long sources by their names. Returns whether there were any.
    pub(super) fn shorten(&self, changes: &mut [Change]) -> bool {
        let mut has_names = false;
        for change in changes {
            if let Change::TryScript(update) = change
                && let Some(script) = update
                    .script_mut()
                    .filter(|script| script.source.len() >= BYTES_MIN)
            {
                script.source = lock(&self.0).add(&script.source);
                *change = Change::NamedScript(update.clone());
                has_names = true;
            }
        }
        has_names
    }

    /// Replaces names by their sources, and remembers the sources that have arrived.
    ///
    /// # Errors
    /// If a name is not known.
    pub fn restore(&self, changes: &mut [Change]) -> Result<(), Refusal> {
        for change in changes {
            if let Change::NamedScript(update) = change
                && let Some(script) = update.script_mut()
            {
                script.source = lock(&self.0)
                    .source(&script.source)
                    .ok_or(Refusal::NoScript)?;
                *change = Change::TryScript(update.clone());
            } else if let Change::TryScript(update) = change
                && let Some(script) = update
                    .script()
                    .filter(|script| script.source.len() >= BYTES_MIN)
            {
                lock(&self.0).add(&script.source);
            }
        }
        Ok(())
    }
}

/// A shorter source costs less to send than to look up.
const BYTES_MIN: usize = 256;
const BYTES_MAX: usize = 2 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_command::Update;

    #[test]
    fn a_home_needs_a_source_once() {
        let source = format!("return 1 --{}", "x".repeat(10_000));
        let whole = [Change::TryScript(
            Update::of_words(&["EVAL", &source, "1", "k"]).unwrap(),
        )];
        let sender = ScriptNames::default();
        let home = ScriptNames::default();
        let mut named = whole.clone();
        assert!(sender.shorten(&mut named) && named[0].bytes() < 100);
        assert_eq!(home.restore(&mut named.clone()), Err(Refusal::NoScript));
        assert_eq!(home.restore(&mut whole.clone()), Ok(()));
        assert_eq!(home.restore(&mut named), Ok(()));
        assert_eq!(named, whole);
    }
}
