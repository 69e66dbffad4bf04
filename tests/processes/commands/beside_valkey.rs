//! Sends the same commands to Valkey and to each kind of node, and compares the replies.

use support::dialogue::Client;
use support::redis_server::Redis;
use support::{Cluster, SCRIPT_TIMEOUT, skipped};

use crate::deployed::{Deployed, MEMBER, PROXY};

/// Runs inline commands on a single node, a member and a proxy, each time from empty databases. Commands that are joined by
/// ` | ` are one pipeline.
pub(super) fn assert_same_replies(subject: &str, commands: &[String]) {
    let Some(valkey) = Redis::valkey(&["--locale-collate", "C"]) else {
        return skipped(subject, "run tests/clients/install");
    };
    let ring = Deployed::shared();
    let alone = Cluster::start(1, &[SCRIPT_TIMEOUT]);
    let mut wrong = Vec::new();
    for (node, hello) in [
        (&alone.nodes[0], "HELLO 2"),
        (&ring.nodes[MEMBER], "HELLO 3"),
        (&ring.nodes[PROXY], "HELLO 2"),
    ] {
        let mut both =
            [&valkey.address, &node.resp].map(|to| Client::new(to, &[hello, "FLUSHALL"]));
        for command in commands {
            let [theirs, ours] = both.each_mut().map(|client| {
                client.send(&command.replace(" | ", "\r\n"));
                Vec::from_iter(command.split(" | ").map(|_| client.reply())).join(" | ")
            });
            if ours != theirs {
                wrong.push(format!(
                    "{hello}: {command:.300}\n  valkey  {theirs:.600}\n  quorate {ours:.600}"
                ));
            }
        }
    }
    wrong.truncate(30);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The commands of a text, which are separated by semicolons.
pub(super) fn listed(text: &str) -> impl Iterator<Item = String> {
    text.split(';').map(|command| command.trim().to_owned())
}

/// A command alone, in a transaction, and in a script that declares no key.
pub(super) fn in_each_wrapper(command: &str) -> [String; 3] {
    [
        command.to_owned(),
        format!("MULTI | {command} | INCR other | EXEC"),
        format!("EVAL \"return redis.pcall(unpack(ARGV))\" 0 {command}"),
    ]
}
