//! Raw label bytes → (shard, series id), so that a series seen before needs neither sorting nor canonical hashing.
//!
//! The key is a 128-bit hash of the labels' bytes as the sender wrote them ([`KeyHasher`]): a sender that orders labels in two ways merely
//! has two entries. 80 of its bits are kept, so that two of ten million series collide with a probability of 10^-10 in the life of a
//! process.
//!
//! The table takes no locks. A slot is two words: the location with 16 bits of the key, and 64 more bits XORed with a mix of the first
//! word. A reader that sees a slot half-written finds a key that does not match, which is a miss. Slots sit four to a cache line, and a key
//! may be in one of two lines, so a lookup costs one memory access or two, and in a loop over a request's series those accesses overlap.
//! The table grows with the number of active series ([`SeriesCache::grow_to_fit`]); when it is full, a new entry evicts another.
//!
//! Scraped series are not in the table. Each has a *reference* in its scrape cache: its location, and the generation of this cache.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use formats::columns::SampleColumns;
use storage::labels::{self, HashKey};
use xxhash_rust::xxh3::xxh3_128_with_secret;

use crate::system::memory_limiter;
use crate::system::mutex::Mutex;

/// Slots of a fresh table.
const SLOTS_AT_FIRST: usize = 1 << 14;
const SLOTS_A_LINE: usize = 4;
/// Copying a table of this many slots takes tens of milliseconds.
const LARGE_SLOTS: usize = 1 << 20;
/// A table needs to grow when more than this share is used.
const LOAD_FACTOR_MAX: (usize, usize) = (5, 8);

/// Where a series' samples go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeriesLocation {
    /// Below 2^16.
    pub shard: u32,
    pub series: u32,
}

/// Computes keys with secrets of this process. Whoever can construct a collision can take over another's series.
///
/// XXH3 is quick, but not made to resist that; a mere seed can be learned from chosen series. So the series of tenants get SipHash. Other
/// senders may write any series anyway.
pub struct KeyHasher {
    secret: [u8; 192],
    tenant_key: HashKey,
}

impl KeyHasher {
    pub fn random() -> KeyHasher {
        KeyHasher { secret: std::array::from_fn(|_| rand::random()), tenant_key: HashKey(rand::random()) }
    }

    #[inline]
    pub fn key(&self, columns: &SampleColumns, body: &[u8], series: usize) -> u128 {
        let bytes = columns.key(body, series);
        let hash = if columns.may_be_tenant { labels::hash(&self.tenant_key, bytes) } else { xxh3_128_with_secret(bytes, &self.secret) };
        // Into both halves, because only some bits are kept.
        let form = u128::from(columns.key_seed(series));
        hash ^ form ^ (form << 64)
    }
}

/// The part of a key that is kept.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ShortKey {
    low: u16,
    high: u64,
}

#[derive(Default)]
struct Slot {
    /// Packed with the key's low part. 0: empty.
    location: AtomicU64,
    key: AtomicU64,
}

/// One cache line.
#[derive(Default)]
#[repr(align(64))]
struct Line {
    slots: [Slot; SLOTS_A_LINE],
}

struct Table {
    lines: Box<[Line]>,
    used: AtomicUsize,
    /// Changes when the cache is cleared. It may wrap: an outdated id is reported by its shard, and never names another series.
    generation: u16,
}

/// Shared by all requests of a node.
pub struct SeriesCache {
    table: ArcSwap<Table>,
    growing: Mutex<()>,
    slots_max: usize,
}

/// A view that stays valid while a request is being routed.
pub struct SeriesCacheView(arc_swap::Guard<Arc<Table>>);

impl SeriesCache {
    /// It has a sixteenth of `memory_limit` at most, and half as much again while it grows.
    pub fn new(entries_max: usize) -> SeriesCache {
        let slots_in_memory = 1 << (memory_limiter::limit() / 16 / size_of::<Slot>()).max(1).ilog2();
        let slots_max = entries_max.next_power_of_two().min(slots_in_memory).max(SLOTS_A_LINE);
        SeriesCache { table: ArcSwap::from_pointee(Table::new(slots_max.min(SLOTS_AT_FIRST), 0)), growing: Mutex::new(()), slots_max }
    }

