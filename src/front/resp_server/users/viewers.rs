//! Decides who may see the ring page from another machine: the users that may run `INFO`.

use std::net::IpAddr;

use crate::resp_server::RespServer;
use crate::resp_server::state::login::{Attempt, Login};
use quorate_command::{CommandKind, DEFAULT_USER};
use quorate_core::resp::KeptRequest;

/// Whether somebody may see the page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Viewer {
    Admitted,
    MustLogIn,
    /// No login is asked for: there is no password, or it must not travel without TLS.
    Barred,
}

impl RespServer {
    /// `login`: a name, which may be empty, and a password.
    pub(crate) async fn check_viewer(&self, login: Option<(&str, &str)>, from: IpAddr) -> Viewer {
        let shared = &self.0;
        let config = shared.config();
        if !config.is_protected_mode {
            return Viewer::Admitted;
        }
        if config.tls.is_some() || config.users.anonymous().is_some() {
            return Viewer::Barred;
        }
        let Some((name, password)) = login else {
            return Viewer::MustLogIn;
        };
        let name = if name.is_empty() { DEFAULT_USER } else { name };
        let user = config.users.enabled(name.as_bytes());
        let user = user.filter(|user| !user.is_open());
        if !user.is_some_and(|user| user.has_password(password.as_bytes())) {
            let attempt = Attempt {
                expected: config.other_password(user),
                given: password.as_bytes(),
                from: Some(from),
            };
            let login = shared.logins.check(attempt, &shared.env).await;
            shared.stats.count_login(login);
            if login != Login::Right {
                return Viewer::MustLogIn;
            }
        }
        let info = KeptRequest::of_words(&["info"]);
        match user.map(|user| user.rights.check(CommandKind::Info, info.args())) {
            Some(Ok(())) => Viewer::Admitted,
            Some(Err(_)) | None => Viewer::MustLogIn,
        }
    }
}
