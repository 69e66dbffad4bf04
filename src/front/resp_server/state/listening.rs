//! Connections that receive messages: subscriptions and `MONITOR`.

use tokio::sync::watch;

use crate::resp_server::buffers::output::Output;
use quorate_command::{Command, Keys, SessionCommand};
use quorate_core::model::ChannelKind;
use quorate_core::resp::{Args, Encoder, Protocol};
use quorate_node::drivers::pubsub::Broadcast;
use quorate_node::state::pubsub::{
    Channel, Channels, Delivery, MAILBOX_BYTES_MAX, Mail, Mailbox, SubscribeError, Subscriptions,
};

/// The subscriptions of one connection.
#[derive(Debug)]
pub(crate) struct Listening {
    mailbox: Option<(Mailbox, Mail)>,
    /// Closes the connection.
    close: watch::Sender<bool>,
    count: Subscriptions,
    monitors: bool,
}

/// A client, and the channels of its node.
#[derive(Clone, Copy)]
pub(crate) struct Subscriber<'a> {
    pub(crate) client: u64,
    pub(crate) channels: &'a Channels,
    /// `None`: no other node publishes to these channels.
    pub(crate) broadcast: Option<Broadcast<'a>>,
}

impl<'a> Subscriber<'a> {
    pub(crate) fn new(client: u64, broadcast: Broadcast<'a>) -> Self {
        Self {
            client,
            channels: broadcast.channels,
            broadcast: Some(broadcast),
        }
    }
}

impl Listening {
    /// Creates the state of a connection without subscriptions. `close` is set when the client does not read its
    /// messages fast enough.
    pub(crate) const fn new(close: watch::Sender<bool>) -> Self {
        Self {
            mailbox: None,
            close,
            count: Subscriptions {
                channels: 0,
                patterns: 0,
                shards: 0,
            },
            monitors: false,
        }
    }

    /// Waits for the next message; for ever if there is no subscription.
    pub(crate) async fn next(&mut self) -> Delivery {
        let Some((_, mail)) = &mut self.mailbox else {
            return std::future::pending().await;
        };
        // `self` holds a sender, so that this does not end.
        while let Some(delivery) = mail.next().await {
            if is_wanted(&delivery, self.count) {
                return delivery;
            }
        }
        std::future::pending().await
    }

    /// A message that is already waiting.
    pub(crate) fn take(&mut self) -> Option<Delivery> {
        let (_, mail) = self.mailbox.as_mut()?;
        std::iter::from_fn(|| mail.take()).find(|delivery| is_wanted(delivery, self.count))
    }

    /// Whether the client has subscribed to anything, or monitors this node.
    pub(crate) const fn is_active(&self) -> bool {
        self.mailbox.is_some()
    }

    /// How many subscriptions the client has, and whether it monitors this node.
    pub(crate) const fn shown(&self) -> (Subscriptions, bool) {
        (self.count, self.monitors)
    }

    /// Whether messages were dropped because the client did not read them fast enough.
    pub(crate) fn is_behind(&self) -> bool {
        let mailbox = self.mailbox.as_ref();
        mailbox.is_some_and(|(_, mail)| mail.is_behind())
    }