    pub fn view(&self) -> SeriesCacheView {
        SeriesCacheView(self.table.load())
    }

    /// Remembers locations; called after a request's misses were resolved.
    pub fn insert(&self, entries: impl IntoIterator<Item = (u128, SeriesLocation)>) {
        let table = self.table.load();
        for (key, location) in entries {
            table.insert(ShortKey::of(key), location);
        }
    }

    /// Whether [`Self::grow_to_fit`] may help.
    pub fn needs_growth(&self) -> bool {
        let table = self.table.load();
        table.needs_growth() && table.slots() < self.slots_max
    }

    /// Grows the table to fit `living` active series. The other entries are inactive series, and get evicted. A large table grows on a
    /// thread of its own, because that can take seconds.
    pub fn grow_to_fit(self: &Arc<Self>, living: usize) {
        let enough = (living * LOAD_FACTOR_MAX.1 / LOAD_FACTOR_MAX.0 + 1).next_power_of_two();
        let slots = self.table.load().slots();
        if slots < LARGE_SLOTS {
            self.grow_to(enough);
        } else if slots < enough && self.growing.try_lock().is_some() {
            let cache = Arc::clone(self);
            // If that fails, the next request tries again.
            _ = std::thread::Builder::new().name("tern-cache".to_owned()).spawn(move || cache.grow_to(enough));
        }
    }

    fn grow_to(&self, enough: usize) {
        // Another thread is already growing the table.
        let Some(_growing) = self.growing.try_lock() else { return };
        while self.needs_growth() && self.table.load().slots() < enough {
            self.grow();
        }
    }

    /// Forgets all series ids. Blocks while the table grows.
    pub fn clear(&self) {
        let _growing = self.growing.lock();
        self.table.store(Arc::new(Table::new(self.slots_max.min(SLOTS_AT_FIRST), self.table.load().generation.wrapping_add(1))));
    }

    /// An insert that races with growing may be lost; it is a cache, the next request finds the series again.
    fn grow(&self) {
        let old = self.table.load();
        let new = Table::new((old.slots() * 2).min(self.slots_max), old.generation);
        for (key, location) in old.lines.iter().flat_map(|line| &line.slots).filter_map(Slot::read) {
            new.insert(key, location);
        }
        self.table.store(Arc::new(new));
    }
}

impl SeriesCacheView {
    /// The location in `reference`, unless the cache was cleared after it was set.
    #[inline]
    pub fn get_reference(&self, reference: &AtomicU64) -> Option<SeriesLocation> {
        let (generation, location) = unpack(reference.load(Ordering::Relaxed))?;
        (generation == self.0.generation).then_some(location)
    }

    pub fn set_reference(&self, reference: &AtomicU64, location: SeriesLocation) {
        reference.store(pack(self.0.generation, location), Ordering::Relaxed);
    }

    /// Prefetches the cache lines of a key, so that a later lookup does not wait for memory.
    #[inline]
    pub fn prefetch(&self, key: u128) {
        self.0.lines(ShortKey::of(key)).into_iter().for_each(model::simd::prefetch);
    }

    #[inline]
    pub fn get(&self, key: u128) -> Option<SeriesLocation> {
        let key = ShortKey::of(key);
        let lines = self.0.lines(key);
        // The matching slot is unpredictable, so it is chosen without branches, by 16 bits of the key. On a miss, all slots are compared.
        let mut likely = &lines[0].slots[0];
        for line in lines {
            for slot in &line.slots {
                likely = std::hint::select_unpredictable((slot.location.load(Ordering::Relaxed) >> 48) as u16 == key.low, slot, likely);
            }
        }
        likely.get(key).or_else(|| lines.into_iter().find_map(|line| line.slots.iter().find_map(|slot| slot.get(key))))
    }
}

