//! Password checks. Hashes are slow to check by design, so a correct password is hashed only once. Replies to wrong
//! ones are delayed.
//!
//! Clients that guess must not delay clients that know the password. For each address, one password is checked at a
//! time, and after a wrong one, the next ones are refused unchecked for a while. Addresses with recent failures have
//! their own queue, so that the first login from another address does not wait for wrong passwords.
//!
//! All applications beside a node have one address. There, only passwords that were wrong are refused unchecked: an
//! application with an old password must not lock out the others.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hashlink::LruCache;
use ring::hmac;
use ring::rand::SystemRandom;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::password::{CHECKS_KIB_MAX, PASSWORD_BYTES_MAX, Password};
use crate::listen::places::Source;
use quorate_core::model::{Backoff, lock};
use quorate_env::{ByteSemaphore, Env};

/// Recent logins, and the last correct password.
pub(crate) struct Logins {
    /// A key of this process: only a keyed hash of the correct password is kept.
    key: hmac::Key,
    right: Mutex<Option<(Password, hmac::Tag)>>,
    /// One check at a time in each lane, so that guessing cannot occupy all CPUs.
    checking: Lanes,
    sources: Mutex<LruCache<Source, Tries>>,
}

/// The queues of passwords that wait for their check.
struct Lanes {
    /// The queue for addresses with recent failures.
    failing: Arc<Semaphore>,
    /// The queue for addresses without recent failures.
    others: Arc<Semaphore>,
    /// The memory limit for the checks of both queues together.
    memory: ByteSemaphore,
}

/// The logins of one source.
#[derive(Debug, Clone, Default)]
struct Tries {
    /// Held by the client whose password is being checked.
    turn: Arc<tokio::sync::Mutex<()>>,
    failed: Option<Failed>,
    /// The last wrong passwords, as keyed hashes.
    wrong: VecDeque<hmac::Tag>,
}

/// Recent failures of one source.
#[derive(Debug, Clone, Copy)]
struct Failed {
    times: u32,
    last: Instant,
    /// The time until which the source's passwords are refused without a check.
    refused_until: Instant,
}

/// A password that a client has sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attempt<'a> {
    pub(crate) expected: &'a Password,
    pub(crate) given: &'a [u8],
    pub(crate) from: Option<IpAddr>,
}

/// The result of a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Login {
    Right,
    Wrong,
    /// The password was not checked: another one from the same address was wrong a moment ago.
    Refused,
}

