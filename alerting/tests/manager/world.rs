//! A driver for the manager with a simulated clock, a store in memory and simulated receivers.

use std::collections::BTreeMap;
use std::sync::Arc;

use alerting::manager::api::{Parameters, Reply, Server, Write, read, write};
use alerting::manager::config::Config;
use alerting::manager::notification::{Notification, NotificationId};
use alerting::manager::receivers::exchange::{HttpResponse, ReceiverResponse, Request, Step};
use alerting::manager::receivers::step;
use alerting::manager::{Manager, Outcome, Sender, Setup, default_templates};
use serde_json::Value;

use crate::scenario_file::{Received, Trouble};

/// When second 0 is: 2027-01-15T08:00:00Z, a Friday.
pub const START_MS: i64 = 1_800_000_000_000;

/// Simulated time, a leader, what it has committed, and the receivers that it notifies.
pub struct World {
    pub now_ms: i64,
    pub manager: Manager,
    pub store: BTreeMap<String, Vec<u8>>,
    /// The failures of receivers, by name.
    pub troubles: BTreeMap<String, Trouble>,
    pub received: Vec<Received>,
    /// Responses in flight: when they arrive, and for which notification.
    answers: Vec<(i64, NotificationId, Outcome)>,
    setup: Setup,
    silences: u32,
    /// Bytes of all keys and values that were committed.
    pub written: usize,
}

/// The setup of a configuration in which `${sink}/NAME` is the address of a receiver.
pub fn setup(config: &str) -> Setup {
    let config = Config::parse("scenario", &config.replace("${sink}", "http://sink.test")).unwrap_or_else(|error| panic!("{error}"));
    let templates = Arc::new(default_templates([]).unwrap_or_else(|error| panic!("{error}")));
    Setup { config: Arc::new(config), templates, external_url: "http://tern.test".into() }
}

fn status_and_body(reply: Reply) -> (u16, Value) {
    (reply.status, reply.body.map_or(Value::Null, |body| serde_json::from_slice(&body).unwrap()))
}

impl World {
    pub fn new(config: &str) -> Self {
        let setup = setup(config);
        let (troubles, store) = (BTreeMap::new(), BTreeMap::new());
        let manager = Manager::new(setup.clone(), START_MS);
        World { now_ms: START_MS, manager, store, troubles, received: Vec::new(), answers: Vec::new(), setup, silences: 0, written: 0 }
    }

    pub fn random(&mut self) -> [u8; 16] {
        self.silences += 1;
        (u128::from(self.silences) << 96).to_be_bytes()
    }

    /// Changes something by the API and commits it. Returns status and body.
    pub fn call(&mut self, sender: &str, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let (body, random) = (body.to_string(), self.random());
        let call = Write { method, path, content_type: Some("application/json"), body: body.as_bytes(), sender: Sender::client(sender) };
        let reply = call.read().map(|mut change| {
            std::iter::repeat_with(|| write(&mut self.manager, &mut change, random, self.now_ms)).flatten().next().unwrap()
        });
        self.commit();
        status_and_body(reply.unwrap_or_else(|refusal| refusal))
    }

    /// A GET of a path below `/api/v2`, with its query.
    pub fn get(&self, path: &str) -> (u16, Value) {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        status_and_body(read(&self.manager.snapshot(), &Server::default(), path, &Parameters::parse(query), self.now_ms))
    }

    pub fn commit(&mut self) {
        for change in self.manager.changes() {
            assert!(change.value.as_ref().is_none_or(|value| value.len() < 1 << 20));
            self.written += change.key.len() + change.value.as_ref().map_or(0, Vec::len);
            match change.value {
                Some(value) => drop(self.store.insert(change.key, value)),
                None => drop(self.store.remove(&change.key)),
            }
        }
    }

    pub fn reload(&mut self, config: Option<&str>) {
        self.setup = config.map_or_else(|| self.setup.clone(), setup);
        self.manager.reload(self.setup.clone(), self.now_ms);
        self.commit();
    }

    /// The leader dies with all that it has not committed, and another one begins. Answers that were under way are lost.
    pub fn fail_over(&mut self) {
        self.answers.clear();
        let documents = self.store.iter().map(|(key, value)| (key.as_str(), value.as_slice()));
        self.manager = Manager::load(self.setup.clone(), documents, self.now_ms).unwrap_or_else(|error| panic!("{error}"));
        self.commit();
    }

    /// When the next timer or response is due.
    pub fn next_ms(&self) -> i64 {
        let answers = self.answers.iter().map(|(at_ms, _, _)| *at_ms);
        answers.chain([self.manager.next_wakeup()]).min().unwrap_or(i64::MAX).max(self.now_ms)
    }

    /// Lets one moment pass: outcomes that arrive, flushes that are due, requests that go out.
    pub fn happen(&mut self) {
        let (arrived, under_way): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.answers).into_iter().partition(|(at_ms, _, _)| *at_ms <= self.now_ms);
        self.answers = under_way;
        for (_, id, outcome) in arrived {
            self.manager.outcome(&id, outcome, self.now_ms);
        }
        let notifications = self.manager.tick(self.now_ms);
        // Nothing goes out before it is committed.
        self.commit();
        for notification in notifications {
            let (at_ms, outcome) = self.send(&notification);
            self.answers.push((at_ms, notification.id.clone(), outcome));
        }
    }

    /// Passes time up to a moment.
    pub fn run_until(&mut self, until_ms: i64) {
        while self.next_ms() <= until_ms {
            self.now_ms = self.next_ms();
            self.happen();
        }
        self.now_ms = until_ms;
    }

    fn send(&mut self, notification: &Notification) -> (i64, Outcome) {
        let (mut notification, mut answers) = (notification.clone(), Vec::new());
        let mut at_ms = self.now_ms;
        loop {
            match step(&notification, &answers, &|file| Err(format!("there is no {file}"))) {
                Step::End(outcome) => return (at_ms, outcome),
                Step::DefaultText(fault) => (notification, answers) = (notification.with_default_text(fault), Vec::new()),
                Step::Mail(_) => answers.push(ReceiverResponse::MailTaken),
                Step::Request(request) => {
                    let (answer, delay_ms) = self.receive(&request);
                    at_ms += delay_ms;
                    answers.push(answer);
                }
            }
        }
    }

    fn receive(&mut self, request: &Request) -> (ReceiverResponse, i64) {
        let name = request.url.rsplit('/').next().unwrap().to_owned();
        let trouble = self.troubles.get(&name).copied().unwrap_or_default();
        let troubled = self.now_ms < trouble.until_ms;
        let status = trouble.answer.filter(|_| troubled).unwrap_or(200);
        self.received.push(Received {
            at_ms: self.now_ms,
            sink: name,
            key: request.header("Idempotency-Key").expect("every request has a key").to_owned(),
            body: serde_json::from_slice(&request.body).unwrap(),
            counts: !troubled,
        });
        (ReceiverResponse::Http(HttpResponse { status, ..HttpResponse::default() }), if troubled { trouble.delay_ms } else { 0 })
    }
}
