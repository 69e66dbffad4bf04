//! Long computations do not delay other requests.

use std::sync::mpsc;

use quorate::command::{Change, Reply};

use super::*;

fn eval(source: &str, words: &str) -> Action {
    let mut request = vec!["EVAL", source, "1"];
    request.extend(words.split(' '));
    Action::Update(Change::of_words(&request).unwrap())
}

fn request(key: &'static str, action: Action) -> Request {
    Request {
        key: Bytes::from_static(key.as_bytes()),
        action,
        level: Level::Quorum,
        is_sloppy: false,
    }
}

async fn run(coordinator: &Coordinator, request: Request) -> Outcome {
    coordinator.run(vec![request]).await.outcomes.pop().unwrap()
}

/// Keeps all threads of the compute pool busy until the returned senders are dropped.
async fn occupy(tasks: &Tasks) -> Vec<mpsc::Sender<()>> {
    let threads = std::thread::available_parallelism().map_or(1, |threads| threads.get());
    let (begun, mut has_begun) = tokio::sync::mpsc::unbounded_channel();
    let mut gates = Vec::new();
    for _ in 0..threads.max(2) {
        let (gate, until_open) = mpsc::channel::<()>();
        gates.push(gate);
        let (pool, begun) = (tasks.clone(), begun.clone());
        tasks.spawn(async move {
            let work = move || {
                let _sent = begun.send(());
                let _opened = until_open.recv();
            };
            pool.compute(work).await.unwrap();
        });
        has_begun.recv().await.unwrap();
    }
    gates
}

/// The pool stands for an overloaded processor. While its threads are busy, time passes only by hand.
#[test]
fn the_work_of_a_long_command_does_not_count_against_its_timeout() {
    // Without a spare thread the encoding of the command waits, and with one its evaluation does.
    for (spare_threads, is_home) in [(0, true), (0, false), (1, true), (1, false)] {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .max_blocking_threads(quorate::env::pool_threads() + spare_threads)
            .build()
            .unwrap();
        runtime.block_on(Box::pin(add_while_overloaded(is_home)));
    }
}

async fn add_while_overloaded(is_home: bool) {
    let quorum = Quorum::new(3, 2, 2).unwrap();
    let ring = Ring::in_zones(&[""; 4], quorum, Duration::from_millis(1));
    let homes = ring.view.homes(ring.key().partition);
    let fits = |node: &Node| homes.contains(&node.tag) == is_home;
    let node = ring.nodes.iter().position(fits).unwrap();
    let add = Change::of(&values::many("ZADD key", 30_000, "# member-#"));
    let gates = occupy(&ring.tasks).await;
    let overloaded = async {
        for _ in 0..4_000 {
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        drop(gates);
    };
    let (outcome, ()) = tokio::join!(ring.run(node, Action::Update(add)), overloaded);
    assert_eq!(outcome, Outcome::Updated(Reply::Integer(30_000)));
}

/// One thread runs all nodes. If it ran the script as well, the script would finish before the updates that
/// are sent after it.
#[cfg(feature = "scripts")]
#[tokio::test]
async fn a_script_of_one_key_does_not_delay_an_update_of_another() {
    let ring = Ring::new(3, 2, 2);
    let coordinator = ring.nodes[0].coordinator.clone();
    let gates = occupy(&ring.tasks).await;
    let (sender, mut receiver) = tokio::sync::oneshot::channel();
    let script = coordinator.clone();
    ring.tasks.spawn(async move {
        let source = "for i = 1, 1e6 do end redis.call('SET', KEYS[1], 'slow') return 7";
        let _sent = sender.send(run(&script, request("key", eval(source, "key"))).await);
    });
    for _ in 0..20 {
        let incr = Action::Update(Change::of("INCR other"));
        let outcome = run(&coordinator, request("other", incr)).await;
        std::assert_matches!(outcome, Outcome::Updated(Reply::Integer(_)));
        assert!(
            receiver.try_recv().is_err(),
            "the script ran on the thread that serves requests"
        );
    }
    drop(gates);
    let outcome = receiver.await.unwrap();
    std::assert_matches!(outcome, Outcome::Updated(Reply::Integer(7)));
}

#[cfg(feature = "scripts")]
#[tokio::test]
async fn a_killed_script_changes_nothing_and_returns_an_error() {
    let ring = Ring::new(3, 2, 2);
    let watchdog = ring.tasks.watchdog().clone();
    watchdog.set_script_max(Duration::from_secs(60));
    let coordinator = ring.nodes[0].coordinator.clone();
    let killed = request(
        "key",
        eval("redis.call('SET', KEYS[1], 'x') while true do end", "key"),
    );
    let running = run(&coordinator, killed);
    let killing = async {
        while !watchdog.kill() {
            tokio::task::yield_now().await;
        }
    };
    let (outcome, ()) = tokio::join!(running, killing);
    let Outcome::Updated(Reply::Error(error)) = outcome else {
        panic!("{outcome:?}")
    };
    assert!(error.contains("killed"), "{error}");
    assert_eq!(ring.get(0).await, None);
}

/// The queue of the compute pool is bounded.
#[cfg(feature = "scripts")]
#[tokio::test]
async fn scripts_are_refused_and_change_nothing_when_the_queue_is_full() {
    let ring = Ring::new(1, 1, 1);
    let coordinator = ring.nodes[0].coordinator.clone();
    let gates = occupy(&ring.tasks).await;
    let (done, mut is_done) = tokio::sync::mpsc::unbounded_channel();
    for _ in 0..quorate::env::WAITING_MAX {
        let (pool, done) = (ring.tasks.clone(), done.clone());
        ring.tasks.spawn(async move {
            let _sent = done.send(pool.compute(|| ()).await);
        });
    }
    tokio::task::yield_now().await;
    let outcome = run(
        &coordinator,
        // A shorter one would not need the pool.
        request(
            "key",
            eval(
                "for i = 1, 1e6 do end redis.call('SET', KEYS[1], 'x')",
                "key",
            ),
        ),
    )
    .await;
    let refused = matches!(
        outcome,
        Outcome::Failed(RequestError::Update(UpdateError::NotApplied(_)))
    );
    assert!(refused, "{outcome:?}");
    drop(gates);
    for _ in 0..quorate::env::WAITING_MAX {
        is_done.recv().await.unwrap().unwrap();
    }
    assert_eq!(ring.get(0).await, None);
}

/// All replies together are much larger than the maximum frame between nodes.
#[tokio::test(start_paused = true)]
async fn pipelined_updates_with_long_replies_are_all_answered() {
    let ring = Ring::new(3, 2, 2);
    // Not through the node that applies the updates.
    let node = (ring.first_home() + 1) % 3;
    let coordinator = ring.nodes[node].coordinator.clone();
    let long = Bytes::from(vec![b'v'; 1_000_000]);
    let action = Action::set(long.clone(), None);
    std::assert_matches!(
        run(&coordinator, request("key", action)).await,
        Outcome::Written
    );
    let getex = || Action::Update(Change::of("GETEX key EX 100"));
    let requests = (0..24).map(|_| request("key", getex())).collect();
    for outcome in coordinator.run(requests).await.outcomes {
        let Outcome::Updated(Reply::Bulk(value)) = outcome else {
            panic!("{outcome:?}")
        };
        assert!(value == long);
    }
}
