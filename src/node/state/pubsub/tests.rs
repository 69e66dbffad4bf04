use std::time::Duration;

use tokio::sync::watch;

use super::mailbox::MONITOR_BYTES_MAX;
use super::*;
use quorate_env::{Clock, SystemClock};

fn start() -> Instant {
    SystemClock.monotonic()
}

fn mailbox() -> (Mailbox, Mail, watch::Receiver<bool>) {
    let close = watch::Sender::new(false);
    let closed = close.subscribe();
    let (mailbox, mail) = Mailbox::new(close);
    (mailbox, mail, closed)
}

fn patterns(channels: &Channels) -> usize {
    channels.listeners().patterns.len()
}

const fn named(kind: ChannelKind, name: &[u8]) -> Channel<'_> {
    Channel { kind, name }
}

#[test]
fn messages_reach_subscribers() {
    let channels = Channels::default();
    let (mailbox, mut mail, _closed) = mailbox();
    assert_eq!(
        channels.listen(1, named(ChannelKind::Channel, b"news"), &mailbox),
        Ok(1)
    );
    assert_eq!(
        channels.listen(1, named(ChannelKind::Pattern, b"n*"), &mailbox),
        Ok(2)
    );
    assert_eq!(
        channels.listen(1, named(ChannelKind::Pattern, b"n*"), &mailbox),
        Ok(2)
    );
    let news = Bytes::from_static(b"news");
    let text = Bytes::from_static(b"m");
    assert_eq!(
        channels.publish(ChannelKind::Channel, &news, &text, start()),
        2
    );
    assert_eq!(
        channels.publish(
            ChannelKind::Channel,
            &Bytes::from_static(b"old"),
            &text,
            start()
        ),
        0
    );
    std::assert_matches!(mail.take(), Some(Delivery::Message(m)) if m.text == text);
    std::assert_matches!(mail.take(), Some(Delivery::Matched(p, m)) if p == "n*" && m.channel == news);
    assert!(mail.take().is_none());
    assert_eq!(channels.waiting.bytes(), 0);
    let mut names = Vec::new();
    let all = Pattern::new(b"*").unwrap();
    assert_eq!(
        channels.names(ChannelKind::Channel, &all, None, &mut names),
        None
    );
    assert_eq!(names, vec![news]);
    assert_eq!(
        (
            channels.count(ChannelKind::Channel, b"news"),
            patterns(&channels)
        ),
        (1, 1)
    );
    assert_eq!(channels.leave(1, named(ChannelKind::Pattern, b"n*")), 1);
    assert_eq!(channels.leave(1, named(ChannelKind::Pattern, b"n*")), 1);
}

#[test]
fn sharded_channels_have_names_of_their_own() {
    let channels = Channels::default();
    let (mailbox, mut mail, _closed) = mailbox();
    let news = Bytes::from_static(b"news");
    for (kind, count) in [
        (ChannelKind::Channel, 1),
        (ChannelKind::Shard, 1),
        (ChannelKind::Pattern, 2),
    ] {
        assert_eq!(channels.listen(1, named(kind, &news), &mailbox), Ok(count));
    }
    let sent = channels.publish(ChannelKind::Shard, &news, &news, start());
    assert_eq!(sent, 1);
    assert!(matches!(mail.take(), Some(Delivery::Sharded(_))) && mail.take().is_none());
    let sent = channels.publish(ChannelKind::Channel, &news, &news, start());
    assert_eq!(sent, 2);
    assert_eq!(channels.leave(1, named(ChannelKind::Shard, &news)), 0);
    assert_eq!(channels.count(ChannelKind::Shard, &news), 0);
    assert_eq!(channels.count(ChannelKind::Channel, &news), 1);
}

#[test]
fn nothing_is_left_of_a_client_that_has_disconnected() {
    let channels = Channels::default();
    let (mailbox, _mail, _closed) = mailbox();
    for (kind, name) in [
        (ChannelKind::Channel, &b"news"[..]),
        (ChannelKind::Pattern, b"new*"),
        (ChannelKind::Shard, b"news"),
    ] {
        channels.listen(1, named(kind, name), &mailbox).unwrap();
    }
    channels.forget(1);
    let news = Bytes::from_static(b"news");
    assert_eq!(
        channels.publish(ChannelKind::Channel, &news, &news, start()),
        0
    );
    assert!(channels.of_client(1, ChannelKind::Channel).is_empty());
    let listeners = channels.listeners();
    assert!(listeners.clients.is_empty() && listeners.channels.is_empty());
    assert!(listeners.patterns.is_empty() && listeners.bytes == 0);
}

