//! Checks that involve several keys.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::keyspaces::PrefixRule;
use super::listen_list::ListenList;
use super::problem::{Fault, Place, Problem, Warning, variable};
use super::rules::COMMAND_VALUES;
use super::secret::Secret;
use super::settings::Draft;
use super::source::Given;
use super::value::OnLoss;
use quorate_core::model::{Quorum, QuorumError, majority_u8};
use quorate_core::text::{HostPort, excerpt};

/// The result of these checks.
#[derive(Debug)]
pub(super) struct Finding {
    /// n, r and w, if they are valid together.
    pub(super) quorum: Option<Quorum>,
    /// What is allowed but probably a mistake.
    pub(super) warnings: Vec<Warning>,
}

/// Runs all checks that involve several keys. A check is skipped if one of its keys was already
/// refused.
pub(super) fn across_keys(draft: &Draft, given: &Given, problems: &mut Vec<Problem>) -> Finding {
    let mut check = Checker {
        draft,
        given,
        problems,
        warnings: Vec::new(),
    };
    let quorum = check.quorum();
    check.loss_policy(quorum);
    check.tls_pair();
    check.password();
    check.protected_mode(
        "resp_listen",
        draft.resp_listen.as_ref().and_then(ListenList::public),
    );
    check.sentinel();
    check.advertised_address();
    check.distinct_listeners();
    check.input_bound();
    check.prefixes("keyspace_levels", draft.keyspace_levels.as_deref());
    check.prefixes("keyspace_conflict", draft.keyspace_conflict.as_deref());
    check.prefixes("keyspace_sloppy", draft.keyspace_sloppy.as_deref());
    check.prefixes("keyspace_local", draft.keyspace_local.as_deref());
    check.prefixes("keyspace_evict", draft.keyspace_evict.as_deref());
    check.needless_rules();
    Finding {
        quorum,
        warnings: check.warnings,
    }
}

struct Checker<'a> {
    draft: &'a Draft,
    given: &'a Given,
    problems: &'a mut Vec<Problem>,
    warnings: Vec<Warning>,
}

