//! `CLIENT REPLY`: commands whose replies are dropped. They are planned like all others.

use super::Executor;
use crate::resp_server::state::session::Next;
use quorate_command::{ClientCommand, Command, CommandError, CommandKind, Replies, SessionCommand};
use quorate_core::resp::Received;

impl Executor<'_> {
    /// Runs `CLIENT REPLY`, without waiting for earlier commands.
    pub(super) async fn set_replies(&mut self, kind: CommandKind, replies: Replies) {
        self.session.set_replies(replies);
        self.count(kind, true);
        if replies == Replies::On {
            self.reply_in_order("OK").await;
        }
    }

    /// Takes a command for which the client wants no reply.
    pub(super) async fn take_muted(
        &mut self,
        command: Result<Command<'_>, CommandError>,
        request: Received<'_>,
    ) -> Next {
        let is_skipped = self.session.replies() == Replies::Skip;
        if is_skipped {
            self.session.set_replies(Replies::On);
        }
        if command
            .as_ref()
            .is_ok_and(|command| self.is_always_answered(command))
        {
            return self.take_answered(command, request).await;
        }
        if self.plan.is_empty() {
            self.output.mute();
        } else {
            // These may turn replies on, and then keep all that was muted with them.
            let may_be_answered = matches!(
                command,
                Ok(Command::Session(
                    _,
                    SessionCommand::Reset | SessionCommand::Exec
                ))
            );
            self.plan.mute(!may_be_answered);
        }
        let next = self.take_answered(command, request).await;
        // `RESET` turns replies on, and gets its own.
        let is_answered = !is_skipped && self.session.replies() == Replies::On;
        if is_answered || self.plan.is_empty() {
            self.flush().await;
            self.output.unmute(!is_answered);
        } else {
            self.plan.unmute();
        }
        next
    }

    /// Whether a command turns replies on, or changes subscriptions: those are confirmed by messages, which are always sent.
    fn is_always_answered(&self, command: &Command<'_>) -> bool {
        let Command::Session(_, session_command) = command else {
            return false;
        };
        let is_answered = matches!(
            session_command,
            SessionCommand::Client(ClientCommand::Reply(Replies::On))
                | SessionCommand::Subscribe(..)
                | SessionCommand::Unsubscribe(..)
        );
        is_answered
            && self.session.is_logged_in()
            && !self.session.is_queueing()
            && self
                .listening
                .refuses(command, self.session.protocol())
                .is_none()
    }
}