    /// The error for a command that is not allowed while subscribed: in RESP2, clients cannot distinguish replies from
    /// messages.
    pub(crate) fn refuses(&self, command: &Command<'_>, protocol: Protocol) -> Option<String> {
        use SessionCommand as C;
        let is_allowed = matches!(
            command,
            Command::Session(
                _,
                C::Subscribe(..) | C::Unsubscribe(..) | C::Ping(_) | C::Quit | C::Reset
            )
        );
        let is_refused = self.count.any() && protocol == Protocol::Resp2 && !is_allowed;
        is_refused.then(|| {
            let name = command.kind().name();
            format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                 RESET are allowed in this context"
            )
        })
    }

    /// Whether the client has subscribed and uses RESP2, in which case replies have the form of messages.
    pub(crate) const fn is_silent(&self, protocol: Protocol) -> bool {
        self.count.any() && matches!(protocol, Protocol::Resp2)
    }

    pub(crate) async fn subscribe(
        &mut self,
        Subscriber {
            client,
            channels,
            broadcast,
        }: Subscriber<'_>,
        names: Keys<'_>,
        kind: ChannelKind,
        output: &mut Output,
        protocol: Protocol,
    ) {
        let mailbox = self.mailbox();
        let word: &[u8] = match kind {
            ChannelKind::Channel => b"subscribe",
            ChannelKind::Pattern => b"psubscribe",
            ChannelKind::Shard => b"ssubscribe",
        };
        let mut names = names.iter().peekable();
        while names.peek().is_some() {
            let mut listened = Vec::new();
            for name in names.by_ref().take(ANNOUNCED_AT_ONCE) {
                let count = channels.listen(client, Channel { kind, name }, &mailbox);
                self.count = channels.subscriptions(client);
                listened.push((name, count));
                output.relieve().await;
                if count.is_err() {
                    break;
                }
            }
            // Once the client has a confirmation, a message through any node must reach it.
            if let Some(broadcast) = broadcast {
                broadcast.announce_subscriptions().await;
            }
            for (name, count) in listened {
                let mut reply = output.encoder(protocol);
                match count {
                    Ok(count) => answer(word, Some(name), count, &mut reply),
                    Err(error) => return reply.error(&error.to_string()),
                }
                output.relieve().await;
                if output.closed().is_some() {
                    return;
                }
            }
        }
    }

    pub(crate) async fn unsubscribe(
        &mut self,
        Subscriber {
            client, channels, ..
        }: Subscriber<'_>,
        names: Args<'_>,
        kind: ChannelKind,
        output: &mut Output,
        protocol: Protocol,
    ) {
        let word: &[u8] = match kind {
            ChannelKind::Channel => b"unsubscribe",
            ChannelKind::Pattern => b"punsubscribe",
            ChannelKind::Shard => b"sunsubscribe",
        };
        // Earlier messages are sent first. Their number is limited, so that new ones cannot delay this for ever.
        let mut left = MAILBOX_BYTES_MAX;
        while let Some(delivery) = self.take().filter(|_| output.closed().is_none()) {
            send(&delivery, output, protocol).await;
            output.relieve().await;
            left = left.saturating_sub(delivery.bytes());
            if left == 0 {
                break;
            }
        }
        let all = match names.is_empty() {
            true => channels.of_client(client, kind),
            false => Vec::new(),
        };
        if all.is_empty() && names.is_empty() {
            let count = self.count.with(kind);
            answer(word, None, count, &mut output.encoder(protocol));
        }
        for name in all.iter().map(|name| &name[..]).chain(names.iter()) {
            let count = channels.leave(client, Channel { kind, name });
            self.count = channels.subscriptions(client);
            answer(word, Some(name), count, &mut output.encoder(protocol));
            output.relieve().await;
            if output.closed().is_some() {
                return;
            }
        }
    }

    pub(crate) fn monitor(
        &mut self,
        client: u64,
        channels: &Channels,
    ) -> Result<(), SubscribeError> {
        let mailbox = self.mailbox();
        channels.monitor(client, &mailbox)?;
        self.monitors = true;
        Ok(())
    }

    /// Ends all subscriptions.
    pub(crate) fn reset(&mut self, client: u64, channels: &Channels) {
        if self.mailbox.is_some() {
            channels.forget(client);
            *self = Self::new(self.close.clone());
        }
    }

    fn mailbox(&mut self) -> Mailbox {
        let new = || Mailbox::new(self.close.clone());
        self.mailbox.get_or_insert_with(new).0.clone()
    }
}

/// Sends a message; a long one without copying it.
pub(crate) async fn send(delivery: &Delivery, output: &mut Output, protocol: Protocol) {
    let mut reply = output.encoder(protocol);
    let message = match delivery {
        Delivery::Seen(line) => return reply.simple(&line.text),
        Delivery::Message(message) => {
            reply.push(3);
            reply.bulk(b"message");
            message
        }
        Delivery::Sharded(message) => {
            reply.push(3);
            reply.bulk(b"smessage");
            message
        }
        Delivery::Matched(pattern, message) => {
            reply.push(4);
            reply.bulk(b"pmessage");
            reply.bulk(pattern);
            message
        }
    };
    reply.bulk(&message.channel);
    output.bulk(&message.text, protocol).await;
}

fn answer(word: &[u8], name: Option<&[u8]>, count: usize, reply: &mut Encoder<'_>) {
    reply.push(3);
    reply.bulk(word);
    match name {
        Some(name) => reply.bulk(name),
        None => reply.null(),
    }
    reply.integer(count as i64);
}

/// Whether the client expects this message. One may have been on its way when the client left its last channel.
const fn is_wanted(delivery: &Delivery, count: Subscriptions) -> bool {
    count.any() || matches!(delivery, Delivery::Seen(_))
}

/// How many subscriptions of one command share a round trip to the nodes that publish.
const ANNOUNCED_AT_ONCE: usize = 256;
