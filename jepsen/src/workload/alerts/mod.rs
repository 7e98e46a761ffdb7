//! The alerting workload (W6): alerts that should be notified, and the notifications received.
//!
//! `settings` gives the cluster its rules and the one receiver, which is the `sink`. `episodes` lets series go over their threshold, each
//! for an episode of its own, and back once that was notified.

pub mod sink;
mod settings;
mod episodes;

use std::sync::Arc;

use tokio::task::JoinHandle;

use super::field::Field;
use sink::Sink;

/// Starts the clients, which end when the field is stopped and every notified alert is resolved.
pub fn start(field: &Arc<Field>, sink: &Arc<Sink>, seed: u64) -> Vec<JoinHandle<()>> {
    let settled = settings::settle(field.clone(), sink.url());
    let clients = (0..settings::CLIENTS).map(|number| {
        let client = episodes::AlertingClient::new(field.clone(), sink.clone(), number, seed);
        let mut settled = settled.clone();
        tokio::spawn(async move {
            // An error: the settings were given up, since the run is over.
            if settled.wait_for(|is_settled| *is_settled).await.is_ok() {
                client.run().await;
            }
        })
    });
    clients.collect()
}
