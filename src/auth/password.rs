//! Checks passwords with argon2id: a few at a time, and with a cache of correct ones.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use argon2::{ARGON2ID_IDENT, Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier};
use ring::hmac;

use crate::fairness::{FairSemaphore, QueueFull};
use crate::system::blocking::spawn_blocking;
use crate::system::mutex::Mutex;

/// The limits of one check, 256 MiB and this many passes, so that a mistake in the file cannot stop the node.
const MEMORY_KIB_MAX: u32 = 256 << 10;
const PASSES_MAX: u32 = 32;
const LANES_MAX: u32 = 16;
/// Longer ones are refused before they are hashed.
const PASSWORD_BYTES_MAX: usize = 1024;
/// Cached successful checks. There is one per user, so this is reached only if the file changes all the time.
const KNOWN_MAX: usize = 20_000;
/// A wrong password counts as work of this duration, so its address goes last among those of that user for twenty times as long.
const WRONG_PASSWORD_CHARGE: Duration = Duration::from_secs(3);

/// `None` stands for all users that do not exist.
type User = Option<Arc<str>>;

pub struct PasswordChecker {
    /// Random per process, so that cache keys cannot be computed or made to collide from outside (CVE-2022-46146).
    secret: hmac::Key,
    known: Mutex<HashSet<[u8; 32]>>,
    /// A check first waits among those of its address, by user. So a flood from one address takes only that address's share.
    addresses: Mutex<HashMap<IpAddr, Weak<FairSemaphore<User>>>>,
    /// Then it waits among those of its user, by address, and then for a slot. So a flood for one user takes only that user's share.
    queues: Mutex<HashMap<User, Arc<FairSemaphore<IpAddr>>>>,
    slots: Arc<FairSemaphore<User>>,
    /// `auth.password_concurrency` and `auth.password_queue`.
    concurrency: usize,
    queue_max: usize,
}

impl PasswordChecker {
    pub fn new(concurrency: usize, queue_max: usize) -> PasswordChecker {
        let secret: [u8; 32] = rand::random();
        PasswordChecker {
            secret: hmac::Key::new(hmac::HMAC_SHA256, &secret),
            known: Mutex::default(),
            addresses: Mutex::default(),
            queues: Mutex::default(),
            slots: FairSemaphore::new(concurrency, usize::MAX),
            concurrency,
            queue_max,
        }
    }

    /// Whether the password matches the hash. `address` is `None` for unknown users, who all count as one client and never match.
    pub async fn check(&self, address: Option<IpAddr>, user: &str, hash: &str, password: String) -> Result<bool, QueueFull> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Ok(false);
        }
        let tag = self.tag(&[user, hash, &password]);
        if self.known.lock().contains(&tag) {
            return Ok(true);
        }
        let known_user: User = address.map(|_| user.into());
        let address_turn = match address {
            Some(address) => Some(self.queue_at(address).acquire(known_user.clone()).await?),
            None => None,
        };
        let turn = self.queue_of(&known_user).acquire(address.unwrap_or(Ipv4Addr::UNSPECIFIED.into())).await?;
        let slot = self.slots.acquire(known_user).await?;
        // Another request with the same password may have been checked meanwhile.
        if self.known.lock().contains(&tag) {
            return Ok(true);
        }
        let hash = hash.to_string();
        // The task holds the permits, so a client that disconnects does not free them for another check.
        let checking = spawn_blocking(move || {
            let (_slot, is_right) = (slot, fits(&password, &hash));
            let charge = if is_right { Duration::ZERO } else { WRONG_PASSWORD_CHARGE };
            turn.charge(charge);
            address_turn.into_iter().for_each(|turn| turn.charge(charge));
            is_right
        });
        // An unknown user is checked against another's hash. If a match were cached, its speed would tell that the name does not exist.
        let is_right = checking.await.unwrap_or(false) && address.is_some();
        if is_right {
            self.remember(tag);
        }
        Ok(is_right)
    }

    /// It exists while a check of that address waits or runs.
    fn queue_at(&self, address: IpAddr) -> Arc<FairSemaphore<User>> {
        let mut addresses = self.addresses.lock();
        addresses.get(&address).and_then(Weak::upgrade).unwrap_or_else(|| {
            if addresses.len() == addresses.capacity() {
                addresses.retain(|_, queue| queue.strong_count() > 0);
            }
            let queue = FairSemaphore::new(self.concurrency, self.queue_max);
            addresses.insert(address, Arc::downgrade(&queue));
            queue
        })
    }

    fn queue_of(&self, user: &User) -> Arc<FairSemaphore<IpAddr>> {
        Arc::clone(self.queues.lock().entry(user.clone()).or_insert_with(|| FairSemaphore::new(self.concurrency, self.queue_max)))
    }

    fn remember(&self, tag: [u8; 32]) {
        let mut known = self.known.lock();
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert(tag);
    }

    /// The cache key: an HMAC of the parts. Each is prefixed with its length, so that different lists give different input.
    fn tag(&self, parts: &[&str]) -> [u8; 32] {
        let mut context = hmac::Context::with_key(&self.secret);
        for part in parts {
            context.update(&(part.len() as u64).to_le_bytes());
            context.update(part.as_bytes());
        }
        let mut tag = [0; 32];
        tag.copy_from_slice(context.sign().as_ref());
        tag
    }
}

