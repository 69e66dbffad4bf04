//! Recently refused connections, for diagnosis.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Mutex;

use quinn::{ConnectionError, TransportErrorCode};
use rustls::AlertDescription::CertificateUnknown;

use super::peers::CloseCode;
use crate::quic::alpn::no_common_version;
use crate::quic::tls::AdmitError;
use crate::trust::verifier::{OTHER_AUTHORITY, Refused, plain_text};
use crate::trust::{Identity, SCHEME};
use quorate_core::model::{Millis, lock};

/// A refused connection and the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedConnection {
    /// The other end.
    pub with: SocketAddr,
    /// The identity of the other end, if it showed the certificate of a member of any cluster.
    pub who: Option<Identity>,
    /// The reason, as text.
    pub reason: String,
    /// Whether the reason is a certificate from an authority that the refusing side does not trust.
    pub is_of_other_authority: bool,
    /// The wire version of the other end, if the reason is that this version is too old.
    pub outdated: Option<u32>,
    /// Whether the other side has refused this node.
    pub is_by_peer: bool,
    /// Whether the other side has done so because another node has this node's name.
    pub is_name_in_use: bool,
    /// When a connection was last refused for this reason.
    pub at: Millis,
}

/// Why a connection is refused: the text, and the facts in it that a diagnosis needs.
#[derive(Debug)]
pub(crate) struct RefusalReason {
    pub(crate) text: String,
    who: Option<Identity>,
    is_of_other_authority: bool,
    outdated: Option<u32>,
    is_by_peer: bool,
    is_name_in_use: bool,
}

impl RefusalReason {
    /// A reason that names no certificate.
    pub(crate) fn plain(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            who: None,
            is_of_other_authority: false,
            outdated: None,
            is_by_peer: false,
            is_name_in_use: false,
        }
    }

    /// A reason that names a certificate only in its text: a peer has sent it, or QUIC reports a failed handshake.
    fn parse(text: &str) -> Self {
        let text = printable(&plain_text(text));
        Self {
            who: named_in(&text),
            ..Self::plain(text)
        }
    }
}

impl From<&ConnectionError> for RefusalReason {
    fn from(error: &ConnectionError) -> Self {
        if let Some(text) = no_common_version(error) {
            return Self::plain(text);
        }
        let text = error.to_string();
        let code = match error {
            ConnectionError::ApplicationClosed(close) => Some(close.error_code),
            _ => None,
        };
        let is_unknown = |code| code == TransportErrorCode::crypto(CertificateUnknown.into());
        Self {
            is_of_other_authority: match error {
                ConnectionError::TransportError(ours) => is_unknown(ours.code),
                ConnectionError::ConnectionClosed(theirs) => is_unknown(theirs.error_code),
                // A connection that was admitted before its authority was removed has no code for that.
                _ => code == Some(CloseCode::NotAdmitted.into()) && text.contains(OTHER_AUTHORITY),
            },
            is_by_peer: code.is_some() || matches!(error, ConnectionError::ConnectionClosed(_)),
            is_name_in_use: code == Some(CloseCode::NameInUse.into()),
            ..Self::parse(&text)
        }
    }
}

impl From<AdmitError> for RefusalReason {
    fn from(error: AdmitError) -> Self {
        let mut plain = Self::plain(error.to_string());
        let who = match error {
            AdmitError::Protocol { .. } => None,
            AdmitError::Outdated {
                identity,
                wire_version,
            } => {
                plain.outdated = Some(wire_version);
                Some(identity)
            }
            AdmitError::Cluster { identity, .. }
            | AdmitError::OutdatedClient { identity, .. }
            | AdmitError::NotANode { identity }
            | AdmitError::NotAClient { identity }
            | AdmitError::NotAnAdmin { identity } => Some(identity),
        };
        Self { who, ..plain }
    }
}