#[test]
fn a_client_that_does_not_read_is_disconnected_by_the_first_message_that_does_not_fit() {
    let channels = Channels::default();
    let (mailbox, mut mail, closed) = mailbox();
    channels
        .listen(1, named(ChannelKind::Channel, b"news"), &mailbox)
        .unwrap();
    let news = Bytes::from_static(b"news");
    let text = Bytes::from(vec![7; 1 << 20]);
    let fit =
        (0..100).take_while(|_| channels.publish(ChannelKind::Channel, &news, &text, start()) == 1);
    assert_eq!(fit.count(), 31);
    assert!(*closed.borrow() && mail.is_behind());
    // No message is missing in between, because no later one is delivered.
    assert!(mail.take().is_some());
    assert_eq!(
        channels.publish(ChannelKind::Channel, &news, &text, start()),
        0
    );
    assert_eq!(channels.waiting.bytes() >> 20, 30);
    drop((mail, mailbox));
    channels.forget(1);
    assert_eq!(channels.waiting.bytes(), 0);
}

#[test]
fn a_client_above_the_soft_limit_is_disconnected_after_a_minute() {
    let channels = Channels::default();
    let (mailbox, mut mail, closed) = mailbox();
    channels
        .listen(1, named(ChannelKind::Channel, b"news"), &mailbox)
        .unwrap();
    let news = Bytes::from_static(b"news");
    let text = Bytes::from(vec![7; 1 << 20]);
    let began = start();
    let publish = |seconds| {
        channels.publish(
            ChannelKind::Channel,
            &news,
            &text,
            began + Duration::from_secs(seconds),
        )
    };
    for _ in 0..9 {
        assert_eq!(publish(0), 1);
    }
    // It reads slowly and is always above the limit. At exactly 60 s it is still connected.
    assert!(mail.take().is_some());
    assert_eq!((publish(60), *closed.borrow()), (1, false));
    // It is below the limit for a moment, so the minute begins again.
    for _ in 0..3 {
        assert!(mail.take().is_some());
    }
    for second in 61..=63 {
        assert_eq!(publish(second), 1);
    }
    assert_eq!((publish(121), *closed.borrow()), (1, false));
    assert_eq!((publish(125), *closed.borrow()), (0, true));
    assert!(mail.is_behind());
}

#[test]
fn waiting_bytes_are_bounded_in_total_and_fast_clients_get_their_messages() {
    let channels = Channels::default();
    let text = Bytes::from(vec![7; 8 << 20]);
    let mut slow = Vec::new();
    for client in 0..100u64 {
        let name = format!("c{client}").into_bytes();
        let (mailbox, mail, closed) = mailbox();
        channels
            .listen(client, named(ChannelKind::Channel, &name), &mailbox)
            .unwrap();
        channels.publish(
            ChannelKind::Channel,
            &Bytes::from(name.clone()),
            &text,
            start(),
        );
        channels.publish(ChannelKind::Channel, &Bytes::from(name), &text, start());
        slow.push((mail, closed));
    }
    let waiting = channels.waiting.bytes();
    // This does not depend on the number of clients.
    assert!(waiting < 2 * WAITING_BYTES_MAX + (9 << 20), "{waiting}");
    let lines = (0..1_000).map(|_| "l".repeat(64 * 1024));
    let (monitor, _monitor_mail, _) = mailbox();
    channels.monitor(1_000, &monitor).unwrap();
    lines.for_each(|line| channels.show(line));
    assert_eq!(channels.waiting.bytes(), waiting);
    assert!(slow.iter().any(|(_, closed)| *closed.borrow()));
    // Half of them disconnect.
    for client in 0..50 {
        channels.forget(client);
    }
    slow.drain(..50);
    let (mailbox, mut mail, closed) = mailbox();
    channels
        .listen(100, named(ChannelKind::Channel, b"fast"), &mailbox)
        .unwrap();
    for _ in 0..10 {
        assert_eq!(
            channels.publish(
                ChannelKind::Channel,
                &Bytes::from_static(b"fast"),
                &text,
                start()
            ),
            1
        );
        assert!(mail.take().is_some());
    }
    assert!(!*closed.borrow());
}

#[test]
fn the_subscriptions_of_a_client_are_bounded_by_memory() {
    let channels = Channels::new(&Arc::new(MemoryLimit::new(Some(128 * 1024 * 1024))));
    let (mailbox, _mail, _closed) = mailbox();
    let listen = |client, number: usize| {
        channels.listen(
            client,
            named(ChannelKind::Channel, format!("{number:024}").as_bytes()),
            &mailbox,
        )
    };
    let count = (1..200_000)
        .take_while(|number| listen(1, *number) == Ok(*number))
        .count();
    assert_eq!(count, 28 * 1024 * 1024 / (24 + SUBSCRIPTION_BYTES));
    assert!(count > 100_000);
    assert_eq!(
        [listen(1, 0), listen(1, 1), listen(2, 0)],
        [Err(SubscribeError::TooMany), Ok(count), Ok(1)]
    );
    let long = vec![b'*'; PATTERN_BYTES_MAX + 1];
    assert_eq!(
        channels.listen(2, named(ChannelKind::Pattern, &long), &mailbox),
        Err(SubscribeError::TooLong)
    );
}

