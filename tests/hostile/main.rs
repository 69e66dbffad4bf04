//! Hostile clients attack a cluster of real processes. Canaries (well-behaved clients) must not be affected.
//!
//! See tests/README.md for the variables and for what to do when it fails.

#[cfg(test)]
mod attack;
#[cfg(test)]
mod bombs;
#[cfg(test)]
mod canary;
#[cfg(test)]
mod classes;
#[cfg(test)]
mod closes;
#[cfg(test)]
mod pulse;
#[cfg(test)]
mod watch;
#[cfg(test)]
mod words;

#[cfg(test)]
mod tests {
    use super::{attack, watch};

    #[test]
    #[ignore = "slow, and needs an optimised build"]
    fn hostile_clients_stop_no_node_and_no_canary_notices_them() {
        // The attackers run in a second process of this program.
        match std::env::var(attack::VARIABLE) {
            Ok(orders) => attack::run(&orders),
            Err(_unset) => watch::run(),
        }
    }
}