impl Logins {
    /// Creates the state, with a new random key. `None`: the operating system provides no random bytes.
    pub(crate) fn new() -> Option<Self> {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).ok()?;
        let lane = || Arc::new(Semaphore::new(1));
        Some(Self {
            key,
            right: Mutex::default(),
            checking: Lanes {
                failing: lane(),
                others: lane(),
                memory: ByteSemaphore::fixed(CHECKS_KIB_MAX as usize * 1024),
            },
            sources: Mutex::new(LruCache::new(SOURCES_MAX)),
        })
    }

    /// Checks a password. The result for a wrong one is delayed, longer with each failure of the same source. Until
    /// then, other passwords from that source are refused at once.
    pub(crate) async fn check(&self, attempt: Attempt<'_>, env: &Env) -> Login {
        // Most connections use the same correct password: the slow check runs only once.
        if self.was_right(attempt) {
            return Login::Right;
        }
        let source = Source::of(attempt.from);
        if self.is_refused(attempt, env) {
            return Login::Refused;
        }
        // Simultaneous logins of one source wait for the first of them, and can then use its result.
        let turn = self.turn(source).lock_owned().await;
        if self.was_right(attempt) {
            return Login::Right;
        }
        if self.is_refused(attempt, env) {
            return Login::Refused;
        }
        if self.check_slowly(attempt, source, env).await {
            let tag = hmac::sign(&self.key, attempt.given);
            *lock(&self.right) = Some((attempt.expected.clone(), tag));
            return Login::Right;
        }
        let wait = self.note_failure(attempt, env.clock.monotonic());
        drop(turn);
        tokio::time::sleep(wait).await;
        Login::Wrong
    }

    async fn check_slowly(&self, attempt: Attempt<'_>, source: Source, env: &Env) -> bool {
        let Attempt {
            expected, given, ..
        } = attempt;
        if given.len() > PASSWORD_BYTES_MAX {
            return false;
        }
        let lane = match self.has_failed(source, env.clock.monotonic()) {
            true => &self.checking.failing,
            false => &self.checking.others,
        };
        // The semaphore is never closed.
        let Ok(place) = Arc::clone(lane).acquire_owned().await else {
            return false;
        };
        let bytes = (expected.check_kib() as usize).saturating_mul(1024);
        let memory = self.checking.memory.acquire(bytes).await;
        let expected = expected.clone();
        let given = given.to_vec();
        let checked = env.tasks.offload(move || {
            let is_right = expected.verify(&given);
            // Released here, because the check continues even if the client has disconnected.
            drop((place, memory));
            is_right
        });
        checked.await.unwrap_or(false)
    }

    fn was_right(&self, attempt: Attempt<'_>) -> bool {
        let right = lock(&self.right);
        right.as_ref().is_some_and(|(password, tag)| {
            password == attempt.expected
                && hmac::verify(&self.key, attempt.given, tag.as_ref()).is_ok()
        })
    }

    fn turn(&self, source: Source) -> Arc<tokio::sync::Mutex<()>> {
        let mut sources = lock(&self.sources);
        if let Some(tries) = sources.get(&source) {
            return Arc::clone(&tries.turn);
        }
        let tries = Tries::default();
        let turn = Arc::clone(&tries.turn);
        sources.insert(source, tries);
        turn
    }

    fn is_refused(&self, attempt: Attempt<'_>, env: &Env) -> bool {
        let source = Source::of(attempt.from);
        let mut sources = lock(&self.sources);
        let Some(tries) = sources.get(&source) else {
            return false;
        };
        let now = env.clock.monotonic();
        let tag = self.tag(attempt);
        let is_wrong = |tries: &Tries| {
            tries
                .wrong
                .iter()
                .any(|tried| tried.as_ref() == tag.as_ref())
        };
        let is_waiting = tries
            .failed
            .is_some_and(|failed| now < failed.refused_until);
        is_waiting && (!source.is_local() || is_wrong(tries))
    }

    /// A keyed hash of a password, and of the one that it is compared with.
    fn tag(
        &self,
        Attempt {
            expected, given, ..
        }: Attempt<'_>,
    ) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.key);
        let expected = expected.stored();
        context.update(&(expected.len() as u64).to_le_bytes());
        context.update(expected.as_bytes());
        context.update(given);
        context.sign()
    }

    fn has_failed(&self, source: Source, now: Instant) -> bool {
        let mut sources = lock(&self.sources);
        let failed = sources.get(&source).and_then(|tries| tries.failed);
        failed.is_some_and(|failed| failed.is_remembered(now))
    }

    /// Records a wrong password. Returns how long its reply must wait.
    fn note_failure(&self, attempt: Attempt<'_>, now: Instant) -> Duration {
        let source = Source::of(attempt.from);
        let mut sources = lock(&self.sources);
        let mut tries = sources.get(&source).cloned().unwrap_or_default();
        let before = tries.failed.filter(|failed| failed.is_remembered(now));
        let times = match source {
            // Clients of the Unix socket share one source: none of them may lock out the others.
            Source::Local => 0,
            Source::Address(_) => before.map_or_default(|failed| failed.times),
        };
        let wait = Backoff::new(DELAY_MIN, DELAY_MAX).after(times);
        tries.failed = Some(Failed {
            times: times.saturating_add(1),
            last: now,
            refused_until: now + wait,
        });
        tries.wrong.truncate(WRONG_MAX - 1);
        tries.wrong.push_front(self.tag(attempt));
        sources.insert(source, tries);
        wait
    }
}

impl Failed {
    fn is_remembered(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last) < FORGIVEN_AFTER
    }
}

