//! Holds connections to the rights of their users.

mod commands;
pub(super) mod viewers;

use tracing::{info, warn};

use super::clients::Client;
use super::discovery::sentinel::as_sentinel;
use super::executor::Executor;
use super::state::acl_log::Offence;
use super::state::login::{Attempt, Login};
use super::state::session::{LoginError, Next};
use super::{Config, Password, Shared};
use quorate_command::{
    CallName, Command, CommandError, CommandKind, DEFAULT_USER, Denial, Rights, User, Users,
};
use quorate_core::model::ChannelKind;
use quorate_core::resp::{Args, KeptRequest};

impl Executor<'_> {
    /// Replaces a command with an error if the user may not run it, and gives a script the user's rights.
    /// Returns what the connection does after its present input: it closes if the client is sent away.
    #[inline]
    pub(super) fn authorize(
        &self,
        command: &mut Result<Command<'_>, CommandError>,
        args: Args<'_>,
    ) -> Next {
        if let Some(rights) = self.session.limits()
            && !rights.allows_plain(command)
        {
            self.apply_rights(rights, command, args);
        }
        if self.reached.is_sentinel {
            as_sentinel(command);
        } else if self.shared.discovery.sends_away() && self.send_away(command, args) {
            return Next::Close;
        }
        Next::Go
    }

    #[inline(never)]
    fn apply_rights(
        &self,
        rights: &Rights,
        command: &mut Result<Command<'_>, CommandError>,
        args: Args<'_>,
    ) {
        match rights.check_parsed(command, args) {
            Ok(()) => rights.confine(command, args),
            Err(denial) => {
                // The log shows the client with this command.
                let progress = &self.session.client().progress;
                progress.on_command(CallName::of(args));
                self.note_denial(&denial);
                *command = Err(CommandError::Denied(denial));
            }
        }
    }

    #[cold]
    pub(super) fn note_denial(&self, denial: &Denial) {
        self.note_offence(Offence::of_denial(denial, self.context()));
    }

    fn note_offence(&self, offence: Offence) {
        let now = self.shared.env.clock.civil();
        self.shared
            .denials
            .push(offence, &self.session.client().line(now), now);
    }

    const fn context(&self) -> &'static str {
        if self.is_ordered || self.session.is_queueing() {
            "multi"
        } else {
            "toplevel"
        }
    }

    /// Checks the password of a client, and returns the rights of its user.
    pub(super) async fn log_in(
        &mut self,
        named: Option<&[u8]>,
        password: &[u8],
    ) -> Result<Rights, LoginError> {
        let name = named.unwrap_or(DEFAULT_USER.as_bytes());
        let users = &self.config.users;
        if named.is_none() && users.get(name).is_some_and(|user| user.hashes.is_none()) {
            return Err(LoginError::NoPassword);
        }
        let user = users.enabled(name);
        if let Some(user) = user.filter(|user| user.has_password(password)) {
            return Ok(user.rights.clone());
        }
        let attempt = Attempt {
            expected: self.config.other_password(user),
            given: password,
            from: self.peer_ip,
        };
        let shared = self.shared;
        let mut login = Login::Refused;
        let checking = async { login = shared.logins.check(attempt, &shared.env).await };
        self.output.unless_over(checking).await;
        shared.stats.count_login(login);
        if let (Login::Right, Some(user)) = (login, user) {
            return Ok(user.rights.clone());
        }
        self.note_offence(Offence::of_login(name, self.context()));
        if login == Login::Refused {
            return Err(LoginError::TooManyWrong);
        }
        warn!(client = self.session.client().address(), "a login failed");
        Err(LoginError::Wrong)
    }
}

impl Config {
    /// The password that a user has besides those in `acl_file`. A wrong name is delayed like a wrong password.
    fn other_password(&self, user: Option<&User>) -> &Password {
        user.filter(|user| user.rights.user() == DEFAULT_USER)
            .and(self.password.as_ref())
            .unwrap_or(Password::NONE)
    }
}

impl Shared {
    /// Closes a connection whose user is gone or off, or may no longer receive what it is waiting for.
    pub(super) fn close_if_revoked(&self, client: &Client, users: &Users) {
        let Some(name) = client.user() else {
            return;
        };
        if !users
            .enabled(name.as_bytes())
            .is_some_and(|user| self.may_listen(client, &user.rights))
        {
            info!(
                client = client.address(),
                user = name,
                "closed a connection whose user has lost its rights (acl_file)"
            );
            client.kill();
        }
    }

    fn may_listen(&self, client: &Client, rights: &Rights) -> bool {
        let may_monitor = || {
            rights
                .check(
                    CommandKind::Monitor,
                    KeptRequest::of_words(&["monitor"]).args(),
                )
                .is_ok()
        };
        let has_all = |kind| {
            self.channels
                .of_client(client.id, kind)
                .iter()
                .all(|name| rights.has_channel(name, kind == ChannelKind::Pattern))
        };
        (!client.is_monitor() || may_monitor())
            && [
                ChannelKind::Channel,
                ChannelKind::Pattern,
                ChannelKind::Shard,
            ]
            .into_iter()
            .all(has_all)
    }
}
