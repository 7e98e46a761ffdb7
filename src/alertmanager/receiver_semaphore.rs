//! A semaphore for notifications that is fair both to receivers and to the senders of alerts.
//!
//! A [`FairSemaphore`] of receivers serves the notifications of one receiver in order of arrival, so thousands of one sender would hold up
//! those of others. Therefore each sender first passes its own copy of it, and so queues only as many as can have a permit at once.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use alerting::manager::Sender;
use alerting::manager::config::host_or_name;

use crate::fairness::{FairSemaphore, Permit};
use crate::system::mutex::Mutex;

type ByReceiver = FairSemaphore<String>;

pub struct ReceiverSemaphore {
    create: Box<dyn Fn() -> Arc<ByReceiver> + Send + Sync>,
    shared: Arc<ByReceiver>,
    of_senders: Mutex<HashMap<Sender, Weak<ByReceiver>>>,
}

impl ReceiverSemaphore {
    /// `create` makes the semaphore and each of its copies.
    pub fn new(create: impl Fn() -> Arc<ByReceiver> + Send + Sync + 'static) -> ReceiverSemaphore {
        ReceiverSemaphore { shared: create(), create: Box::new(create), of_senders: Mutex::default() }
    }

    /// Waits for the permit of the sender's copy, and then for the shared one. `None` if a queue is full.
    pub async fn acquire(&self, sender: Sender, receiver: &str) -> Option<[Permit<String>; 2]> {
        // Rules may name a thousand addresses of one host, which hang together.
        let receiver = host_or_name(receiver);
        let own = self.copy_of(sender).acquire(receiver.to_owned()).await.ok()?;
        Some([own, self.shared.acquire(receiver.to_owned()).await.ok()?])
    }

    fn copy_of(&self, sender: Sender) -> Arc<ByReceiver> {
        let mut copies = self.of_senders.lock();
        if copies.len() == copies.capacity() {
            copies.retain(|_, copy| copy.strong_count() > 0);
        }
        let known = copies.entry(sender).or_default();
        let copy = known.upgrade().unwrap_or_else(&self.create);
        *known = Arc::downgrade(&copy);
        copy
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_backlog_of_one_sender_does_not_go_before_another_sender() {
        for receivers in [1, 30] {
            let semaphore = ReceiverSemaphore::new(|| FairSemaphore::new(1, usize::MAX));
            let names = Vec::from_iter((0..receivers).map(|receiver| receiver.to_string()));
            let flood = names.iter().cycle().take(300).map(|receiver| (Sender::default(), receiver));
            let all = flood.chain([(Sender::RULES, &names[0])]);
            let mut waiting =
                Vec::from_iter(all.map(|(sender, name)| semaphore.acquire(sender, name).map(move |held| (sender, held)).boxed()));
            let mut served = Vec::new();
            while !served.contains(&Sender::RULES) {
                let mut holders = Vec::new();
                waiting.retain_mut(|waiter| waiter.now_or_never().map(|holder| holders.push(holder)).is_none());
                served.extend(holders.iter().map(|(sender, _)| *sender));
            }
            assert!(served.len() <= 4, "{} with {receivers} receivers", served.len());
        }
    }
}