#[test]
fn the_steps_to_match_a_message_against_all_patterns_are_bounded() {
    let channels = Channels::default();
    let (mailbox, _mail, _closed) = mailbox();
    let mut taken = 0;
    for client in 0..100u64 {
        let taken_before = taken;
        for number in 0..1_000 {
            let pattern = format!("*{}{client}.{number}b*", "a?".repeat(100));
            if channels
                .listen(
                    client,
                    named(ChannelKind::Pattern, pattern.as_bytes()),
                    &mailbox,
                )
                .is_err()
            {
                break;
            }
            taken += 1;
        }
        assert!(
            taken - taken_before <= CLIENT_STEPS_MAX / CHANNEL_BYTES_MAX,
            "{taken}"
        );
    }
    let channel = [b'a'; CHANNEL_BYTES_MAX];
    let snapshot = channels.listeners().snapshot();
    assert_eq!(snapshot.len(), taken);
    let mut steps = 0;
    for (_, pattern) in snapshot.iter() {
        pattern.matches_counted(&channel, &mut steps);
    }
    assert!(steps <= STEPS_MAX, "{steps}");
    (0..100).for_each(|client| channels.forget(client));
    assert_eq!((channels.listeners().steps, patterns(&channels)), (0, 0));
    // Nobody can subscribe to a longer name, and it is not matched against patterns.
    channels
        .listen(1, named(ChannelKind::Pattern, b"*"), &mailbox)
        .unwrap();
    let long = Bytes::from(vec![b'a'; CHANNEL_BYTES_MAX + 1]);
    assert_eq!(
        channels.publish(ChannelKind::Channel, &long, &Bytes::new(), start()),
        0
    );
    assert_eq!(
        channels.publish(
            ChannelKind::Channel,
            &long.slice(1..),
            &Bytes::new(),
            start()
        ),
        1
    );
}

#[test]
fn the_names_of_many_channels_are_listed_in_parts() {
    let channels = Channels::default();
    let (mailbox, _mail, _closed) = mailbox();
    for client in 0..3u64 {
        for number in 0..10_000 {
            let name = format!("{client}:{number}");
            channels
                .listen(
                    client,
                    named(ChannelKind::Channel, name.as_bytes()),
                    &mailbox,
                )
                .unwrap();
        }
    }
    for (pattern, found, parts_max) in [
        ("*", 30_000, 10),
        ("*x", 0, 10),
        ("2:*", 10_000, 4),
        ("1:77", 1, 1),
        ("z*", 0, 1),
    ] {
        let pattern = Pattern::new(pattern.as_bytes()).unwrap();
        let mut names = Vec::new();
        let mut behind = None;
        let mut parts = 0;
        loop {
            parts += 1;
            behind = channels.names(
                ChannelKind::Channel,
                &pattern,
                behind.as_deref(),
                &mut names,
            );
            if behind.is_none() {
                break;
            }
        }
        assert_eq!(names.len(), found, "{pattern:?}");
        assert!(
            parts <= parts_max && names.is_sorted(),
            "{parts} {pattern:?}"
        );
    }
}

#[test]
fn monitoring_clients_are_limited_in_number_and_memory() {
    let channels = Channels::default();
    let mut mails = Vec::new();
    for client in 0..20u64 {
        let (mailbox, mail, _) = mailbox();
        let is_taken = channels.monitor(client, &mailbox).is_ok();
        assert_eq!(is_taken, mails.len() < MONITORS_MAX);
        mails.extend(is_taken.then_some(mail));
    }
    (0..10_000).for_each(|_| channels.show("l".repeat(1_000)));
    let waiting = channels.waiting.bytes();
    // They share the lines.
    assert!(waiting > 0 && waiting <= MONITOR_BYTES_MAX, "{waiting}");
}

/// Regression test: other clients were disconnected when a message arrived for them, and the one that read nothing stayed.
#[test]
fn the_client_with_the_longest_queue_is_disconnected_when_there_is_no_more_room() {
    let channels = Channels::default();
    let text = Bytes::from(vec![7; 7 << 20]);
    let subscribe = |client: u64, name: &str| {
        let (mailbox, mail, closed) = mailbox();
        let channel = named(ChannelKind::Channel, name.as_bytes());
        channels.listen(client, channel, &mailbox).unwrap();
        (mail, closed)
    };
    let busy = subscribe(100, "small");
    let publish = |name: &'static str, text: &Bytes| {
        let channel = Bytes::from_static(name.as_bytes());
        channels.publish(ChannelKind::Channel, &channel, text, start())
    };
    let silent = (0..20).map(|client| {
        let name = format!("own:{client}");
        let subscribed = subscribe(client, &name);
        channels.publish(ChannelKind::Channel, &name.into(), &text, start());
        subscribed
    });
    let silent: Vec<_> = silent.collect();
    for _ in 0..3 {
        assert_eq!(publish("small", &Bytes::from_static(b"text")), 1);
    }
    assert!(!*busy.1.borrow());
    let closed = silent.iter().filter(|(_, closed)| *closed.borrow());
    assert_eq!(closed.count(), 1);
}
