//! What two servers hold under one name, and whether that differs.

use std::fmt;
use std::io;

use crate::cli::transfer::fingerprint::{Fingerprint, Mismatch, Precision};
use crate::cli::transfer::key_copy::Scanned;
use crate::cli::transfer::scope::Key;

/// What one server holds.
#[derive(Debug, Clone, Default)]
pub(super) enum Contents {
    #[default]
    Nothing,
    Value(Box<Fingerprint>),
    /// An entry of `QUORATE FETCH`, which is never copied.
    Computed,
    /// With the reason.
    Skipped(String),
}

/// What is wrong with a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Difference {
    /// Only the source has it.
    Missing,
    /// Only the cluster has it.
    Extra,
    Unequal(Mismatch),
    /// The key differed at each look, but never in the same way.
    Changing,
    /// The key cannot be read or held, for this reason.
    Skipped(String),
}

impl Contents {
    /// `None`: it is not about one key.
    pub(super) fn of(scanned: Scanned) -> io::Result<Option<(Key, Self)>> {
        Ok(match (scanned.key(), scanned) {
            (Some(key), Scanned::Copy(copy)) => {
                Some((key, Self::Value(Box::new(Fingerprint::of(&copy)?))))
            }
            (Some(key), Scanned::Skipped { reason, .. }) => Some((key, Self::Skipped(reason))),
            (_, Scanned::Computed(key)) => Some((key, Self::Computed)),
            _ => None,
        })
    }

    pub(super) fn is_same(&self, other: &Self, precision: Precision) -> bool {
        match (self, other) {
            (Self::Value(own), Self::Value(other)) => own.compare(other, precision).is_none(),
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }
}

impl Difference {
    /// `now`: Unix time in milliseconds.
    pub(super) fn between(
        source: &Contents,
        cluster: &Contents,
        precision: Precision,
        now: u64,
    ) -> Option<Self> {
        // By the other server's clock, it may have expired already.
        let lasts = |value: &Fingerprint| value.expires_at.is_none_or(|at| at > now + SKEW_MS);
        match (source, cluster) {
            (Contents::Skipped(reason), _) | (_, Contents::Skipped(reason)) => {
                Some(Self::Skipped(reason.clone()))
            }
            (Contents::Value(source), Contents::Value(cluster)) => {
                source.compare(cluster, precision).map(Self::Unequal)
            }
            (Contents::Value(_), Contents::Computed) => Some(Self::Unequal(Mismatch::Type)),
            (Contents::Value(value), Contents::Nothing) => lasts(value).then_some(Self::Missing),
            (Contents::Nothing | Contents::Computed, Contents::Value(value)) => {
                lasts(value).then_some(Self::Extra)
            }
            (Contents::Nothing | Contents::Computed, Contents::Nothing | Contents::Computed) => {
                None
            }
        }
    }

    /// The name in JSON.
    pub(super) const fn kind(&self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Extra => "extra",
            Self::Unequal(Mismatch::Type) => "type",
            Self::Unequal(Mismatch::Value) => "value",
            Self::Unequal(Mismatch::Expiry) => "expiry",
            Self::Unequal(Mismatch::FieldExpiry) => "field_expiry",
            Self::Unequal(Mismatch::Groups) => "groups",
            Self::Unequal(Mismatch::Pending) => "pending",
            Self::Unequal(Mismatch::StreamCounters) => "stream_counters",
            Self::Changing => "changing",
            Self::Skipped(_) => "skipped",
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Missing => "missing in the cluster",
            Self::Extra => "only in the cluster",
            Self::Unequal(Mismatch::Type) => "the type differs",
            Self::Unequal(Mismatch::Value) => "the value differs",
            Self::Unequal(Mismatch::Expiry) => "the expiry differs",
            Self::Unequal(Mismatch::FieldExpiry) => "the expiry of a field differs",
            Self::Unequal(Mismatch::Groups) => "the groups or their consumers differ",
            Self::Unequal(Mismatch::Pending) => "the pending entries differ",
            Self::Unequal(Mismatch::StreamCounters) => "the stream's last ID or counters differ",
            Self::Changing => "it keeps changing, and was never equal",
            Self::Skipped(reason) => reason,
        })
    }
}

const SKEW_MS: u64 = 500;
