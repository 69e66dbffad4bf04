//! One short history for each rule of batches and of the order of reads that random runs seldom need.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use crate::cluster::Memory;
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};
use crate::world::mishaps::{Hold, Kind};

/// Steps on keys that begin as 0. The homes of `j` are 2 to 4, and those of `k`, `i`, `h`, `g` and `s` are 0 to 2. A and B are
/// proxies, and a message takes 1 ms. In the patched build, a thread stalls after it has looked up `s`.
///
/// - `A commands = replies|others`: through this node. `-` stands for any error. With `A&`, the next steps do not wait for that.
/// - `hold A Pin 01`: such requests from the first nodes to the others are held back. `mute` does that with their responses.
/// - `release Pin`, `release`: that ends for one kind, or for all.
/// - `hasty`: homes take each coordinator for silent after 5 ms.
/// - `wait 10`, in milliseconds; `crash 2`; `start 2`, without its data.
const CASES: [&str; 15] = [
    // An older write that arrives between the vote and the release is not lost.
    "hold B Set 012, B& SET k 10 = OK, wait 1, hold A Unpin 012, A MULTI;INCR k;INCR i;EXEC = 1 1, release Set, wait 10, release, wait 500, 0 GET k = 10",
    // A majority commits only in the decision record, and a coordinator gives up only there.
    "hold A Offer 2, hold A Unpin 012, hold 01 Poll 01, A MULTI;INCR k;INCR i;EXEC = 1 1, crash A, wait 400, release Poll, wait 100, B MGET k i = 1 1",
    "mute A Offer 012, hold A Unpin 012, A MULTI;INCR k;INCR i;EXEC = 1 1, release, B MGET k i = 1 1",
    // A later batch does not take the decision record of one that is not stored.
    "hold A Unpin 012, A MSET k 1 i 1 = OK, hold A Pin 2, A MSET h 1 g 1 = OK, wait 400, B MGET k i h g = 1 1 1 1",
    // A no is final.
    "hasty, hold A Pin 2, mute A Pin 01, hold A Unpin 012, hold 01 Poll 01, A& MSET k 1 i 1 = OK, wait 30, release Pin, wait 400, B MGET k i = 1 1",
    // A recovery waits for recalls.
    "B GET k = 0, wait 100, B GET k = 0, hasty, hold 01234 Any B, hold B Any 01234, A& MSET k 1 j 1 = OK, wait 30, 3 GET j = 1, B& GET k = 1, wait 1, release",
    // A home that has restarted neither denies its vote, nor copies past a pin.
    "hold A Unpin 012, hold 012 Poll 012, A MSET k 1 i 1 = OK, crash A2, start 2, release Poll, hold 01 Poll 01, wait 5000, release, wait 2000, B MGET k i = 1 1",
    "hold A Pin 1, hold A Unpin 012, hold 012 Poll 012, A MSET k 1 i 1 = OK, crash A2, start 2, wait 8000, hold B Any 0, B GET k = 1|-, release, wait 3000, B GET k = 1",
    // A leased key changes after its first lookup.
    "B GET s = 0, B GET s = 0, B& MGET s j = 0 0|1 1, wait 10, A MSET s 1 j 1 = OK",
    // One read is overtaken by a batch: by any, by one that was stamped long ago, or just after another one.
    "B GET k = 0, wait 100, B GET k = 0, hold B Any 234, B& MGET k j = 0 0|1 1, wait 1, A& MSET k 1 j 1 = OK, wait 10, release",
    "B GET k = 0, wait 100, B GET k = 0, hold A Pin 01234, A& MSET k 1 j 1 = OK, wait 60, hold B Any 234, B& MGET k j = 0 0|1 1, wait 1, release Pin, wait 10, release",
    "4 MSET k 0 j 0 = OK, hold B Read 234, B& MGET k j = 0 0|1 1, wait 3, A MSET k 1 j 1 = OK, release",
    // A write takes effect only when its recall closes.
    "B GET k = 0, wait 100, B GET k = 0, hold 01234 Any B, hold B Any 01234, 0& SET k 1 = OK, wait 30, A& MGET k j = 0 0|0 1|1 1, wait 5, 4 SET j 1 = OK, B GET k = 0, release",
    // Nothing is written behind a write that has failed.
    "hold A Any 01, A SET k 1;INCR j = -;-, release, B GET j = 0",
    // What a batch only reads must not change before its other keys are pinned.
    "hold A Pin 01, A& MULTI;SET k 1;GET j;EXEC = OK 1, wait 5, 4 SET j 1 = OK, 0 GET k = 0, release",
];

#[test]
fn each_case_keeps_one_order() {
    Family::Pins.run_all(series(CASES.len() as u64), run);
}

