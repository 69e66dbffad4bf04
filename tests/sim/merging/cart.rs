//! The shopping cart of the Dynamo paper: a hundred clients add items to one cart, while the network splits.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::model::lock;
use quorate::node::coordinator::{Action, Outcome};
use tokio::time::sleep;

use super::{World, command, plain_plan, siblings};
use crate::cluster::now;
use crate::run::{run_seed, spawn};
use crate::world::faults::{Fault, Faults};

type Items = BTreeSet<String>;

impl World {
    /// The items of all siblings, and their context.
    async fn read_cart(&self, key: &str) -> Option<(Items, String)> {
        let action = match key == WITH_SIBLINGS {
            true => command(&["QUORATE", "SGET", key]),
            false => Action::Get,
        };
        let (context, values) = match self.request(key, action).await?.0 {
            Outcome::Value(value) => (String::new(), value.into_iter().collect()),
            outcome => siblings(&outcome),
        };
        let items = values
            .iter()
            .flat_map(|value| str::from_utf8(value).unwrap().split(' '));
        Some((items.map(str::to_owned).collect(), context))
    }

    async fn add_item(&self, key: &str, item: String) -> Option<String> {
        let (mut items, context) = self.read_cart(key).await?;
        items.insert(item.clone());
        let value = Vec::from_iter(items).join(" ");
        let action = match key == WITH_SIBLINGS {
            true => command(&["QUORATE", "SSET", key, &context, &value]),
            false => Action::set(value.into(), None),
        };
        self.request(key, action).await.map(|_| item)
    }
}

/// Returns how many additions were acknowledged, and how many of these are lost.
async fn shop(seed: u64, key: &'static str) -> (usize, usize) {
    let world = World::start(seed, 5, plain_plan(), true).await;
    let until = now() + Duration::from_secs(30);
    let added = Arc::<Mutex<Items>>::default();
    let client = |client| {
        let (world, added) = (Arc::clone(&world), Arc::clone(&added));
        spawn(async move {
            for item in 0..5 {
                sleep(Duration::from_millis(world.below(10_000))).await;
                let item = world.add_item(key, format!("{client}.{item}")).await;
                lock(&added).extend(item);
            }
        })
    };
    let clients: Vec<_> = (0..100).map(client).collect();
    let mut faults = Faults::new(seed, vec![Fault::Split]);
    faults.run(&world.cluster, until).await;
    faults.heal(&mut lock(&world.cluster));
    for client in clients {
        client.await.unwrap();
    }
    world.settle().await.unwrap();
    let (items, _) = world.read_cart(key).await.expect("all nodes are up");
    let added = lock(&added);
    (added.len(), added.difference(&items).count())
}

#[test]
#[ignore = "slow without optimisation"]
fn a_cart_with_siblings_loses_no_item_and_one_without_does() {
    for seed in 0..5 {
        let (added, lost) = run_seed(seed, shop(seed, WITH_SIBLINGS));
        let (added_newest, lost_newest) = run_seed(seed, shop(seed, "cart"));
        println!(
            "seed {seed}: siblings lost {lost} of {added} items, newest {lost_newest} of {added_newest}"
        );
        assert!(added > 250 && lost == 0 && lost_newest > 0);
    }
}

const WITH_SIBLINGS: &str = "siblings:cart";