impl From<rustls::Error> for RefusalReason {
    fn from(error: rustls::Error) -> Self {
        let refused = Refused::inside(&error);
        Self {
            text: refused.map_or_else(|| error.to_string(), ToString::to_string),
            who: refused.and_then(|refused| refused.who.clone()),
            is_of_other_authority: matches!(
                error,
                rustls::Error::InvalidCertificate(rustls::CertificateError::Other(_))
            ),
            outdated: None,
            is_by_peer: false,
            is_name_in_use: false,
        }
    }
}

/// The last refusals, without duplicates.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<VecDeque<RefusedConnection>>);

impl Refusals {
    /// Records a refused connection. The reason may contain text sent by an untrusted peer.
    pub(crate) fn note(&self, with: SocketAddr, reason: &RefusalReason, at: Millis) {
        let text = printable(&reason.text);
        let mut all = lock(&self.0);
        // Only the IP address is compared: the port of a dialling peer changes with each attempt.
        all.retain(|known| known.with.ip() != with.ip() || known.reason != text);
        if all.len() == REFUSALS_MAX {
            all.pop_front();
        }
        all.push_back(RefusedConnection {
            with,
            who: reason.who.clone(),
            is_of_other_authority: reason.is_of_other_authority,
            outdated: reason.outdated,
            is_by_peer: reason.is_by_peer,
            is_name_in_use: reason.is_name_in_use,
            reason: text,
            at,
        });
    }

    /// Forgets the refusals of an address from which a node is connected now. The port counts too: a machine may run
    /// several nodes.
    pub(crate) fn forget(&self, with: SocketAddr) {
        lock(&self.0).retain(|known| known.with != with);
    }

    pub(crate) fn all(&self) -> Vec<RefusedConnection> {
        let all = lock(&self.0);
        all.iter().cloned().collect()
    }
}

/// Whether a handshake has failed because one side refused the other. A peer also gives up a handshake that takes too
/// long, as when this node starts or is paused.
pub(super) fn is_refusal(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::TransportError(_) | ConnectionError::VersionMismatch => true,
        ConnectionError::ConnectionClosed(close) => {
            close.error_code != TransportErrorCode::APPLICATION_ERROR
                && close.error_code != TransportErrorCode::NO_ERROR
        }
        ConnectionError::ApplicationClosed(close) => [CloseCode::NotAdmitted, CloseCode::NameInUse]
            .map(Into::into)
            .contains(&close.error_code),
        ConnectionError::Reset
        | ConnectionError::TimedOut
        | ConnectionError::LocallyClosed
        | ConnectionError::CidsExhausted => false,
    }
}

/// Whether the other side has ended a connection because it does not accept this node's certificate or name.
pub(super) fn is_refusal_by_peer(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::ConnectionClosed(close) => TLS_ALERTS.contains(&close.error_code.into()),
        ConnectionError::ApplicationClosed(_) => is_refusal(error),
        _ => false,
    }
}

/// The error codes by which QUIC carries them (RFC 9001, section 4.8).
const TLS_ALERTS: std::ops::Range<u64> = 0x100..0x200;

/// Safe to print on a terminal, and not too long.
fn printable(text: &str) -> String {
    let visible = |c: char| if c.is_control() { ' ' } else { c };
    text.chars().take(REASON_CHARS_MAX).map(visible).collect()
}

/// The first identity in a text.
fn named_in(reason: &str) -> Option<Identity> {
    let mut words = reason.split_ascii_whitespace();
    words.find(|word| word.starts_with(SCHEME))?.parse().ok()
}

/// A few different refusals are enough to see what is wrong.
const REFUSALS_MAX: usize = 16;
const REASON_CHARS_MAX: usize = 300;

#[cfg(test)]
mod tests {
    use super::*;

    fn closed(code: CloseCode, text: &'static str) -> RefusalReason {
        RefusalReason::from(&ConnectionError::ApplicationClosed(
            quinn::ApplicationClose {
                error_code: code.into(),
                reason: text.into(),
            },
        ))
    }