pub(crate) fn run(seed: u64) -> Result<(), String> {
    run_seed_with(seed, async move || {
        let number = usize::try_from(seed).unwrap();
        let steps = std::env::var("QUORATE_SIM_STEPS");
        let steps = steps.as_deref().unwrap_or(CASES[number % CASES.len()]);
        // A ring with a node of the previous release has no pins.
        let seed = seed / CASES.len() as u64 * 7;
        let case = Case::on(Box::pin(Deployed::start(seed, 5, None, &[])).await);
        case.ring.set_delay(1);
        case.expect("4", "MSET k 0 j 0 i 0 h 0 g 0 s 0 = OK")
            .await?;
        sleep(2 * SECOND).await;
        let taken = case.take_all(&Vec::from_iter(steps.split(", "))).await;
        taken.map_err(|why| format!("{why}, in `{steps}`"))?;
        case.ring.cluster().network.heal();
        case.ring.assert_unpinned().await;
        Ok(())
    })
}

struct Case {
    ring: Deployed,
    places: Vec<usize>,
    /// The real name of each key.
    keys: BTreeMap<&'static str, String>,
}

impl Case {
    fn on(ring: Deployed) -> Self {
        let places = ring.places("k");
        let named = |stem: &str, homes: &[usize]| {
            let mut keys = (0..10_000).map(|number| format!("{stem}{number}"));
            let key = keys.find(|key| {
                ring.places(key)[..3]
                    .iter()
                    .all(|home| homes.contains(home))
            });
            key.expect("some key has these homes")
        };
        let mut keys = BTreeMap::from(["i", "h", "g"].map(|key| (key, named(key, &places[..3]))));
        keys.insert("s", named("stalled", &places[..3]));
        keys.insert("j", named("j", &places[2..]));
        Self { ring, places, keys }
    }

    async fn take_all(&self, steps: &[&str]) -> Result<(), String> {
        for (place, step) in steps.iter().enumerate() {
            if let Some((node, commands)) = step.split_once("& ") {
                let rest = Box::pin(self.take_all(&steps[place + 1..]));
                let (replied, rest) = tokio::join!(biased; self.expect(node, commands), rest);
                return replied.and(rest);
            }
            match step.split_once(' ').unwrap_or((step, "")) {
                ("wait", ms) => sleep(Duration::from_millis(ms.parse().unwrap())).await,
                (node, commands) if node.len() == 1 => self.expect(node, commands).await?,
                (event, rest) => self.strike(event, rest),
            }
        }
        Ok(())
    }

    fn strike(&self, event: &str, rest: &str) {
        let network = self.ring.cluster().network.clone();
        let tags =
            |names| Vec::from_iter(self.nodes(names).map(|node| self.ring.cluster().tag(node)));
        match (event, &Vec::from_iter(rest.split(' '))[..]) {
            ("hold" | "mute", &[from, kind, to]) => network.lock().holds.push(Hold {
                from: tags(from),
                to: tags(to),
                kind: Kind::named(kind),
                is_of_responses: event == "mute",
            }),
            ("release", [""]) => network.lock().holds.clear(),
            ("release", [kind]) => network
                .lock()
                .holds
                .retain(|hold| hold.kind != Kind::named(kind)),
            ("hasty", _) => network.lock().mishaps.get_or_insert_default().patience_ms = Some(5),
            ("crash", _) => self
                .nodes(rest)
                .for_each(|node| self.ring.cluster_mut().crash(node)),
            ("start", _) => self
                .nodes(rest)
                .for_each(|node| self.ring.cluster_mut().start_node(node, &Memory::Nothing)),
            _ => panic!("`{event} {rest}` is no step"),
        }
    }

    async fn expect(&self, node: &str, step: &str) -> Result<(), String> {
        let (commands, allowed) = step.split_once(" = ").unwrap();
        let name = |word| self.keys.get(word).map_or(word, String::as_str);
        let named = commands
            .split(';')
            .map(|command| Vec::from_iter(command.split(' ').map(name)).join(" "));
        let named = Vec::from_iter(named).join(";");
        let replies = self.ring.exchange(self.nodes(node).sum(), &named).await;
        let replies = replies.ok_or("the connection was closed")?;
        let first = if commands.starts_with("MULTI") {
            replies.len() - 1
        } else {
            0
        };
        let shown = replies[first..]
            .iter()
            .map(|reply| if reply.starts_with('-') { "-" } else { reply });
        let shown = Vec::from_iter(shown).join(";");
        let is_allowed = allowed.split('|').any(|one| one == shown);
        is_allowed.ok_or_else(|| format!("`{node} {step}` gives {replies:?}"))
    }

    fn nodes(&self, names: &str) -> impl Iterator<Item = usize> {
        names.bytes().map(|name| match name {
            b'A' | b'B' => self.ring.proxies[usize::from(name - b'A')],
            place => self.places[usize::from(place - b'0')],
        })
    }
}
