//! Sends alerts to one external Alertmanager: `POST /api/v2/alerts`, in order, one request at a time.

use std::time::{Duration, Instant};

use alerting::manager::alert::PostedAlert;
use alerting::manager::routing;
use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use model::time_text::rfc3339;
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::queue::{Queue, Queued};
use crate::self_metrics::{Counter, DurationHistogram};
use crate::system::mutex::Mutex;
use crate::web_client::WebClient;
use crate::web_client::answer::{QUOTED_BYTES, quote, read_beginning};

/// Alerts in one request.
const BATCH_MAX: usize = 256;
/// The size of a request, unless one alert is larger.
const BATCH_BYTES: usize = 4 << 20;
/// The pause after a failure. The queue is sent again, so that a resolved alert is delivered even if the next evaluation is far away.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// An external Alertmanager and its queue.
#[derive(Default)]
pub struct Alertmanager {
    pub url: String,
    queue: Mutex<Queue<Bytes>>,
    /// Notified when something was queued.
    wake_up: Notify,
    pub sent: Counter,
    pub errors: Counter,
    pub dropped: Counter,
    pub latency: DurationHistogram,
}

/// Why a request failed.
enum Failure {
    /// Not recoverable: the alerts are dropped.
    Refused(String),
    /// Status 413, usually from a proxy.
    TooLarge(String),
    Failed(String),
}

impl Alertmanager {
    pub fn new(url: String) -> Alertmanager {
        Alertmanager { url, ..Alertmanager::default() }
    }

    pub fn queue(&self, alerts: impl IntoIterator<Item = Queued<Bytes>>) {
        self.dropped.add(self.queue.lock().push(alerts) as u64);
        self.wake_up.notify_one();
    }

    pub fn waiting(&self) -> usize {
        self.queue.lock().iter().len()
    }