impl ShortKey {
    #[inline]
    fn of(key: u128) -> ShortKey {
        ShortKey { low: key as u16, high: (key >> 64) as u64 }
    }
}

impl Table {
    fn new(slots: usize, generation: u16) -> Table {
        let lines = std::iter::repeat_with(Line::default).take(slots / SLOTS_A_LINE).collect();
        Table { lines, used: AtomicUsize::new(0), generation }
    }

    fn slots(&self) -> usize {
        self.lines.len() * SLOTS_A_LINE
    }

    fn needs_growth(&self) -> bool {
        self.used.load(Ordering::Relaxed) > self.slots() / LOAD_FACTOR_MAX.1 * LOAD_FACTOR_MAX.0
    }

    /// The two lines that may hold a key.
    #[inline]
    fn lines(&self, key: ShortKey) -> [&Line; 2] {
        // The number of lines is a power of two. The second number depends on all bits of the key.
        let mask = self.lines.len() - 1;
        let other = (key.high ^ u64::from(key.low)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
        [&self.lines[key.high as usize & mask], &self.lines[other as usize & mask]]
    }

    fn insert(&self, key: ShortKey, location: SeriesLocation) {
        let lines = self.lines(key);
        let is_empty = |slot: &&Slot| slot.location.load(Ordering::Relaxed) == 0;
        let same = lines.iter().flat_map(|line| &line.slots).find(|slot| slot.get(key).is_some());
        let slot = same.unwrap_or_else(|| {
            let [first, second] = lines.map(|line| line.slots.iter().filter(is_empty).count());
            let emptier = lines[usize::from(second > first)];
            let empty = emptier.slots.iter().find(is_empty);
            self.used.fetch_add(usize::from(empty.is_some()), Ordering::Relaxed);
            // The victim is chosen by key bits that are independent of the line.
            empty.unwrap_or(&lines[usize::from(key.low & 1)].slots[usize::from(key.low >> 1) % SLOTS_A_LINE])
        });
        slot.write(key, location);
    }
}

impl Slot {
    #[inline]
    fn get(&self, key: ShortKey) -> Option<SeriesLocation> {
        let (found, location) = self.read()?;
        (found == key).then_some(location)
    }

    #[inline]
    fn read(&self) -> Option<(ShortKey, SeriesLocation)> {
        let word = self.location.load(Ordering::Relaxed);
        unpack(word).map(|(low, location)| (ShortKey { low, high: self.key.load(Ordering::Relaxed) ^ mix(word) }, location))
    }

