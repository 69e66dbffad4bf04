//! The scripts that this node knows by name.

use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use hashlink::LruCache;
use thiserror::Error;

use quorate_command::{Joint, Reply, Script, ScriptError, check_script, script_name};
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
pub(crate) struct Scripts(Mutex<Known>);

#[derive(Debug)]
struct Known {
    scripts: LruCache<String, Bytes>,
    bytes: usize,
}

impl Default for Scripts {
    fn default() -> Self {
        Self(Mutex::new(Known {
            scripts: LruCache::new(SCRIPTS_MAX),
            bytes: 0,
        }))
    }
}

impl Scripts {
    /// Checks a script on a background thread, stores it and returns its name.
    pub(crate) async fn load(&self, source: &[u8], tasks: &Tasks) -> Result<String, NotRun> {
        let name = script_name(source);
        if self.get(name.as_bytes()).is_none() {
            let compiled = Bytes::copy_from_slice(source);
            tasks.compute(move || check_script(&compiled)).await??;
            self.keep(&name, source);
        }
        Ok(name)
    }

    /// Replaces the name of a script with its source; `None`: this node does not know it.
    pub(crate) fn resolve(&self, script: Script) -> Option<Script> {
        let source = self.get(&script.source)?;
        Some(Script { source, ..script })
    }

    /// Loads the script of a command on several keys, or replaces its name with its source.
    pub(crate) async fn prepare(&self, joint: Joint, tasks: &Tasks) -> Result<Joint, NotRun> {
        let Some(script) = joint.script() else {
            return Ok(joint);
        };
        if script.is_named {
            let source = self.get(&script.source).ok_or(NotRun::Unknown)?;
            return Ok(joint.with_source(source));
        }
        self.load(&script.source, tasks).await?;
        Ok(joint)
    }

    /// Stores a script under its name.
    fn keep(&self, name: &str, source: &[u8]) {
        let mut known = self.known();
        if known.scripts.get(name).is_some() {
            return;
        }
        known.bytes += source.len();
        if known.scripts.len() >= SCRIPTS_MAX {
            known.forget_one();
        }
        let source = Bytes::copy_from_slice(source);
        known.scripts.insert(name.to_owned(), source);
        while known.bytes > BYTES_MAX && known.scripts.len() > 1 {
            known.forget_one();
        }
    }

    /// The script with this name, in upper or lower case.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Bytes> {
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        self.known().scripts.get(&name).cloned()
    }

    /// All sources, the least recently used one first.
    pub(crate) fn sources(&self) -> Vec<Bytes> {
        self.known()
            .scripts
            .iter()
            .map(|(_, source)| source.clone())
            .collect()
    }

    /// Stores what another process has checked.
    pub(crate) fn restore(&self, sources: &[Bytes]) {
        sources
            .iter()
            .for_each(|source| self.keep(&script_name(source), source));
    }

    /// Removes all scripts.
    pub(crate) fn clear(&self) {
        let mut known = self.known();
        known.scripts.clear();
        known.bytes = 0;
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        // std Mutex: never held across an await.
        lock(&self.0)
    }
}

impl Known {
    fn forget_one(&mut self) {
        if let Some((_, source)) = self.scripts.remove_lru() {
            self.bytes = self.bytes.saturating_sub(source.len());
        }
    }
}

const SCRIPTS_MAX: usize = 4_096;
/// Memory limit for the sources of all scripts.
pub const BYTES_MAX: usize = 16 * 1024 * 1024;
