//! Blocking pops while nodes die or are replaced.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use redis::{Commands, Direction};
use support::{Cluster, LOAD_TIMEOUT, PATIENCE, call, eventually, expect, signal, suspend};

use crate::deployed::{Deployed, OTHER_PROXY, PROXY};

/// The proxies share the queue, so a home decides their updates. Its replies wait in the socket of the paused one.
#[test]
#[ignore = "slow: real processes"]
fn a_pop_keeps_its_element_although_its_proxy_is_paused_beyond_the_timeout() {
    let cluster = &*Deployed::own(&[]);
    let is_over = &AtomicBool::new(false);
    // Returns how many elements it has added, less those that it has taken.
    let work = move |node: usize| {
        let mut worker = cluster.connect(node);
        let mut balance = 0;
        while !is_over.load(Ordering::Relaxed) {
            let pushed = worker.rpush::<_, _, usize>("todo", "job");
            let popped = worker.blpop::<_, Option<[String; 2]>>("todo", 0.1);
            balance += i64::from(pushed.is_ok()) - i64::from(matches!(popped, Ok(Some(_))));
        }
        balance
    };
    let balance: i64 = std::thread::scope(|scope| {
        let workers = [PROXY, OTHER_PROXY].map(|node| scope.spawn(move || work(node)));
        for _ in 0..4 {
            std::thread::sleep(Duration::from_millis(500));
            suspend(cluster.nodes[OTHER_PROXY].pid);
            std::thread::sleep(Duration::from_millis(1200));
            signal(cluster.nodes[OTHER_PROXY].pid, "-CONT");
        }
        is_over.store(true, Ordering::Relaxed);
        workers.map(|worker| worker.join().unwrap()).iter().sum()
    });
    assert_eq!(cluster.connect(PROXY).llen("todo"), Ok(balance));
}

#[test]
#[ignore = "slow: real processes"]
fn each_element_moves_once_while_a_home_is_killed() {
    const ELEMENTS: usize = 10_000;
    let (cluster, moved) = (&*Deployed::own(&[]), &AtomicUsize::new(0));
    let (owners, _) = cluster.ask(PROXY, &["ring", "owners", "todo", "--json"]);
    let first = serde_json::from_str::<serde_json::Value>(&owners).unwrap()["homes"][0].to_string();
    let home = 1
        + (0..5)
            .find(|number| first.contains(&format!("node-{number}")))
            .unwrap();
    let work = move |node: usize| {
        let mut worker = cluster.connect(node);
        let next = || {
            worker
                .blmove("todo", "done", Direction::Left, Direction::Right, 0.0)
                .unwrap()
        };
        let elements =
            std::iter::repeat_with(next).take_while(|element: &usize| *element < ELEMENTS);
        Vec::from_iter(elements.inspect(|_| _ = moved.fetch_add(1, Ordering::Relaxed)))
    };
    let mut taken: Vec<usize> = std::thread::scope(|scope| {
        let workers = Vec::from_iter(
            [PROXY, OTHER_PROXY]
                .repeat(16)
                .into_iter()
                .map(|node| scope.spawn(move || work(node))),
        );
        eventually("the workers wait", PATIENCE, || {
            let info = redis::cmd("INFO")
                .arg("clients")
                .query::<String>(&mut cluster.connect(PROXY));
            info.unwrap().contains("blocked_clients:16")
        });
        let mut producer = cluster.connect(PROXY);
        for some in Vec::from_iter(0..ELEMENTS + workers.len()).chunks(100) {
            eventually("the workers keep up", PATIENCE, || {
                moved.load(Ordering::Relaxed) + 200 >= some[0]
            });
            let () = producer.rpush("todo", some).unwrap();
            if some[0] == ELEMENTS / 2 {
                cluster.kill(home);
            }
        }
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap())
            .collect()
    });
    taken.sort_unstable();
    assert!(
        taken.iter().copied().eq(0..ELEMENTS),
        "{} were taken",
        taken.len()
    );
    let done: Vec<usize> = cluster.connect(PROXY).lrange("done", 0, -1).unwrap();
    assert!(done.into_iter().eq(0..ELEMENTS + 32));
}

/// The pusher fills `urgent` and then `bulk`. So whoever gets that element of `bulk` must have left none in `urgent`.
#[test]
#[ignore = "slow: real processes"]
fn a_pop_takes_from_a_later_queue_only_while_the_earlier_ones_are_empty() {
    let cluster = &*Deployed::own(&[]);
    let (mut worker, mut pusher) = (cluster.connect(PROXY), cluster.connect(OTHER_PROXY));
    let mut pop = move || {
        worker
            .brpop::<_, (String, String)>(&["urgent", "bulk"], 0.0)
            .unwrap()
            .1
    };
    let () = pusher.lpush("bulk", vec!["plain"; 300]).unwrap();
    (0..300).for_each(|_| assert_eq!(pop(), "plain"));
    for round in 0..150 {
        let () = pusher.lpush("bulk", vec!["plain"; 5 + round % 4]).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut both = redis::pipe();
                if round % 2 == 0 {
                    both.atomic();
                }
                // At the end from which the worker takes.
                both.rpush("urgent", "first")
                    .cmd("EVAL")
                    .arg("redis.call('RPUSH', 'bulk', 'second')")
                    .arg(0);
                while pusher.llen::<_, usize>("bulk").unwrap() > 3 {}
                both.exec(&mut pusher).unwrap();
            });
            let taken = Vec::from_iter(
                (0..7 + round % 4)
                    .map(|_| pop())
                    .filter(|job| job != "plain"),
            );
            assert_eq!(taken, ["first", "second"], "round {round}");
        });
    }
}