const SOURCES_MAX: usize = 4_096;
const WRONG_MAX: usize = 8;
const DELAY_MIN: Duration = Duration::from_millis(250);
const DELAY_MAX: Duration = Duration::from_secs(8);
const FORGIVEN_AFTER: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use quorate_env::{MemoryDisk, SeededRng, SystemClock, Tasks};

    fn env() -> Env {
        Env {
            clock: Arc::new(SystemClock),
            rng: SeededRng::from_seed(1),
            tasks: Tasks::new(),
            disk: Arc::new(MemoryDisk::default()),
        }
    }

    fn attempt<'a>(expected: &'a Password, given: &'a [u8], from: IpAddr) -> Attempt<'a> {
        Attempt {
            expected,
            given,
            from: Some(from),
        }
    }

    /// Two hashes used to be checked at the same time, whatever memory they needed.
    #[tokio::test(start_paused = true)]
    async fn costly_hashes_are_checked_one_after_the_other() {
        let hash = Password::hash("swordfish").unwrap();
        let usual = Password::parse(&hash).unwrap();
        assert_eq!(usual.checks_bytes_max(), 2 * 19_456 * 1024);
        let costly = Password::parse(&hash.replace("m=19456", "m=100000")).unwrap();
        assert_eq!(costly.checks_bytes_max(), 100_000 * 1024);
        assert_eq!(Password::parse("x").unwrap().checks_bytes_max(), 0);
        let logins = Logins::new().unwrap();
        let env = env();
        let other = logins.checking.memory.acquire(1).await;
        let check = logins.check(attempt(&costly, b"x", [10, 0, 0, 1].into()), &env);
        let mut check = std::pin::pin!(check);
        let waiting = tokio::time::timeout(Duration::from_secs(9), &mut check).await;
        assert!(waiting.is_err(), "another one is being checked");
        drop(other);
        assert_eq!(check.await, Login::Wrong);
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_passwords_wait_longer_each_time_and_correct_ones_do_not() {
        let logins = Logins::new().unwrap();
        let env = env();
        let password = Password::parse("swordfish").unwrap();
        let address: IpAddr = [10, 0, 0, 1].into();
        let mut waits = Vec::new();
        for _ in 0..8 {
            let begun = env.clock.monotonic();
            let wrong = attempt(&password, b"x", address);
            assert_eq!(logins.check(wrong, &env).await, Login::Wrong);
            waits.push(begun.elapsed());
        }
        assert!(
            waits[0] >= DELAY_MIN && waits[0] < 2 * DELAY_MIN,
            "{waits:?}"
        );
        assert!(
            waits[1] >= 2 * DELAY_MIN && waits[7] >= DELAY_MAX,
            "{waits:?}"
        );
        assert!(waits[7] < DELAY_MAX + DELAY_MIN, "{waits:?}");
        let begun = env.clock.monotonic();
        let right = attempt(&password, b"swordfish", address);
        assert_eq!(logins.check(right, &env).await, Login::Right);
        assert!(logins.was_right(right));
        assert!(begun.elapsed() < DELAY_MIN);
        // After a change of the password, the old one is wrong at once.
        let changed = Password::parse("other").unwrap();
        assert!(!logins.was_right(attempt(&changed, b"swordfish", address)));
    }

    /// The first correct password arrives while another address sends many wrong ones (finding 25).
    #[tokio::test(start_paused = true)]
    async fn wrong_passwords_do_not_delay_correct_ones() {
        let logins = Arc::new(Logins::new().unwrap());
        let env = env();
        let hash = Password::hash("swordfish").unwrap();
        let password = Password::parse(&hash).unwrap();
        let guesser: IpAddr = [10, 0, 0, 1].into();
        let client: IpAddr = [10, 0, 0, 2].into();
        let (sent, mut came) = tokio::sync::mpsc::unbounded_channel();
        let spawn = |from: IpAddr, given: &'static [u8]| {
            let logins = Arc::clone(&logins);
            let env = env.clone();
            let password = password.clone();
            let sent = sent.clone();
            let tasks = env.tasks.clone();
            tasks.spawn(async move {
                let checked = logins.check(attempt(&password, given, from), &env).await;
                let _open = sent.send((from, checked, env.clock.monotonic()));
            });
        };
        let begun = env.clock.monotonic();
        for _ in 0..150 {
            spawn(guesser, b"sailfish");
        }
        for _ in 0..20 {
            spawn(client, b"swordfish");
        }
        let mut right = 0;
        let mut wrong = 0;
        let mut refused = 0;
        for _ in 0..170 {
            let (from, checked, at) = came.recv().await.unwrap();
            match checked {
                Login::Right => right += 1,
                Login::Wrong => wrong += 1,
                // At once, because the first of them was wrong.
                Login::Refused => refused += 1,
            }
            assert_eq!(checked == Login::Right, from == client);
            let in_time = checked == Login::Wrong || at - begun < DELAY_MIN;
            assert!(in_time, "{checked:?} after {:?}", at - begun);
        }
        assert_eq!((right, wrong, refused), (20, 1, 149));
        // Its next guesses are checked in their own lane, so that the lane of the others stays free.
        let now = env.clock.monotonic();
        assert!(logins.has_failed(Source::of(Some(guesser)), now));
        assert!(!logins.has_failed(Source::of(Some(client)), now));
    }

    /// After a restart, an application that kept sending an old password used to lock out all others beside the node.
    #[tokio::test(start_paused = true)]
    async fn an_old_password_does_not_lock_out_others_on_this_machine() {
        let env = env();
        let password = Password::parse("swordfish").unwrap();
        let local: IpAddr = [127, 0, 0, 1].into();
        let local_v6: IpAddr = "::1".parse().unwrap();
        let remote: IpAddr = [10, 0, 0, 1].into();
        for (from, expected) in [
            (Some(local), Login::Right),
            (Some(local_v6), Login::Right),
            (None, Login::Right),
            (Some(remote), Login::Refused),
        ] {
            let logins = Logins::new().unwrap();
            let of = |given: &'static [u8]| Attempt {
                expected: &password,
                given,
                from,
            };
            let others = async {
                // The reply to the first one still waits.
                tokio::time::sleep(DELAY_MIN / 2).await;
                let again = logins.check(of(b"sailfish"), &env).await;
                (again, logins.check(of(b"swordfish"), &env).await)
            };
            let (old, others) = tokio::join!(logins.check(of(b"sailfish"), &env), others);
            assert_eq!((old, others), (Login::Wrong, (Login::Refused, expected)));
        }
    }
}
