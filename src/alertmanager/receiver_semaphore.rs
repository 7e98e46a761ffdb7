//! A semaphore for notifications that is fair both to receivers and to the sources of alerts.
//!
//! A [`FairSemaphore`] of receivers serves the notifications of one receiver in order of arrival, so thousands of one source would hold up
//! those of others. Therefore a notification first passes a copy of it for each level of its [`AlertSource`]: target, alert name and sender.
//! Each of these so queues only as many at the next level as can have a permit at once, and there those with fewer go first.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use alerting::manager::AlertSource;
use alerting::manager::config::host_or_name;

use crate::fairness::{FairSemaphore, Permit};
use crate::system::mutex::Mutex;

type ByReceiver = FairSemaphore<String>;

pub struct ReceiverSemaphore {
    create: Box<dyn Fn() -> Arc<ByReceiver> + Send + Sync>,
    shared: Arc<ByReceiver>,
    /// By level and source.
    copies: Mutex<HashMap<(usize, AlertSource), Weak<ByReceiver>>>,
}

impl ReceiverSemaphore {
    /// `create` makes the semaphore and each of its copies.
    pub fn new(create: impl Fn() -> Arc<ByReceiver> + Send + Sync + 'static) -> ReceiverSemaphore {
        ReceiverSemaphore { shared: create(), create: Box::new(create), copies: Mutex::default() }
    }

    /// Waits for a permit of each copy, and then for the shared one. `None` if a queue is full.
    pub async fn acquire(&self, source: AlertSource, receiver: &str) -> Option<Vec<Permit<String>>> {
        // Rules may name a thousand addresses of one host, which hang together.
        let (receiver, mut permits) = (host_or_name(receiver), Vec::with_capacity(AlertSource::LEVELS + 1));
        for semaphore in source.levels().into_iter().enumerate().map(|key| self.copy_for(key)).chain([Arc::clone(&self.shared)]) {
            let rank = permits.last().and_then(|below: &Permit<_>| below.held_by_client().checked_ilog2()).unwrap_or(0);
            permits.push(semaphore.acquire_with_rank(receiver.to_owned(), rank as u8).await.ok()?);
        }
        Some(permits)
    }

    fn copy_for(&self, key: (usize, AlertSource)) -> Arc<ByReceiver> {
        let mut copies = self.copies.lock();
        if copies.len() == copies.capacity() {
            copies.retain(|_, copy| copy.strong_count() > 0);
        }
        let known = copies.entry(key).or_default();
        let copy = known.upgrade().unwrap_or_else(&self.create);
        *known = Arc::downgrade(&copy);
        copy
    }
}

#[cfg(test)]
mod tests {
    use alerting::manager::Sender;
    use futures::FutureExt;

    use super::*;

    fn source(sender: &str, name: u64, target: u64) -> AlertSource {
        AlertSource::new(Sender::client(sender), name, target)
    }

    #[test]
    fn a_name_with_one_notification_overtakes_the_backlogs_of_many_names() {
        let semaphore = ReceiverSemaphore::new(|| FairSemaphore::new(8, usize::MAX));
        let ask = |name| Box::pin(semaphore.acquire(source("a", name, 0), "team").map(move |held| (name, held)));
        let mut waiting = Vec::from_iter((1..=20).flat_map(|name| [name; 50]).map(ask));
        for round in 0..=6 {
            waiting.extend((round == 5).then(|| ask(0)));
            let mut holders = Vec::new();
            waiting.retain_mut(|waiter| waiter.now_or_never().map(|holder| holders.push(holder)).is_none());
            assert_eq!(holders.iter().any(|(name, _)| *name == 0), round == 6);
        }
    }

    #[test]
    fn a_backlog_does_not_go_before_another_sender_name_or_target() {
        type Flood = fn(u64) -> AlertSource;
        let floods: [(Flood, _); 3] = [
            (|number| source("a", number, number), source("b", 0, 0)),
            (|number| source("a", 0, number), source("a", 1, 0)),
            (|_| source("a", 0, 0), source("a", 0, 1)),
        ];
        for ((flood, other), receivers) in floods.into_iter().flat_map(|case| [(case, 1), (case, 30)]) {
            let semaphore = ReceiverSemaphore::new(|| FairSemaphore::new(1, usize::MAX));
            let names = Vec::from_iter((0..receivers).map(|receiver| receiver.to_string()));
            let all = (0..300).map(flood).zip(names.iter().cycle()).chain([(other, &names[0])]);
            let mut waiting =
                Vec::from_iter(all.map(|(source, name)| semaphore.acquire(source, name).map(move |held| (source, held)).boxed()));
            let mut served = Vec::new();
            while !served.contains(&other) {
                let mut holders = Vec::new();
                waiting.retain_mut(|waiter| waiter.now_or_never().map(|holder| holders.push(holder)).is_none());
                served.extend(holders.iter().map(|(source, _)| *source));
            }
            assert!(served.len() <= 4, "{} with {receivers} receivers", served.len());
        }
    }
}