/// Regression test: only the proposer knew a reply of more than 2 KiB.
#[test]
#[ignore = "slow: real processes"]
fn no_long_job_is_lost_while_a_member_is_killed_or_paused() {
    let _turn = Deployed::shared();
    let mut cluster = Cluster::start_dev(
        5,
        &["--nodes=3", "--proxies=2"],
        &["keyspace_evict=jobs=never"],
    );
    let (owners, _) = cluster.ask(0, &["ring", "owners", "jobs", "--json"]);
    let first = serde_json::from_str::<serde_json::Value>(&owners).unwrap()["homes"][0].to_string();
    let is_long_run = std::env::var("QUORATE_TEST_SCALE").is_ok_and(|scale| scale != "1");
    for member in (0..3).filter(|member| is_long_run || first.contains(&format!("node-{member}"))) {
        for (bytes, jobs) in [(3_000, 1_500), (300_000, 16)] {
            let () = cluster.connect(3).del("jobs").unwrap();
            let () = cluster
                .connect(3)
                .rpush("jobs", vec![vec![b'x'; bytes]; jobs])
                .unwrap();
            for is_killed in [false, false, true] {
                let longest = circulate_jobs(&cluster, member, is_killed);
                println!(
                    "{bytes} bytes, node-{member}, killed: {is_killed}, longest wait: {longest:?}"
                );
                if is_killed {
                    cluster.restart(member);
                } else {
                    signal(cluster.nodes[member].pid, "-CONT");
                }
                eventually("it is back", PATIENCE, || cluster.settled());
                assert_eq!(cluster.connect(3).llen("jobs"), Ok(jobs));
            }
        }
    }
}

/// Eight workers on the two proxies take jobs and put them back, before and after a member fails. Returns their longest wait.
fn circulate_jobs(cluster: &Cluster, member: usize, is_killed: bool) -> Duration {
    let taken = AtomicUsize::new(0);
    let work = |node: usize| {
        let mut worker = cluster.connect(node);
        let mut longest = Duration::ZERO;
        loop {
            match taken.fetch_add(1, Ordering::Relaxed) {
                40 if is_killed => cluster.kill(member),
                40 => suspend(cluster.nodes[member].pid),
                120.. => return longest,
                _ => {}
            }
            let begun = SystemClock.monotonic();
            let (_, job): (String, Vec<u8>) = worker.blpop("jobs", 0.0).unwrap();
            let popped = SystemClock.monotonic();
            let () = worker.rpush("jobs", job).unwrap();
            longest = longest.max(popped - begun).max(popped.elapsed());
        }
    };
    std::thread::scope(|scope| {
        let workers = Vec::from_iter(
            [3, 4]
                .repeat(4)
                .into_iter()
                .map(|node| scope.spawn(move || work(node))),
        );
        workers
            .into_iter()
            .map(|worker| worker.join().unwrap())
            .max()
            .unwrap()
    })
}

#[test]
#[ignore = "slow: real processes"]
fn a_take_over_keeps_waiters_in_order_and_scripts_and_prefixes() {
    let mut cluster = Cluster::start(1, &[LOAD_TIMEOUT, "keyspace_evict=jobs=never"]);
    let (mut client, mut tracking) = (cluster.connect(0), cluster.connect(0));
    call(&mut client, "SCRIPT LOAD return(42)");
    call(&mut tracking, "CLIENT TRACKING ON BCAST PREFIX page:");
    let until_waiting = |cluster: &Cluster, count| {
        eventually("they wait", PATIENCE, || {
            cluster.metric(0, "quorate_pop_waiters") == Some(count)
        })
    };
    let waiters = [1, 2, 3].map(|count| {
        let mut waiter = cluster.connect(0);
        waiter
            .send_packed_command(b"BLPOP jobs 0\r\nECHO next\r\n")
            .unwrap();
        until_waiting(&cluster, count);
        waiter
    });
    cluster.take_over(0);
    eventually("it has taken over", PATIENCE, || {
        cluster.log(0).contains("found an image")
    });
    until_waiting(&cluster, 3);
    expect(
        &mut client,
        &format!("EVALSHA {} 0", quorate::command::script_name(b"return(42)")),
        "42",
    );
    expect(&mut tracking, "CLIENT TRACKINGINFO", "page:");
    call(&mut client, "RPUSH jobs one two three");
    for (mut waiter, element) in waiters.into_iter().zip(["one", "two", "three"]) {
        for part in [element, "next"] {
            let reply = format!("{:?}", waiter.recv_response());
            assert!(reply.contains(part), "{reply}");
        }
    }
}
