use super::*;

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);

fn demand(bytes: usize) -> Demand {
    Demand {
        requests: 1,
        bytes,
        is_large: bytes >= 128 * 1024,
        is_update: false,
    }
}

fn size_of_call(demand: Demand) -> CallSize {
    match demand.bytes {
        _ if demand.is_large => CallSize::Large,
        4_096.. => CallSize::Medium,
        _ => CallSize::Small,
    }
}

fn gate(seed: u64) -> Gate<Duration, ()> {
    Gate::new(
        SECOND,
        seed.wrapping_mul(0x2545_f491_4f6c_dd1d),
        Duration::ZERO,
    )
}

/// Nodes whose clients each send one request after the other, to three homes that work in order of arrival.
struct Load {
    nodes: u64,
    clients: usize,
    bytes: usize,
    bytes_per_s: u32,
    round_trip: Duration,
}

impl Load {
    /// The share of the capacity that is used in the second half of the time, and the longest call in it.
    fn run(&self, time: Duration) -> (f64, Duration) {
        let demand = demand(self.bytes);
        let work = SECOND * u32::try_from(self.bytes).unwrap() / self.bytes_per_s;
        let transfer = SECOND
            * u32::try_from(self.bytes * usize::from(demand.is_large) / 4_096).unwrap()
            / 1_024;
        let size = size_of_call(demand);

        let answer = |gate: &mut Gate<Duration, ()>, sent, now| {
            for peer in [1, 2, 3].map(NodeTag) {
                gate.on_answer(
                    TimedCall {
                        peer,
                        sent,
                        size,
                        transfer,
                    },
                    now,
                );
            }
        };
        let mut gates = Vec::from_iter((0..self.nodes).map(gate));
        for gate in &mut gates {
            answer(gate, Duration::ZERO, self.round_trip);
            (0..self.clients).for_each(|_| gate.wait(demand, (), self.round_trip).unwrap());
        }
        let mut calls = VecDeque::<(Duration, Duration, usize, GateTicket)>::new();
        let mut now = self.round_trip;
        let mut free_at = Duration::ZERO;
        let mut worked = Duration::ZERO;
        let mut longest = Duration::ZERO;
        while now < time {
            now += MS;
            let mut due = Vec::new();
            if now.subsec_millis().is_multiple_of(10) {
                gates.iter_mut().for_each(|gate| gate.on_tick(now));
                due.extend(0..gates.len());
            }
            if size == CallSize::Medium && self.nodes < 10 {
                // Small requests overtake the queue.
                let sent = now - self.round_trip;
                for (gate, peer) in gates.iter_mut().zip([1, 2, 3].map(NodeTag)) {
                    gate.on_answer(
                        TimedCall {
                            peer,
                            sent,
                            size: CallSize::Small,
                            transfer,
                        },
                        now,
                    );
                }
            }
            while let Some((_, sent, node, ticket)) = calls.pop_front_if(|call| call.0 <= now) {
                answer(&mut gates[node], sent, now);
                gates[node].leave(ticket, now);
                due.push(node);
                gates[node].wait(demand, (), now).unwrap();
                if now > time / 2 {
                    worked += work;
                    longest = longest.max(now - sent);
                }
            }
            for node in due {
                let gate = &mut gates[node];
                while let Some(woken) = gate.next_woken(now, |()| false) {
                    gate.on_sent(NodeTag(1), size, now);
                    free_at = free_at.max(now) + work;
                    calls.push_back((free_at + self.round_trip, now, node, woken.ticket.unwrap()));
                }
            }
        }
        (worked.div_duration_f64(time / 2), longest)
    }
}

#[test]
fn the_homes_stay_busy_and_their_queues_short() {
    for (nodes, clients, bytes, megabytes, round_trip_ms) in [
        (1, 3_000, 100, 10, 1),
        (3, 1_000, 16_000, 30, 1),
        (3, 200, 100_000, 6, 1),
        (3, 30, 1_000_000, 40, 1),
        (1, 3_000, 16_000, 30, 80),
    ] {
        let load = Load {
            nodes,
            clients,
            bytes,
            bytes_per_s: megabytes * 1_000_000,
            round_trip: MS * round_trip_ms,
        };
        let (used, longest) = load.run(10 * SECOND);
        let longest_max = if bytes < 1_000_000 { 200 } else { 500 };
        assert!(
            used > 0.9 && longest < MS * longest_max,
            "{bytes} bytes: {used}, {longest:?}"
        );
    }
}

#[test]
fn hundreds_of_nodes_share_the_homes() {
    for bytes in [16_000, 100_000, 500_000] {
        let load = Load {
            nodes: 300,
            clients: 2,
            bytes,
            bytes_per_s: 30_000_000,
            round_trip: MS,
        };
        let (used, longest) = load.run(40 * SECOND);
        assert!(
            used > 0.7 && longest < MS * 900,
            "{bytes} bytes: {used}, {longest:?}"
        );
    }
}

#[test]
fn small_requests_and_updates_do_not_wait_for_others() {
    let mut gate = gate(0);
    let now = Duration::ZERO;
    for bytes in [16 << 20, 50_000] {
        assert!(gate.try_enter(demand(bytes), now).is_some());
        assert!(gate.try_enter(demand(bytes), now).is_none());
        let update = Demand {
            is_update: true,
            ..demand(bytes)
        };
        assert!(gate.try_enter(update, now).is_some());
    }
    assert!(gate.try_enter(demand(100), now).is_some());
}

#[test]
fn requests_that_call_no_home_keep_nobody_out() {
    let mut gate = gate(0);
    let mut now = Duration::ZERO;
    (0..2_000).for_each(|_| gate.wait(demand(0), (), now).unwrap());
    while gate.load(now).waiting > 0 {
        now += MS;
        gate.on_tick(now);
        while gate.next_woken(now, |()| false).is_some() {}
    }
    assert!(now < SECOND / 10, "{now:?}");
}

#[test]
fn waiting_is_bounded_in_bytes_and_in_time() {
    let mut gate = gate(0);
    let now = Duration::ZERO;
    let large = demand((64 << 20) - REQUEST_BYTES);
    gate.try_enter(large, now).unwrap();
    gate.on_sent(NodeTag(1), CallSize::Large, now);
    let waiting = (0..).take_while(|_| gate.wait(large, (), now).is_ok());
    assert_eq!(waiting.count(), 16);
    assert!(gate.next_woken(29 * SECOND, |()| false).is_none());
    let refused = gate.next_woken(30 * SECOND, |()| false).unwrap();
    assert_eq!((refused.ticket, refused.waited), (None, 30 * SECOND));
    // Their callers have given up.
    assert!(gate.next_woken(30 * SECOND, |()| true).is_none());
    assert_eq!((gate.load(now).waiting, gate.waiting_bytes), (0, 0));
}
