//! Monitors the node processes during a run.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::nemesis::world::World;
use crate::process::usage_of;
use crate::wait;

/// A node that holds more than this has a leak.
const DESCRIPTORS_MAX: usize = 4096;
const RESIDENT_BYTES_MAX: u64 = 3 << 30;

/// Detects nodes that exit without a fault, or use too many resources.
pub struct Watch {
    pub world: Arc<World>,
    pub faults: Arc<Mutex<Vec<String>>>,
    pub generations: Arc<Mutex<BTreeMap<u64, u64>>>,
    pub most_descriptors: Arc<AtomicU64>,
    pub most_resident: Arc<AtomicU64>,
}

impl Watch {
    pub async fn run(self) {
        loop {
            for node in self.world.nodes().await {
                self.look_at(node).await;
            }
            wait::pace(Duration::from_millis(200)).await;
        }
    }

    async fn look_at(&self, node: u64) {
        let mut cluster = self.world.cluster().await;
        let running = cluster.running(node);
        {
            let mut generations = self.generations.lock().unwrap_or_else(PoisonError::into_inner);
            match running {
                Some((_, starts)) => drop(generations.insert(node, starts)),
                None => drop(generations.remove(&node)),
            }
        }
        if let Some((process, _)) = running {
            self.weigh(node, process);
        }
        // A fault that has claimed the node handles its exit itself.
        if self.world.is_claimed(node) {
            return;
        }
        if let Some(words) = cluster.notice_end(node) {
            self.fault(format!("node {node} ended although nobody hurt it: {words}"));
            if let Err(error) = cluster.start_node(node) {
                self.fault(format!("node {node}: {error:#}"));
            }
        }
    }

    fn weigh(&self, node: u64, process: u32) {
        let descriptors = std::fs::read_dir(format!("/proc/{process}/fd")).map_or(0, |entries| entries.count());
        let resident = usage_of(process).map_or(0, |usage| usage.resident_bytes);
        self.most_descriptors.fetch_max(descriptors as u64, Ordering::Relaxed);
        let before = self.most_resident.fetch_max(resident, Ordering::Relaxed);
        if descriptors > DESCRIPTORS_MAX || (resident > RESIDENT_BYTES_MAX && before <= RESIDENT_BYTES_MAX) {
            self.fault(format!("node {node} holds {descriptors} files and {} MiB", resident >> 20));
        }
    }

    fn fault(&self, fault: String) {
        println!("  FAULT: {fault}");
        self.faults.lock().unwrap_or_else(PoisonError::into_inner).push(fault);
    }
}
