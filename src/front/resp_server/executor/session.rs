//! Commands about their own connection.

use super::{client, multi};
use crate::resp_server::executor::Executor;
use crate::resp_server::replies::replier::Replier;
use crate::resp_server::state::session::{Next, Session};
use quorate_command::SessionCommand;
use quorate_core::model::{Database, Level};
use quorate_net::LARGE_BYTES;

impl Executor<'_> {
    /// Runs a command and replies to it. Returns whether it succeeded, and what the connection does next.
    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    pub(crate) async fn run_session(&mut self, command: SessionCommand<'_>) -> (bool, Next) {
        use SessionCommand as C;
        let client = self.session.client().id;
        let protocol = self.session.protocol();
        let shared = self.shared;
        let channels = &self.shared.channels;
        let is_ok = match command {
            C::Ping(text) if self.listening.is_silent(protocol) => {
                let mut reply = self.reply();
                reply.array(2);
                reply.bulk(b"pong");
                reply.bulk(text.unwrap_or_default());
                true
            }
            C::Ping(None) => self.replier().simple("PONG"),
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
            } => {
                let login = match auth {
                    Some((user, password)) => Some(self.log_in(Some(user), password).await),
                    None => None,
                };
                let node = client::Introduction {
                    mode: self.mode(),
                    role: self.role(),
                };
                let (session, out) = self.session_and_replier();
                client::hello(version, login, name, node, session, out)
            }
            C::Auth { user, password } => match self.log_in(user, password).await {
                Ok(rights) => {
                    self.session.set_user(Some(&rights));
                    self.replier().simple("OK")
                }
                Err(error) => self.replier().error(&error.to_string()),
            },
            C::Acl(query) => {
                let reply = self.answer_acl(query);
                self.replier().send(&reply).await
            }
            C::Topology(query) => {
                shared.await_offer(query).await;
                let reply = Box::pin(self.answer_topology(query)).await;
                self.replier().send(&reply).await
            }
            C::Quit => {
                self.reply().simple("OK");
                return (true, Next::Close);
            }
            C::Reset => {
                self.listening.reset(client, channels);
                self.note_listening();
                self.stop_tracking();
                self.session.reset(&self.config);
                self.replier().simple("RESET")
            }
            C::Select(number) => match Database::try_from(number) {
                Ok(database) => {
                    self.session.set_database(database);
                    self.replier().simple("OK")
                }
                Err(_) => self.replier().error("ERR DB index is out of range"),
            },
            C::Client(command) => return client::run(command, self).await,
            // `Session::take` handles these: they never reach this place.
            C::Multi | C::Exec | C::Discard => {
                self.replier().error("ERR MULTI calls can not be nested")
            }
            C::Watch(key) => {
                let (session, out) = self.session_and_replier();
                multi::watch(key, session, shared, out).await
            }
            C::Unwatch => {
                self.session.take_watched();
                self.replier().simple("OK")
            }
            C::Subscribe(names, kind) => {
                let subscriber = shared.subscriber(client, self.reached.is_sentinel);
                self.listening
                    .subscribe(subscriber, names, kind, &mut self.output, protocol)
                    .await;
                self.note_listening();
                true
            }
            C::Unsubscribe(names, kind) => {
                let subscriber = shared.subscriber(client, self.reached.is_sentinel);
                self.listening
                    .unsubscribe(subscriber, names, kind, &mut self.output, protocol)
                    .await;
                self.note_listening();
                true
            }
            C::Monitor => match self.listening.monitor(client, channels) {
                Ok(()) => {
                    self.note_listening();
                    self.replier().simple("OK")
                }
                Err(error) => self.replier().error(&error.to_string()),
            },
            C::Level { read, write } => {
                let (session, out) = self.session_and_replier();
                level(read, write, session, out)
            }
            C::Last => {
                let sloppy_writes = self.session.sloppy_writes();
                let mut reply = self.reply();
                reply.map(1);
                reply.bulk(b"sloppy_writes");
                reply.integer(sloppy_writes as i64);
                true
            }
        };
        (is_ok, Next::Go)
    }

    /// Updates what `CLIENT LIST` shows of the subscriptions.
    fn note_listening(&mut self) {
        let (subscriptions, is_monitor) = self.listening.shown();
        self.session
            .client()
            .set_listening(subscriptions, is_monitor);
        // A listener may never send another command.
        self.follow_settings();
    }
}

/// Sets the levels that are given, or shows both.
fn level(
    read: Option<Level>,
    write: Option<Level>,
    session: &mut Session,
    mut out: Replier<'_>,
) -> bool {
    if read.is_some() || write.is_some() {
        session.set_levels(read, write);
        return out.simple("OK");
    }
    let levels = session.levels().shown();
    let mut reply = out.encoder();
    reply.map(2);
    for (name, level) in [("read", levels.read), ("write", levels.write)] {
        reply.bulk(name.as_bytes());
        reply.bulk(level.name().as_bytes());
    }
    true
}
