//! Tracks which metadata was recently sent to the shards, so that it is not sent with every request.
//!
//! Two generations bound the memory: entries go into the newer one, and when that is full or old it replaces the older one. So all metadata
//! is resent occasionally, and a shard that had no room for it gets another chance.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use storage::Metadata;

use crate::system::mutex::Mutex;

/// Entries of one generation.
const GENERATION_MAX: usize = 64 * 1024;
/// A generation is rotated after this time.
const GENERATION_AGE: Duration = Duration::from_secs(3600);

/// Hashes of recently sent metadata, in two generations.
pub struct SentMetadata {
    hasher: RandomState,
    generations: Mutex<Generations>,
}

struct Generations {
    newer: HashSet<u64>,
    older: HashSet<u64>,
    since: Instant,
}

impl SentMetadata {
    pub fn new() -> SentMetadata {
        let generations = Generations { newer: HashSet::new(), older: HashSet::new(), since: Instant::now() };
        SentMetadata { hasher: RandomState::new(), generations: Mutex::new(generations) }
    }

    /// Whether this metadata was sent recently.
    pub fn knows(&self, metadata: &Metadata) -> bool {
        let hash = self.hasher.hash_one(metadata);
        let generations = self.generations.lock();
        generations.newer.contains(&hash) || generations.older.contains(&hash)
    }

    /// Records metadata that the shards have acknowledged.
    pub fn remember(&self, sent: &[Metadata]) {
        if sent.is_empty() {
            return;
        }
        let mut generations = self.generations.lock();
        for metadata in sent {
            let hash = self.hasher.hash_one(metadata);
            if generations.older.contains(&hash) || !generations.newer.insert(hash) {
                continue;
            }
            if generations.newer.len() >= GENERATION_MAX {
                generations.rotate();
            }
        }
        if generations.since.elapsed() >= GENERATION_AGE {
            generations.rotate();
        }
    }
}

impl Generations {
    fn rotate(&mut self) {
        self.older = std::mem::take(&mut self.newer);
        self.since = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_told_is_known_for_a_while() {
        let sent = SentMetadata::new();
        let entry = |number: usize| Metadata { metric: format!("m{number}"), ..Metadata::default() };
        assert!(!sent.knows(&entry(0)));
        sent.remember(&[entry(0)]);
        assert!(sent.knows(&entry(0)) && !sent.knows(&entry(1)));
        sent.remember(&(1..GENERATION_MAX).map(entry).collect::<Vec<_>>());
        assert!(sent.knows(&entry(0)), "in the older generation");
        sent.remember(&(0..GENERATION_MAX).map(|number| entry(number + GENERATION_MAX)).collect::<Vec<_>>());
        assert!(!sent.knows(&entry(0)) && sent.knows(&entry(GENERATION_MAX)));
    }
}
