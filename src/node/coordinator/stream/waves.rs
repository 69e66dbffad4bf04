//! Runs the requests of a [`Schedule`], one wave after the other.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Begun, Stream};
use crate::coordinator::batch::item::Deferred;
use crate::coordinator::combined::{Attempted, fuse, is_plain_write};
use crate::coordinator::copies::Copies;
use crate::coordinator::order::{Reread, Schedule};
use crate::coordinator::request::{Action, Outcome, Request};

/// Requests with their places in the schedule.
type Placed = (Vec<usize>, Vec<Request>);

#[derive(Clone, Default)]
struct Wave {
    single: Placed,
    fused: BTreeMap<Bytes, Placed>,
}

impl Stream<'_> {
    /// Runs requests in their waves, and notes their keyspace events in the order of the requests.
    pub(super) async fn run_notifying(
        &mut self,
        mut requests: Vec<Request>,
        schedule: Schedule,
    ) -> Vec<Attempted<Begun>> {
        let coordinator = self.coordinator;
        let sent = Vec::from_iter(
            requests
                .iter_mut()
                .map(|request| coordinator.ask_for_events(request)),
        );
        let mut results = self.run_waves(requests, schedule).await;
        for ((key, action), result) in sent.into_iter().zip(&mut results) {
            if let Ok(Begun::Done(outcome)) = result {
                coordinator.note_events(&key, action, outcome);
            }
        }
        results
    }

    /// Returns the results in the order of the requests. Once some have to run singly, no further wave begins.
    pub(super) async fn run_waves(
        &mut self,
        mut requests: Vec<Request>,
        schedule: Schedule,
    ) -> Vec<Attempted<Begun>> {
        let kept = Vec::from_iter(schedule.rereads.iter().map(|reread| {
            (
                requests[reread.place].clone(),
                query_count(&requests[reread.follows]),
            )
        }));
        let is_shared = share_reads(&mut requests, &schedule.rereads);
        let mut waves = vec![Wave::default(); schedule.wave_count()];
        for (place, request) in requests
            .into_iter()
            .enumerate()
            .filter(|(place, _)| !is_shared[*place])
        {
            let wave = &mut waves[schedule.waves.get(place).copied().unwrap_or(0)];
            let placed = if schedule.fused.get(place) == Some(&true) {
                wave.fused.entry(request.key.clone()).or_default()
            } else {
                &mut wave.single
            };
            placed.extend([(place, request)]);
        }
        let mut all = Vec::from_iter((0..schedule.count).map(|_| None));
        let mut has_stopped = false;
        for wave in waves {
            let results = if has_stopped {
                wave.left_out()
            } else {
                self.run_wave(wave).await
            };
            for (place, result) in results {
                has_stopped |= result.is_err();
                all[place] = Some(result);
            }
        }
        for (reread, (request, queries_before)) in schedule.rereads.iter().zip(kept) {
            let own = all[reread.place].take();
            all[reread.place] = all[reread.follows]
                .as_mut()
                .map(|before| after_read(before, queries_before, request, own));
        }
        all.into_iter().flatten().collect()
    }

    async fn run_wave(&mut self, wave: Wave) -> Vec<(usize, Attempted<Begun>)> {
        let (coordinator, (places, mut requests)) = (self.coordinator, wave.single);
        let plain = Vec::from_iter(
            wave.fused
                .values()
                .flat_map(|(_, of_key)| of_key.iter().find(|request| is_plain_write(request)))
                .cloned(),
        );
        Box::pin(Copies(&coordinator.0).collect_hints(&coordinator.view(), &plain)).await;
        requests.extend(wave.fused.values().map(|(_, of_key)| fuse(of_key)));
        let mut begun = self.run(requests, self.room, None).await.into_iter();
        let mut results = Vec::from_iter(places.into_iter().zip(begun.by_ref().map(Ok)));
        let mut written = Vec::new();
        for ((places, of_key), begun) in wave.fused.into_values().zip(begun) {
            // Only reads are deferred.
            if let Begun::Done(outcome) = begun {
                written.extend(
                    of_key
                        .iter()
                        .find(|request| {
                            is_plain_write(request) && matches!(outcome, Outcome::Updated(_))
                        })
                        .cloned(),
                );
                let separate = coordinator.separate(of_key, outcome).into_iter();
                results.extend(
                    places
                        .into_iter()
                        .zip(separate.map(|result| result.map(Begun::Done))),
                );
            }
        }
        if !written.is_empty() {
            Box::pin(Copies(&coordinator.0).leave_hints(&written)).await;
        }
        results
    }
}

impl Wave {
    fn left_out(self) -> Vec<(usize, Attempted<Begun>)> {
        let all = self.fused.into_values().chain([self.single]);
        all.flat_map(|(places, requests)| {
            places
                .into_iter()
                .zip(requests.into_iter().map(Box::new).map(Err))
        })
        .collect()
    }
}

/// Moves the queries of reads that are not sent behind those of the one that is. Returns which are not sent.
fn share_reads(requests: &mut [Request], rereads: &[Reread]) -> Vec<bool> {
    let mut senders = Vec::from_iter(0..requests.len());
    for reread in rereads.iter().filter(|reread| reread.is_shared) {
        senders[reread.place] = senders[reread.follows];
        if let Ok([sender, other]) =
            requests.get_disjoint_mut([senders[reread.place], reread.place])
            && let (Action::Query(all), Action::Query(more)) =
                (&mut sender.action, &mut other.action)
        {
            all.append(more);
        }
    }
    senders
        .into_iter()
        .enumerate()
        .map(|(place, sender)| sender != place)
        .collect()
}

/// The result of a read that follows another one with so many queries of its own. `own` is `None` if it was not sent.
fn after_read(
    before: &mut Attempted<Begun>,
    queries: usize,
    request: Request,
    own: Option<Attempted<Begun>>,
) -> Attempted<Begun> {
    Ok(match (before, own) {
        (Ok(Begun::Done(Outcome::Answered(replies))), None) => Begun::Done(Outcome::Answered(
            replies.split_off(queries.min(replies.len())),
        )),
        (Ok(Begun::Done(outcome)), None) => Begun::Done(outcome.clone()),
        (Ok(Begun::Done(_)), Some(own)) => own?,
        // The read before it is repeated, and may then find a newer value.
        (Ok(Begun::Deferred(before)), own) => {
            drop_shared_queries(&mut before.0, queries);
            Begun::Deferred(Box::new((
                request,
                own.map_or(before.1, |_| Deferred::NoRoom),
            )))
        }
        (Err(before), _) => {
            drop_shared_queries(before, queries);
            return Err(Box::new(request));
        }
    })
}

const fn query_count(request: &Request) -> usize {
    if let Action::Query(reads) = &request.action {
        reads.len()
    } else {
        0
    }
}

fn drop_shared_queries(request: &mut Request, own: usize) {
    if let Action::Query(reads) = &mut request.action {
        reads.truncate(own);
    }
}
