//! Commands about their own connection.

use std::time::Duration;

use tracing::warn;

use crate::command::{ClientCommand, REDIS_VERSION, Replies, SessionCommand};
use crate::front::resp_server::executor::Executor;
use crate::front::resp_server::state::listening::Subscriber;
use crate::front::resp_server::state::login::{Attempt, Login};
use crate::front::resp_server::state::session::Next;
use crate::model::{Database, Level};
use crate::net::LARGE_BYTES;
use crate::resp::Protocol;

impl Executor<'_> {
    /// Runs a command and replies to it. Returns whether it succeeded, and what the connection does next.
    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    pub(crate) async fn run_session(&mut self, command: SessionCommand<'_>) -> (bool, Next) {
        use SessionCommand as C;
        let (client, protocol) = (self.session.client().id, self.session.protocol());
        let channels = &self.shared.channels;
        let is_ok = match command {
            C::Ping(text) if self.listening.is_silent(protocol) => {
                let mut reply = self.reply();
                reply.array(2);
                reply.bulk(b"pong");
                reply.bulk(text.unwrap_or_default());
                true
            }
            C::Ping(None) => self.reply_simple("PONG"),
            C::Ping(Some(text)) | C::Echo(text) => {
                if text.len() < LARGE_BYTES {
                    self.reply().bulk(text);
                } else {
                    let text = self.plan.shared(text);
                    self.output.bulk(&text, protocol).await;
                }
                true
            }
            C::Hello {
                version,
                auth,
                name,
            } => self.hello(version, auth, name).await,
            C::Auth { user, password } => {
                let login = self.log_in(user, password).await;
                let is_ok = !matches!(login, Login::Wrong | Login::Refused);
                match self.session.log_in(login) {
                    Ok(()) => self.reply().simple("OK"),
                    Err(error) => self.reply().error(&error.to_string()),
                }
                is_ok
            }
            C::Quit => {
                self.reply().simple("OK");
                return (true, Next::Close);
            }
            C::Reset => {
                self.listening.reset(client, channels);
                self.note_listening();
                self.session.reset(&self.config);
                self.reply_simple("RESET")
            }
            C::Select(number) => match Database::try_from(number) {
                Ok(database) => {
                    self.session.set_database(database);
                    self.reply_simple("OK")
                }
                Err(_) => self.reply_error("ERR DB index is out of range"),
            },
            C::Client(command) => return self.run_client(command).await,
            // `Session::take` handles these: they never reach this place.
            C::Multi | C::Exec | C::Discard => {
                self.reply_error("ERR MULTI calls can not be nested")
            }
            C::Watch(key) => self.watch(key).await,
            C::Unwatch => {
                self.session.take_watched();
                self.reply_simple("OK")
            }
            C::Subscribe(names, kind) => {
                let subscriber = Subscriber { client, channels };
                self.listening
                    .subscribe(subscriber, names, kind, &mut self.output, protocol)
                    .await;
                self.note_listening();
                true
            }
            C::Unsubscribe(names, kind) => {
                let subscriber = Subscriber { client, channels };
                self.listening
                    .unsubscribe(subscriber, names, kind, &mut self.output, protocol)
                    .await;
                self.note_listening();
                true
            }
            C::Monitor => match self.listening.monitor(client, channels) {
                Ok(()) => {
                    self.note_listening();
                    self.reply_simple("OK")
                }
                Err(error) => self.reply_error(&error.to_string()),
            },
            C::Level { read, write } => self.level(read, write),
            C::Last => {
                let sloppy_writes = self.session.sloppy_writes();
                let mut reply = self.reply();
                reply.map(1);
                reply.bulk(b"sloppy_writes");
                reply.integer(i64::try_from(sloppy_writes).unwrap_or(i64::MAX));
                true
            }
        };
        (is_ok, Next::Go)
    }

    /// Updates what `CLIENT LIST` shows of the subscriptions.
    fn note_listening(&self) {
        let (subscriptions, is_monitor) = self.listening.shown();
        self.session
            .client()
            .set_listening(subscriptions, is_monitor);
    }

    /// Sends a simple reply; returns true, for success.
    pub(super) fn reply_simple(&mut self, text: &str) -> bool {
        self.reply().simple(text);
        true
    }

    /// Sends an error; returns false, for failure.
    pub(crate) fn reply_error(&mut self, text: &str) -> bool {
        self.reply().error(text);
        false
    }

    /// Sets the levels that are given, or shows both.
    fn level(&mut self, read: Option<Level>, write: Option<Level>) -> bool {
        if read.is_some() || write.is_some() {
            self.session.set_levels(read, write);
            return self.reply_simple("OK");
        }
        let levels = self.session.levels().shown();
        let mut reply = self.reply();
        reply.map(2);
        for (name, level) in [("read", levels.read), ("write", levels.write)] {
            reply.bulk(name.as_bytes());
            reply.bulk(level.name().as_bytes());
        }
        true
    }

    async fn hello(
        &mut self,
        version: Option<i64>,
        auth: Option<(&[u8], &[u8])>,
        name: Option<&[u8]>,
    ) -> bool {
        let login = match auth {
            Some((user, password)) => Some(self.log_in(Some(user), password).await),
            None => None,
        };
        // Checked first, as in Redis: a bad name means that no part of the command takes effect.
        if let Some(error) = name.and_then(|name| name_error(CLIENT_NAMES, name)) {
            return self.reply_error(&error);
        }
        if let Some(login) = login
            && let Err(error) = self.session.log_in(login)
        {
            return self.reply_error(&error.to_string());
        }
        if !self.session.is_logged_in() {
            return self.reply_error(HELLO_WITHOUT_AUTH);
        }
        if let Some(name) = name {
            self.session.client().set_name(name);
        }
        let protocol = match version {
            Some(3) => Protocol::Resp3,
            Some(_) => Protocol::Resp2,
            None => self.session.protocol(),
        };
        self.session.set_protocol(protocol);
        let client = self.session.client().id;
        let mut reply = self.reply();
        reply.map(7);
        for (field, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
            reply.bulk(field.as_bytes());
            reply.bulk(value.as_bytes());
        }
        reply.bulk(b"proto");
        reply.integer(match protocol {
            Protocol::Resp2 => 2,
            Protocol::Resp3 => 3,
        });
        reply.bulk(b"id");
        reply.integer(i64::try_from(client).unwrap_or(i64::MAX));
        for (field, value) in [("mode", "standalone"), ("role", "master")] {
            reply.bulk(field.as_bytes());
            reply.bulk(value.as_bytes());
        }
        reply.bulk(b"modules");
        reply.array(0);
        true
    }

    /// Checks the password of a client.
    async fn log_in(&mut self, user: Option<&[u8]>, password: &[u8]) -> Login {
        let is_default = user.is_none_or(|user| user == b"default");
        let Some(expected) = &self.config.password else {
            return match (user, is_default) {
                (Some(_), false) => Login::Wrong,
                (user, _) => Login::NotRequired {
                    is_default: user.is_some(),
                },
            };
        };
        let attempt = Attempt {
            expected,
            // A wrong user name is delayed like a wrong password.
            given: if is_default { password } else { b"" },
            from: self.peer_ip,
        };
        let shared = self.shared;
        let mut login = Login::Refused;
        let checking = async { login = shared.logins.check(attempt, &shared.env).await };
        self.output.unless_over(checking).await;
        shared.stats.count_login(login);
        if login == Login::Wrong {
            let client = self.session.client().address();
            warn!(client, "a login failed");
        }
        login
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    async fn run_client(&mut self, command: ClientCommand<'_>) -> (bool, Next) {
        let (shared, now) = (self.shared, self.shared.env.clock.wall());
        let client = self.session.client();
        let is_ok = match command {
            ClientCommand::Id => {
                let id = i64::try_from(client.id).unwrap_or(i64::MAX);
                self.reply().integer(id);
                true
            }
            ClientCommand::SetName(name) if let Some(error) = name_error(CLIENT_NAMES, name) => {
                self.reply_error(&error)
            }
            ClientCommand::SetName(name) => {
                client.set_name(name);
                self.reply_simple("OK")
            }
            ClientCommand::GetName => {
                match client.name() {
                    name if name.is_empty() => self.reply().null(),
                    name => self.reply().bulk(name.as_bytes()),
                }
                true
            }
            ClientCommand::SetInfo { attribute, value } => self.set_info(attribute, value),
            ClientCommand::Info => {
                let line = client.line(now);
                self.reply().verbatim(&line);
                true
            }
            ClientCommand::List(filter) => {
                let list = shared.clients.list(filter, now).await;
                // Counted as a long reply.
                self.output.hold(list.len());
                self.reply().verbatim(&list);
                drop(list);
                self.output.send().await;
                self.output.release();
                true
            }
            // There is no client eviction as in Redis, and there are no idle times of keys.
            ClientCommand::NoEffect => self.reply_simple("OK"),
            ClientCommand::Kill(filter) => {
                let (killed, is_own) = shared.clients.kill(&filter, client.id);
                let is_ok = match (filter.is_old, killed) {
                    (true, 0) => self.reply_error("ERR No such client"),
                    (true, _) => self.reply_simple("OK"),
                    (false, killed) => {
                        let killed = i64::try_from(killed).unwrap_or(i64::MAX);
                        self.reply().integer(killed);
                        true
                    }
                };
                // It closes after this reply and the earlier ones, as in Redis.
                return (is_ok, if is_own { Next::Close } else { Next::Go });
            }
            ClientCommand::Pause { ms, is_of_all } => {
                // Not the wall clock, which may be set back.
                let now = shared.env.clock.monotonic();
                let until = now + Duration::from_millis(ms.min(PAUSE_MS_MAX));
                shared.pause.set(until, is_of_all, now);
                self.reply_simple("OK")
            }
            ClientCommand::Unpause => {
                shared.pause.end();
                self.reply_simple("OK")
            }
            ClientCommand::Unblock => {
                self.reply().integer(0);
                true
            }
            ClientCommand::Reply(replies) => {
                self.session.set_replies(replies);
                if replies == Replies::On {
                    self.reply().simple("OK");
                }
                true
            }
        };
        (is_ok, Next::Go)
    }

    fn set_info(&mut self, attribute: &[u8], value: &[u8]) -> bool {
        let is_name = attribute.eq_ignore_ascii_case(b"lib-name");
        let shown = String::from_utf8_lossy(attribute);
        if !is_name && !attribute.eq_ignore_ascii_case(b"lib-ver") {
            return self.reply_error(&format!("ERR Unrecognized option '{shown}'"));
        }
        if let Some(error) = name_error(&shown, value) {
            return self.reply_error(&error);
        }
        if is_name {
            self.session.client().set_library(value);
        } else {
            self.session.client().set_library_version(value);
        }
        self.reply_simple("OK")
    }
}

/// The error for a name that may not appear in a line of `CLIENT LIST`: by the rule of Redis, or for its length.
fn name_error(subject: &str, name: &[u8]) -> Option<String> {
    if name.len() > NAME_BYTES_MAX {
        return Some(format!(
            "ERR {subject} cannot be longer than {NAME_BYTES_MAX} bytes."
        ));
    }
    (!name.iter().all(u8::is_ascii_graphic))
        .then(|| format!("ERR {subject} cannot contain spaces, newlines or special characters."))
}

const HELLO_WITHOUT_AUTH: &str = "NOAUTH HELLO must be called with the client already \
    authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to \
    authenticate the client and select the RESP protocol version at the same time";
const CLIENT_NAMES: &str = "Client names";
const NAME_BYTES_MAX: usize = 1_024;
/// A pause must not make a node unusable for long.
const PAUSE_MS_MAX: u64 = 60_000;