    fn write(&self, key: ShortKey, location: SeriesLocation) {
        let word = pack(key.low, location);
        self.location.store(word, Ordering::Relaxed);
        self.key.store(key.high ^ mix(word), Ordering::Relaxed);
    }
}

/// From the lowest bit: the series id plus one, the shard, the tag. Never 0, because `SeriesId::MAX` is not a valid id.
fn pack(tag: u16, location: SeriesLocation) -> u64 {
    u64::from(tag) << 48 | u64::from(location.shard & 0xffff) << 32 | u64::from(location.series.wrapping_add(1))
}

#[inline]
fn unpack(word: u64) -> Option<(u16, SeriesLocation)> {
    let location = SeriesLocation { shard: (word >> 32) as u32 & 0xffff, series: (word as u32).wrapping_sub(1) };
    (word != 0).then_some(((word >> 48) as u16, location))
}

#[inline]
fn mix(word: u64) -> u64 {
    word.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> u128 {
        xxhash_rust::xxh3::xxh3_128(&number.to_le_bytes())
    }

    fn location(number: u64) -> SeriesLocation {
        SeriesLocation { shard: (number % 3) as u32, series: number as u32 }
    }

    #[test]
    fn what_was_inserted_is_found_and_nothing_else() {
        let cache = Arc::new(SeriesCache::new(1 << 20));
        // The second round is a sender's next scrape: it restores the entries that were evicted before the table had grown.
        for _ in 0..2 {
            for chunk in 0..100u64 {
                cache.insert((chunk * 1000..(chunk + 1) * 1000).map(|number| (key(number), location(number))));
                cache.grow_to_fit(100_000);
            }
        }
        let view = cache.view();
        let found = (0..100_000).filter(|&number| view.get(key(number)).is_some()).count();
        assert!(found > 99_000, "{found} of 100000 remembered");
        for number in 0..100_000 {
            assert!(view.get(key(number)).is_none_or(|found| found == location(number)));
        }
        assert!((100_000..200_000).all(|number| view.get(key(number)).is_none()));
        assert_eq!(view.0.slots(), 1 << 18);
    }

    #[test]
    fn dead_series_do_not_make_it_grow() {
        let cache = Arc::new(SeriesCache::new(1 << 20));
        for number in 0..100_000 {
            cache.insert([(key(number), location(number))]);
            if cache.needs_growth() {
                cache.grow_to_fit(10_000);
            }
        }
        assert_eq!(cache.view().0.slots(), SLOTS_AT_FIRST);
    }

    #[test]
    fn a_full_cache_keeps_its_bound_and_takes_new_series() {
        let cache = Arc::new(SeriesCache::new(64));
        cache.grow_to_fit(10_000);
        for number in 0..10_000 {
            cache.insert([(key(number), location(number))]);
            assert_eq!(cache.view().get(key(number)), Some(location(number)), "the newest is always there");
        }
        assert_eq!(cache.view().0.slots(), 64);
    }

    #[test]
    fn clearing_forgets_everything() {
        let cache = Arc::new(SeriesCache::new(1024));
        cache.insert([(key(1), location(1))]);
        cache.clear();
        assert_eq!(cache.view().get(key(1)), None);
    }

    #[test]
    fn threads_that_overwrite_each_other_never_show_a_wrong_place() {
        let cache = Arc::new(SeriesCache::new(4));
        std::thread::scope(|scope| {
            for thread in 0..4u64 {
                let cache = &cache;
                scope.spawn(move || {
                    for round in 0..50_000u64 {
                        let number = (round * 7 + thread) % 11;
                        cache.insert([(key(number), location(number))]);
                        let other = (number + 5) % 11;
                        assert!(cache.view().get(key(other)).is_none_or(|found| found == location(other)));
                    }
                });
            }
        });
    }

    #[test]
    fn the_key_of_a_tenant_does_not_depend_on_xxh3_and_forms_stay_apart() {
        use formats::columns::KeyForm;
        let (hasher, mut columns) = (KeyHasher::random(), SampleColumns::new());
        let other = KeyHasher { tenant_key: hasher.tenant_key, ..KeyHasher::random() };
        for form in [KeyForm::Text, KeyForm::Protobuf] {
            columns.begin_series(form, 0, 1).expect("few");
        }
        assert_ne!(hasher.key(&columns, b"m", 0), hasher.key(&columns, b"m", 1));
        assert_ne!(hasher.key(&columns, b"m", 0), other.key(&columns, b"m", 0));
        columns.set_labels(b"m", &[("tenant".to_owned(), "a".to_owned())]).expect("fits");
        assert_eq!(hasher.key(&columns, b"m", 0), other.key(&columns, b"m", 0));
    }

    #[test]
    fn a_large_table_grows_too() {
        let cache = Arc::new(SeriesCache::new(4 * LARGE_SLOTS));
        let full = Table::new(LARGE_SLOTS, 0);
        full.used.store(LARGE_SLOTS, Ordering::Relaxed);
        cache.table.store(Arc::new(full));
        cache.grow_to_fit(LARGE_SLOTS);
        while cache.table.load().slots() == LARGE_SLOTS {
            std::thread::yield_now();
        }
        assert_eq!(cache.table.load().slots(), 2 * LARGE_SLOTS);
    }
}