impl Checker<'_> {
    fn quorum(&mut self) -> Option<Quorum> {
        let n = self.draft.n?;
        let r = self.draft.r?;
        let w = self.draft.w?;
        match Quorum::new(n, r.of(n), w.of(n)) {
            Ok(quorum) => {
                self.doubtful_quorum(quorum);
                Some(quorum)
            }
            Err(error) => {
                let key = match error {
                    QuorumError::Replicas { .. } => "n",
                    QuorumError::Read { .. } => "r",
                    QuorumError::Write { .. } => "w",
                };
                let place = self.given.place(key);
                let majority = majority_u8(n).to_string();
                let write = format!("{}, a majority", place.advice(key, &majority));
                let fault = Fault::Quorum { error, write };
                self.problems.push(Problem { place, fault });
                None
            }
        }
    }

    fn doubtful_quorum(&mut self, quorum: Quorum) {
        let n = quorum.n();
        let r = quorum.r();
        let w = quorum.w();
        let majority = quorum.majority_of_n();
        if !quorum.reads_meet_writes() {
            let text = format!(
                "r + w = {} is not more than n = {n}: a read may miss a write that was \
                 acknowledged; write r = {majority} and w = {majority} if it must not",
                r + w,
            );
            // Reported at the smaller of the two: it is more likely to be the mistake.
            let place = self.given.place(if r <= w { "r" } else { "w" });
            self.warnings.push(Warning { place, text });
        }
        if n.is_multiple_of(2) && r == majority && w == majority {
            let text = format!(
                "n = {n} with majorities survives the loss of {lost} of a key's copies, as does \
                 n = {fewer}, which keeps one copy less; write n = {fewer} or n = {more}",
                lost = n - majority,
                fewer = n - 1,
                more = n + 1,
            );
            let place = self.given.place("n");
            self.warnings.push(Warning { place, text });
        }
    }

    /// Warns of rules that probably do not match the keys that they are meant for.
    fn needless_rules(&mut self) {
        let draft = self.draft;
        if let (Some(cache), Some(eviction), Some(rules)) =
            (draft.cache, draft.eviction, &draft.keyspace_evict)
            && super::kept::has_needless_rules(cache, eviction, rules)
        {
            self.warnings.push(Warning {
                place: self.given.place("keyspace_evict"),
                text: "keyspace_evict has no effect, because all keys are kept; if other keys should be evicted, set `cache`".to_owned(),
            });
        }
    }

    fn prefixes<T>(&mut self, key: &str, rules: Option<&[PrefixRule<T>]>) {
        let mut seen = BTreeSet::new();
        for PrefixRule { prefix, .. } in rules.unwrap_or_default() {
            let why = if !seen.insert(prefix) {
                "has several rules; keep one"
            } else if prefix.contains('*') || prefix.starts_with('^') {
                "is no pattern: keys must begin with exactly these characters"
            } else {
                continue;
            };
            let text = format!("{key}: the prefix `{}` {why}", excerpt(prefix));
            self.warnings.push(Warning {
                place: self.given.place(key),
                text,
            });
        }
    }

    fn loss_policy(&mut self, quorum: Option<Quorum>) {
        if self.draft.on_loss != Some(OnLoss::Continue) {
            return;
        }
        if self
            .draft
            .auto_remove_after
            .is_some_and(|after| after.is_zero())
        {
            self.refuse(
                "on_loss",
                "no node counts as lost without auto_remove_after".to_owned(),
                |place| place.advice("auto_remove_after", "\"30s\"") + " too",
            );
        }
        if quorum.is_some_and(|quorum| [quorum.r(), quorum.w()] != [quorum.majority_of_n(); 2]) {
            self.refuse(
                "on_loss",
                "it needs r and w to be majorities".to_owned(),
                |_| "\"majority\" for both".to_owned(),
            );
        }
    }

    fn tls_pair(&mut self) {
        let (Some(cert), Some(key)) = (&self.draft.resp_tls_cert, &self.draft.resp_tls_key) else {
            return;
        };
        let (has, lacks) = match (cert, key) {
            (Some(_), None) => ("resp_tls_cert", "resp_tls_key"),
            (None, Some(_)) => ("resp_tls_key", "resp_tls_cert"),
            _ => return,
        };
        let reason = format!("TLS needs {lacks} as well");
        self.refuse(has, reason, |_| format!("{lacks} too, or neither"));
    }

    fn password(&mut self) {
        let Some(Some(password)) = &self.draft.resp_password else {
            return;
        };
        let place = self.given.place(Secret::KEY);
        if matches!(self.draft.resp_password_file, Some(Some(_))) {
            let reason = "resp_password_file is set too".to_owned();
            self.refuse(Secret::KEY, reason, |_| "only one of them".to_owned());
        } else if place != Place::Environment && !password.expose().starts_with("$argon2id$") {
            let text = "other users of this machine may be able to read resp_password here: write its hash from \
                        `quorate passwd`";
            self.warnings.push(Warning {
                place,
                text: text.to_owned(),
            });
        }
    }

    /// Refuses a cache that anyone on the network could use without a password.
    fn protected_mode(&mut self, key: &'static str, address: Option<SocketAddr>) {
        let draft = self.draft;
        let Some(address) = address.filter(|address| !address.ip().is_loopback()) else {
            return;
        };
        // Whether all users have a password is checked when their file is read.
        let has_login = draft.resp_password != Some(None)
            || draft.resp_password_file != Some(None)
            || draft.acl_file != Some(None);
        let text = match (has_login, draft.protected_mode) {
            (true, _) if draft.resp_tls_cert != Some(None) => return,
            (true, _) => format!(
                "{key} = {address} has no TLS, so whoever can read the network sees passwords and keys: set resp_tls_cert and resp_tls_key"
            ),
            (false, Some(false)) => format!(
                "protected_mode is off: {key} = {address} is open to other machines without a password"
            ),
            (false, _) => return self.refuse_open(key, address.port()),
        };
        let place = self.given.place(key);
        self.warnings.push(Warning { place, text });
    }

    fn refuse_open(&mut self, key: &'static str, port: u16) {
        let reason =
            "other machines could reach it without a password, which protected mode refuses";
        self.refuse(key, reason.to_owned(), |place| {
            let password = variable(Secret::KEY);
            let open = place.advice("protected_mode", "false");
            let local = place.advice(key, &format!("\"127.0.0.1:{port}\""));
            format!(
                "{password}=PASSWORD in the environment (or set resp_password_file or acl_file); or {open}, if \
                 everyone who can reach it may read and change all keys; or {local}, for this machine alone"
            )
        });
    }

    fn advertised_address(&mut self) {
        let (Some(listen), Some(advertise)) = (self.draft.quic_listen, self.draft.quic_advertise)
        else {
            return;
        };
        let example = |place: &Place| {
            let own = place.advice("quic_advertise", &format!("\"10.0.0.5:{}\"", listen.port()));
            format!("the address of this machine, for example {own}")
        };
        let is_elsewhere = |seed: &HostPort| {
            let address = seed.host.parse::<IpAddr>();
            address.is_ok_and(|address| !address.is_loopback())
        };
        let seeds = self.draft.seeds.iter().flatten();
        let has_seeds_elsewhere = seeds.into_iter().any(is_elsewhere);
        match advertise {
            None if listen.ip().is_loopback() && has_seeds_elsewhere => {
                let reason =
                    "nodes on other machines, such as the seeds, cannot connect to this address";
                self.refuse("quic_listen", reason.to_owned(), |place| {
                    let own =
                        place.advice("quic_listen", &format!("\"10.0.0.5:{}\"", listen.port()));
                    format!("the address of this machine, for example {own}")
                });
            }
            None if listen.ip().is_unspecified() => {
                let reason =
                    "other nodes cannot connect to this address, and quic_advertise is not set";
                self.refuse("quic_listen", reason.to_owned(), example);
            }
            Some(advertise) if advertise.ip().is_unspecified() || advertise.port() == 0 => {
                let reason = "other nodes cannot connect to this address";
                self.refuse("quic_advertise", reason.to_owned(), example);
            }
            _ => {}
        }
    }

    fn sentinel(&mut self) {
        let (Some(Some(sentinel)), Some(resp)) =
            (self.draft.sentinel_listen, &self.draft.resp_listen)
        else {
            return;
        };
        self.protected_mode("sentinel_listen", Some(sentinel));
        let (reason, advice) = if resp
            .public()
            .is_none_or(|resp| resp.ip().is_loopback() && !sentinel.ip().is_loopback())
        {
            (
                "its clients could not reach the address that it names",
                "a resp_listen on the same network",
            )
        } else if sentinel.port() != 0
            && (resp.all().contains(&sentinel) || self.draft.http_listen == Some(Some(sentinel)))
        {
            (
                "resp_listen or http_listen has the same address",
                "another port",
            )
        } else {
            return;
        };
        self.refuse("sentinel_listen", reason.to_owned(), |_| advice.to_owned());
    }

    fn distinct_listeners(&mut self) {
        let (Some(resp), Some(Some(http))) = (&self.draft.resp_listen, self.draft.http_listen)
        else {
            return;
        };
        // With port 0 the system chooses a different port for each.
        if resp.all().contains(&http) && http.port() != 0 {
            let reason = "resp_listen has the same address".to_owned();
            self.refuse("http_listen", reason, |_| "another port".to_owned());
        }
    }

    /// A client must not be disconnected for sending an allowed command: if the limit is smaller
    /// than the largest command, that size is used instead.
    fn input_bound(&mut self) {
        let draft = self.draft;
        let (Some(all), Some(value)) = (draft.client_input_bytes_max, draft.max_value_bytes) else {
            return;
        };
        let request = value.of_strings().saturating_mul(COMMAND_VALUES);
        if all.0 < request {
            let place = self.given.place("client_input_bytes_max");
            let write = place.advice("client_input_bytes_max", &request.to_string());
            self.warnings.push(Warning {
                place,
                text: format!(
                    "client_input_bytes_max is less than the size of the largest command, which is \
                     used instead: {COMMAND_VALUES} times max_value_bytes; write {write}, or more"
                ),
            });
        }
    }

    fn refuse(&mut self, key: &str, reason: String, write: impl FnOnce(&Place) -> String) {
        let place = self.given.place(key);
        let given = self.given.key(key);
        let given = given.map_or_else(|| key.to_owned(), |row| self.given.assignment(row));
        let fault = Fault::BadValue {
            given,
            reason,
            write: write(&place),
        };
        self.problems.push(Problem { place, fault });
    }
}
