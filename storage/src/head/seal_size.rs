//! A high estimate of the disk space that seals will take. A seal that finds the disk full ends the process, so writes must be refused
//! while there is still room for it.

use parking_lot::Mutex;

/// An integer bucket can take one byte in the head, as a difference to its neighbour, and eight in a chunk.
const HISTOGRAM_GROWTH: usize = 8;

/// Bytes of disk for what a head holds.
#[derive(Default)]
pub(crate) struct SealSize(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    /// What the open generation takes beyond its size in memory.
    open: u64,
    /// (seal, bytes)
    frozen: Vec<(u64, u64)>,
}

impl SealSize {
    /// Counts the encoded histograms and the label sets of a batch.
    pub fn add<'a>(&self, histograms: impl Iterator<Item = &'a [u8]>, definitions: &[&[u8]]) {
        let histograms = histograms.map(|encoded| (HISTOGRAM_GROWTH - 1) * encoded.len());
        let bytes: usize = histograms.chain(definitions.iter().map(|labels| labels.len())).sum();
        self.0.lock().open += bytes as u64;
    }

    /// Ends the open generation, which takes `memory_bytes`.
    pub fn freeze(&self, seal: u64, memory_bytes: u64) {
        let Generations { open, frozen } = &mut *self.0.lock();
        frozen.extend(Some((seal, std::mem::take(open) + memory_bytes)).filter(|(_, bytes)| *bytes > 0));
    }

    /// Forgets the generations of this seal and of earlier ones.
    pub fn release(&self, seal: u64) {
        self.0.lock().frozen.retain(|(frozen, _)| *frozen > seal);
    }

    /// For all generations, if the open one takes `memory_bytes`.
    pub fn bytes(&self, memory_bytes: u64) -> u64 {
        let Generations { open, frozen } = &*self.0.lock();
        open + memory_bytes + frozen.iter().map(|(_, bytes)| bytes).sum::<u64>()
    }
}
