//! The time of day in the simulated world, and what each machine's clock shows of it. Days can pass instantly.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::network::MachineId;

/// When every run begins.
const BEGIN_MS: i64 = 1_700_000_000_000;

/// See the module's story; clones share it.
#[derive(Clone)]
pub struct Calendar {
    begun: Instant,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    leapt_ms: i64,
    wrong_by_ms: BTreeMap<MachineId, i64>,
    /// Nobody writes or reads: a holiday.
    is_quiet: bool,
}

impl Calendar {
    pub fn begin() -> Self {
        Self { begun: Instant::now(), state: Arc::default() }
    }

    /// The true time, in milliseconds since 1970.
    pub fn now_ms(&self) -> i64 {
        BEGIN_MS + self.begun.elapsed().as_millis() as i64 + self.state.lock().leapt_ms
    }

    /// What a machine's clock shows.
    pub fn of(&self, machine: MachineId) -> i64 {
        self.now_ms() + self.state.lock().wrong_by_ms.get(&machine).copied().unwrap_or(0)
    }

    /// So much time has passed, for everybody.
    pub fn leap(&self, time: Duration) {
        self.state.lock().leapt_ms += time.as_millis() as i64;
    }

    /// A machine's clock is wrong by so much; 0 sets it right.
    pub fn set_wrong(&self, machine: MachineId, by_ms: i64) {
        self.state.lock().wrong_by_ms.insert(machine, by_ms);
    }

    pub fn set_quiet(&self, is_quiet: bool) {
        self.state.lock().is_quiet = is_quiet;
    }

    pub fn is_quiet(&self) -> bool {
        self.state.lock().is_quiet
    }
}