    /// Sends what is queued until it is aborted.
    pub async fn send_all(&self, client: &WebClient, timeout: Duration) {
        let mut bytes_max = BATCH_BYTES;
        loop {
            let batch = self.next_batch(bytes_max);
            if batch.is_empty() {
                bytes_max = BATCH_BYTES;
                self.wake_up.notified().await;
                continue;
            }
            let (start, count) = (Instant::now(), batch.len() as u64);
            let answer = tokio::time::timeout(timeout, self.post(client, &batch)).await;
            self.latency.observe_since(start);
            match answer.unwrap_or_else(|_| Err(Failure::Failed(format!("no answer within {timeout:?}")))) {
                Ok(()) => self.sent.add(count),
                // Large alerts must not take the others of their request along.
                Err(Failure::TooLarge(_)) if count > 1 => {
                    bytes_max = batch.iter().map(|queued| queued.alert.len()).sum::<usize>() / 2;
                    self.dropped.add(self.queue.lock().put_back(batch) as u64);
                }
                Err(Failure::Refused(answer) | Failure::TooLarge(answer)) => {
                    self.dropped.add(count);
                    tracing::error!(url = self.url, answer, "an Alertmanager rejected alerts; they are dropped");
                }
                Err(Failure::Failed(error)) => {
                    self.errors.add(count);
                    tracing::warn!(url = self.url, error, "failed to send alerts to an Alertmanager; retrying");
                    // Put back at the front, because a later message about the same alert must arrive later.
                    self.dropped.add(self.queue.lock().put_back(batch) as u64);
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    fn next_batch(&self, bytes_max: usize) -> Vec<Queued<Bytes>> {
        let (mut count, mut bytes) = (0, 0);
        self.queue.lock().take_while(|json| {
            (count, bytes) = (count + 1, bytes + json.len());
            count == 1 || (count <= BATCH_MAX && bytes <= bytes_max)
        })
    }

    async fn post(&self, client: &WebClient, alerts: &[Queued<Bytes>]) -> Result<(), Failure> {
        let alerts: Vec<&[u8]> = alerts.iter().map(|queued| &queued.alert[..]).collect();
        let body = [&b"["[..], &alerts.join(&b','), b"]"].concat();
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        let mut response = client.post(&self.url, headers, body).await.map_err(Failure::Failed)?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let answer = read_beginning(&mut response, QUOTED_BYTES).await.unwrap_or_default();
        let text = format!("{status}: {}", quote(&response, &answer));
        match status.as_u16() {
            // Recoverable: it may be overloaded, or its credentials may be being rotated.
            401 | 403 | 429 | 500.. => Err(Failure::Failed(text)),
            413 => Err(Failure::TooLarge(text)),
            _ => Err(Failure::Refused(text)),
        }
    }
}

/// An alert as JSON, ready for the queues.
pub fn queued(alert: &PostedAlert) -> Queued<Bytes> {
    Queued::new(alert, alert_json(alert).to_string().into_bytes().into_boxed_slice().into())
}

/// Without the label that is meant only for the built-in alert manager.
fn alert_json(alert: &PostedAlert) -> Value {
    let labels = routing::shown(&alert.labels);
    let mut shown = json!({"labels": labels, "annotations": alert.annotations, "generatorURL": alert.generator_url});
    for (name, time_ms) in [("startsAt", alert.starts_ms), ("endsAt", alert.ends_ms)] {
        if let Some(time_ms) = time_ms {
            shown[name] = rfc3339(time_ms).into();
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use hyper::body::Incoming;
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use scraping::prometheus_config::{HttpConfig, Setting};
    use tokio::net::TcpListener;

    use super::*;

    /// Answers like a proxy with nginx's default limit for bodies, and repeats the request's headers.
    async fn serve_up_to_a_mebibyte(listener: TcpListener) {
        // With an async closure, rustc 1.100.1 panics in incremental builds.
        let answer = |request: hyper::Request<Incoming>| async move {
            let headers = format!("{:?}", request.headers());
            let bytes = request.into_body().collect().await.expect("a body").to_bytes().len();
            hyper::Response::builder().status(if bytes > 1 << 20 { 413 } else { 200 }).body(headers)
        };
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(answer)));
        }
    }

    #[tokio::test]
    async fn only_an_alert_that_is_too_large_by_itself_is_dropped() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let alertmanager = Alertmanager::new(format!("http://{}", listener.local_addr().expect("bound")));
        tokio::spawn(serve_up_to_a_mebibyte(listener));
        let sizes = [10, 2 << 20, 10].into_iter().chain([100_000; 30]);
        alertmanager.queue(sizes.map(|bytes| queued(&PostedAlert { generator_url: "x".repeat(bytes), ..PostedAlert::default() })));
        let (client, counts) = (WebClient::new(&Default::default()), || (alertmanager.sent.get(), alertmanager.dropped.get()));
        let all_done = async {
            while counts().0 + counts().1 < 33 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            () = alertmanager.send_all(&client, Duration::from_secs(60)) => {}
            () = all_done => {}
        }
        assert_eq!(counts(), (32, 1));
    }

    #[tokio::test]
    async fn a_refusal_is_logged_without_the_credentials_that_it_repeats() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let alertmanager = Alertmanager::new(format!("http://{}", listener.local_addr().expect("bound")));
        tokio::spawn(serve_up_to_a_mebibyte(listener));
        let config = yaml::parse("authorization: {credentials: s3cret-1}").expect("YAML");
        let client = WebClient::new(&HttpConfig::read(&config, &Default::default()).expect("an http_config"));
        let alert = queued(&PostedAlert { generator_url: "x".repeat(2 << 20), ..PostedAlert::default() });
        let Err(Failure::TooLarge(text)) = alertmanager.post(&client, &[alert]).await else { panic!("no 413") };
        assert!(text.contains(r#""authorization": "xxxxx""#), "{text}");
    }

    #[test]
    fn alerts_have_the_form_of_the_api() {
        let alert =
            PostedAlert { starts_ms: Some(1_700_000_000_500), generator_url: "http://t/graph".to_owned(), ..PostedAlert::default() };
        let expected = json!({"labels": {}, "annotations": {}, "startsAt": "2023-11-14T22:13:20.5Z", "generatorURL": "http://t/graph"});
        assert_eq!(alert_json(&alert), expected);
    }
}
