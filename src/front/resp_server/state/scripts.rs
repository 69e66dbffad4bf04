//! The scripts that this node knows by name.

use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use thiserror::Error;

use quorate_command::{KnownScripts, MultiKeyCommand, Reply, Script, ScriptError, check_script};
use quorate_core::model::lock;
use quorate_env::{ComputeError, Tasks};

/// Why a script is not run. The text is the error reply.
#[derive(Debug, Error)]
pub(crate) enum NotRun {
    #[error("NOSCRIPT No matching script. Please use EVAL.")]
    Unknown,
    #[error(transparent)]
    Invalid(#[from] ScriptError),
    #[error("BUSY {0}; the script was not run")]
    Busy(#[from] ComputeError),
}

impl From<NotRun> for Reply {
    fn from(error: NotRun) -> Self {
        Self::Error(error.to_string())
    }
}

/// Scripts by their names. The least recently used ones are removed first.
#[derive(Debug)]
pub(crate) struct Scripts(Mutex<KnownScripts>);

impl Default for Scripts {
    fn default() -> Self {
        Self(Mutex::new(KnownScripts::new(BYTES_MAX)))
    }
}

impl Scripts {
    /// Checks a script on a background thread, stores it and returns its name.
    pub(crate) async fn load(&self, source: &[u8], tasks: &Tasks) -> Result<Bytes, NotRun> {
        if let Some(name) = self.known().name(source) {
            return Ok(name);
        }
        let compiled = Bytes::copy_from_slice(source);
        Box::pin(tasks.compute(move || check_script(&compiled))).await??;
        Ok(self.known().add(source))
    }

    /// Replaces the name of a script with its source; `None`: this node does not know it.
    pub(crate) fn resolve(&self, script: Script) -> Option<Script> {
        let source = self.get(&script.source)?;
        Some(Script { source, ..script })
    }

    /// Loads the script of a command on several keys, or replaces its name with its source.
    pub(crate) async fn prepare(
        &self,
        multi_key: MultiKeyCommand,
        tasks: &Tasks,
    ) -> Result<MultiKeyCommand, NotRun> {
        let Some(script) = multi_key.script() else {
            return Ok(multi_key);
        };
        if script.is_named {
            let source = self.get(&script.source).ok_or(NotRun::Unknown)?;
            return Ok(multi_key.with_source(source));
        }
        self.load(&script.source, tasks).await?;
        Ok(multi_key)
    }

    /// The script with this name, in upper or lower case.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Bytes> {
        self.known().source(name)
    }

    /// All sources, the least recently used one first.
    pub(crate) fn sources(&self) -> Vec<Bytes> {
        self.known().sources().cloned().collect()
    }

    /// See [`KnownScripts::totals`].
    pub(crate) fn totals(&self) -> (usize, usize) {
        self.known().totals()
    }

    /// Stores what another process has checked.
    pub(crate) fn restore(&self, sources: &[Bytes]) {
        for source in sources {
            self.known().add(source);
        }
    }

    /// Removes all scripts.
    pub(crate) fn clear(&self) {
        *self.known() = KnownScripts::new(BYTES_MAX);
    }

    fn known(&self) -> MutexGuard<'_, KnownScripts> {
        // std Mutex: never held across an await.
        lock(&self.0)
    }
}

/// Memory limit for the sources of all scripts.
pub const BYTES_MAX: usize = 16 * 1024 * 1024;