fn fits(password: &str, hash: &str) -> bool {
    PasswordHash::new(hash).is_ok_and(|hash| Argon2::default().verify_password(password.as_bytes(), &hash).is_ok())
}

/// Whether this is a hash that passwords can be checked against, at a bounded cost.
pub fn check_hash(text: &str) -> Result<(), String> {
    let unusable = || "password is no argon2id hash ($argon2id$v=19$…); make one with `tern hash-password`".to_string();
    let hash = PasswordHash::new(text).map_err(|_| unusable())?;
    if hash.algorithm != ARGON2ID_IDENT || hash.hash.is_none() || hash.salt.is_none() {
        return Err(unusable());
    }
    let params = Params::try_from(&hash).map_err(|_| unusable())?;
    if params.m_cost() > MEMORY_KIB_MAX || params.t_cost() > PASSES_MAX || params.p_cost() > LANES_MAX {
        return Err(format!("password costs too much to check: at most m={MEMORY_KIB_MAX}, t={PASSES_MAX}, p={LANES_MAX}"));
    }
    Ok(())
}

/// The hash of a password, as the file stores it: argon2id with OWASP's parameters and a fresh salt.
pub fn hash_password(password: &str) -> Result<String, String> {
    if password.is_empty() || password.len() > PASSWORD_BYTES_MAX {
        return Err(format!("a password has 1 to {PASSWORD_BYTES_MAX} bytes"));
    }
    let salt: [u8; 16] = rand::random();
    let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &salt);
    Ok(hash.map_err(|error| error.to_string())?.to_string())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn only_what_was_right_is_remembered_and_only_for_that_user_hash_and_password() {
        let (checker, address) = (PasswordChecker::new(1, 0), IpAddr::from([10, 0, 0, 1]));
        let hash = hash_password("right").expect("hashed");
        assert_eq!(checker.check(Some(address), "a", &hash, "wrong".into()).await, Ok(false));
        assert_eq!(checker.check(None, "unknown", &hash, "right".into()).await, Ok(false));
        assert_eq!(checker.known.lock().len(), 0);
        assert_eq!(checker.check(Some(address), "a", &hash, "right".into()).await, Ok(true));
        assert_eq!(checker.known.lock().len(), 1);
        // With no permit left, only the cached password is accepted.
        let mut held = Vec::new();
        for user in ["a", "b", ""] {
            held.push(checker.queue_of(&Some(user.into())).acquire(address).await.expect("free"));
        }
        assert_eq!(checker.check(Some(address), "a", &hash, "right".into()).await, Ok(true));
        for (user, password) in [("b", "right"), ("a", "wrong"), ("a", ""), ("", "aright")] {
            assert_eq!(checker.check(Some(address), user, &hash, password.into()).await, Err(QueueFull));
        }
        let hash = hash_password("changed").expect("hashed");
        assert_eq!(checker.check(Some(address), "a", &hash, "right".into()).await, Err(QueueFull));
    }

    #[test]
    fn parts_are_not_run_together() {
        let checker = PasswordChecker::new(1, 0);
        assert_ne!(checker.tag(&["ab", "c"]), checker.tag(&["a", "bc"]));
        assert_ne!(checker.tag(&["a"]), PasswordChecker::new(1, 0).tag(&["a"]), "another process has another secret");
    }

    #[tokio::test]
    async fn users_that_do_not_exist_keep_nobody_out() {
        let checker = PasswordChecker::new(1, 0);
        let hash = hash_password("right").expect("hashed");
        let _held = checker.queue_of(&None).acquire(Ipv4Addr::UNSPECIFIED.into()).await.expect("free");
        assert_eq!(checker.check(None, "nobody", &hash, "x".into()).await, Err(QueueFull));
        assert_eq!(checker.check(Some([10, 0, 0, 1].into()), "a", &hash, "right".into()).await, Ok(true));
    }

    #[tokio::test]
    async fn a_flood_from_many_addresses_delays_neither_another_user_nor_later_the_same_one() {
        let (checker, hash) = (Arc::new(PasswordChecker::new(1, 64)), hash_password("right").expect("hashed"));
        let checked = Arc::new(AtomicUsize::new(0));
        let mut flood = tokio::task::JoinSet::new();
        for host in 1..=40 {
            let (checker, hash, checked) = (Arc::clone(&checker), hash.clone(), Arc::clone(&checked));
            flood.spawn(async move {
                while checker.check(Some([10, 0, 0, host].into()), "flooded", &hash, "wrong".into()).await == Ok(false) {
                    checked.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for (user, after) in [("another", 1), ("flooded", 45)] {
            while checked.load(Ordering::Relaxed) < after {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let before = checked.load(Ordering::Relaxed);
            assert_eq!(checker.check(Some([10, 0, 1, 1].into()), user, &hash, "right".into()).await, Ok(true));
            assert!(checked.load(Ordering::Relaxed) - before < 20, "{user} has waited for a round of all addresses");
        }
    }

    #[tokio::test]
    async fn a_flood_of_many_users_from_one_address_does_not_delay_another_address() {
        let (checker, hash) = (Arc::new(PasswordChecker::new(1, 64)), hash_password("right").expect("hashed"));
        let mut flood = tokio::task::JoinSet::new();
        for user in 0..40 {
            let (checker, hash) = (Arc::clone(&checker), hash.clone());
            flood.spawn(async move { checker.check(Some([10, 0, 0, 1].into()), &user.to_string(), &hash, "wrong".into()).await });
        }
        flood.join_next().await;
        assert_eq!(checker.check(Some([10, 0, 1, 1].into()), "another", &hash, "right".into()).await, Ok(true));
        assert!(std::iter::from_fn(|| flood.try_join_next()).count() < 20, "it has waited for a round of all users");
    }

    #[test]
    fn hashes_that_cost_too_much_or_are_of_another_kind_are_refused() {
        let good = hash_password("x").expect("hashed");
        assert_eq!(check_hash(&good), Ok(()));
        assert!(check_hash(&good.replace("m=19456", "m=4000000")).is_err_and(|problem| problem.contains("costs too much")));
        for wrong in ["x", "$2y$10$abcdefghijklmnopqrstuv", &good.replace("argon2id", "argon2i"), "$argon2id$v=19$m=19456,t=2,p=1"] {
            assert!(check_hash(wrong).is_err_and(|problem| problem.contains("no argon2id hash")), "{wrong}");
        }
    }
}
