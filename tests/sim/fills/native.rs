//! `get_or_compute` in several processes.

use std::cell::Cell;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate::{Error, Value};
use tokio::time::{sleep, timeout};

use super::rules::on_three_nodes;
use crate::cluster::now;
use crate::native::connect;

#[test]
fn processes_share_a_computation_unless_it_is_cancelled_or_its_process_dies() {
    on_three_nodes(async |cluster| {
        let clients =
            join_all((1..=3).map(async |number| connect(cluster, number, 0).await.0)).await;
        for (key, seconds_max) in [("cancelled", 2), ("killed", 12)] {
            let mut stuck = Box::pin(clients[2].get_or_compute(
                key,
                TTL,
                std::future::pending::<Result<&str, Error>>,
            ));
            assert!(timeout(SECOND, &mut stuck).await.is_err());
            let _kept = (key == "killed").then_some(stuck);
            let (computations, begun) = (Cell::new(0), now());
            let compute = async || {
                computations.update(|count| count + 1);
                sleep(SECOND).await;
                Ok::<_, Error>("page")
            };
            let pages = join_all(
                (0..40).map(|caller| clients[caller % 2].get_or_compute(key, TTL, compute)),
            )
            .await;
            assert_eq!(pages, vec![Ok("page".into()); 40]);
            assert!(
                computations.get() == 1 && begun.elapsed() < seconds_max * SECOND,
                "{key}"
            );
            assert_eq!(clients[2].get(key).await, Ok(Some("page".into())));
        }
    });
}

#[test]
fn a_caller_after_an_invalidation_does_not_get_the_value_from_before() {
    on_three_nodes(async |cluster| {
        let (client, _) = connect(cluster, 1, 1 << 20).await;
        let slow = client.get_or_compute("k", TTL, async || {
            sleep(2 * SECOND).await;
            Ok::<_, Error>("old")
        });
        let later = async {
            sleep(SECOND).await;
            assert_eq!(client.invalidate("k").await, Ok(false));
            client
                .get_or_compute("k", TTL, async || Ok::<_, Error>("new"))
                .await
        };
        assert_eq!(
            tokio::join!(slow, later),
            (Ok("old".into()), Ok("new".into()))
        );
        assert_eq!(
            client
                .command(&["QUORATE", "INVALIDATE", "KEYS", "k"])
                .await,
            Ok(Value::Integer(1))
        );
        assert_eq!(client.get("k").await, Ok(None));
    });
}

#[test]
fn a_mergeable_key_is_filled_without_a_lease() {
    on_three_nodes(async |cluster| {
        let (client, _) = connect(cluster, 1, 0).await;
        // The future can be spawned even if the error cannot be sent between threads.
        let compute = async || Ok::<_, Box<dyn std::error::Error>>("milk");
        client
            .get_or_compute("siblings:1", TTL, compute)
            .boxed()
            .await
            .unwrap();
        assert_eq!(client.get("siblings:1").await, Ok(Some("milk".into())));
    });
}

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(60);