    #[test]
    fn a_name_in_use_is_known_by_its_code() {
        assert!(closed(CloseCode::NameInUse, "any words").is_name_in_use);
        assert!(!closed(CloseCode::NotAdmitted, "revoked").is_name_in_use);
    }

    #[test]
    fn another_authority_is_known_by_its_alert() {
        let is_foreign = |alert: rustls::AlertDescription, text: &'static str| {
            let close = quinn::ConnectionClose {
                error_code: TransportErrorCode::crypto(alert.into()),
                frame_type: None,
                reason: text.into(),
            };
            RefusalReason::from(&ConnectionError::ConnectionClosed(close)).is_of_other_authority
        };
        let unknown = rustls::CertificateError::UnknownIssuer.into();
        let rustls::Error::InvalidCertificate(sent) = Refused::of_chain(&vec![0].into(), &unknown)
        else {
            panic!("it has no alert of its own");
        };
        let failure = rustls::AlertDescription::HandshakeFailure;
        assert!(is_foreign(sent.into(), "any words"));
        assert!(!is_foreign(failure, "expired"));
    }

    #[test]
    fn each_is_kept_once_and_fit_for_a_terminal() {
        let refusals = Refusals::default();
        let from = |port: u16| SocketAddr::from(([10, 0, 0, 1], port));
        refusals.note(from(1), &RefusalReason::plain("\x1b[2Jgone"), Millis(1));
        refusals.note(from(2), &RefusalReason::plain("\x1b[2Jgone"), Millis(2));
        let all = refusals.all();
        assert_eq!((all.len(), all[0].reason.as_str()), (1, " [2Jgone"));
        assert_eq!((all[0].with, all[0].at), (from(2), Millis(2)));
        for n in 0..100 {
            let reason = RefusalReason::plain(format!("{n}{}", "x".repeat(1_000)));
            refusals.note(from(3), &reason, Millis(n));
        }
        let all = refusals.all();
        assert_eq!((all.len(), &all[0].who), (REFUSALS_MAX, &None));
        assert_eq!(all[0].reason.len(), REASON_CHARS_MAX);
    }

    #[test]
    fn who_has_a_name_is_known_by_it() {
        let refusals = Refusals::default();
        let from = SocketAddr::from(([10, 0, 0, 1], 1));
        let reason = "the certificate of quorate://blue/node/b is refused: expired";
        refusals.note(from, &RefusalReason::parse(reason), Millis(1));
        let who = refusals.all()[0].who.as_ref().map(ToString::to_string);
        assert_eq!(who.as_deref(), Some("quorate://blue/node/b"));
    }

    #[test]
    fn own_errors_give_the_same_facts_as_their_text() {
        let identity = "quorate://blue/client/app".parse().unwrap();
        let not_a_node = RefusalReason::from(AdmitError::NotANode { identity });
        let unknown = rustls::CertificateError::UnknownIssuer.into();
        let foreign = RefusalReason::from(Refused::of_chain(&vec![0].into(), &unknown));
        assert!(not_a_node.who.is_some() && foreign.is_of_other_authority);
        assert_eq!(RefusalReason::parse(&not_a_node.text).who, not_a_node.who);
        let wrapped = Refused::of_chain(&vec![0].into(), &unknown).to_string();
        assert_eq!(RefusalReason::parse(&wrapped).text, foreign.text);
    }

    #[test]
    fn an_abandoned_handshake_is_no_refusal() {
        let closed = |error_code| {
            ConnectionError::ConnectionClosed(quinn::ConnectionClose {
                error_code,
                frame_type: None,
                reason: bytes::Bytes::new(),
            })
        };
        assert!(!is_refusal(&closed(TransportErrorCode::APPLICATION_ERROR)));
        assert!(!is_refusal(&ConnectionError::TimedOut));
        let alert = rustls::AlertDescription::HandshakeFailure;
        assert!(is_refusal(&closed(TransportErrorCode::crypto(
            alert.into()
        ))));
    }
}
