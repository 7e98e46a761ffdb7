//! Progress reports for slow queries (`Accept: application/x-ndjson`). They are sent on the query's own connection, so they work behind a
//! load balancer.
//!
//! A fast query gets the usual response. A slow one gets lines: `{"progress":{"series":8400,"seriesAll":12000}}` every 250 ms, then
//! `{"freshness":"strong"}` (see [`super::freshness`]), and last the usual response, which may be an error. Closing the connection cancels
//! the query.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use crate::http::admission::Read;
use crate::http::failure::{Failure, Kind};
use crate::http::prometheus::freshness;
use crate::http::transport::answer::{deliver, events, pieces};
use crate::query::progress::Progress;
use crate::system::throttle::Owner;

const LINES: &str = "application/x-ndjson";
/// Queries that finish within this time get no progress reports.
const WAIT_MAX: Duration = Duration::from_millis(300);
const EVERY: Duration = Duration::from_millis(250);

const PREEMPTED: &str = "the query gave its slot to another client (query.concurrency); try again, with fewer queries at once";

type Task = AbortOnDropHandle<Response>;

pub fn is_wanted(headers: &HeaderMap) -> bool {
    headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).is_some_and(|accepted| accepted.contains(LINES))
}

/// `read` must not compress: the response becomes one line of the stream.
pub async fn follow(
    preemption: impl Future<Output = ()> + Send + 'static,
    read: Read,
    progress: Arc<Progress>,
    answer: impl Future<Output = Result<Response, Failure>> + Send + 'static,
) -> Response {
    let mut answer = Box::pin(async move { answer.await.into_response() });
    if let Ok(response) = tokio::time::timeout(WAIT_MAX, &mut answer).await {
        return response;
    }
    // In its own task the query finishes and releases its slot even if the client does not read.
    let finish = async move {
        let response = tokio::select! {
            response = answer => response,
            // The response has begun, so the request cannot start again.
            () = preemption => Failure::new(Kind::Unavailable, PREEMPTED).into_response(),
        };
        deliver(read.delivery, response, read.admitted).await
    };
    let task = AbortOnDropHandle::new(tokio::spawn(Owner::current().scope(finish)));
    let lines = stream::unfold(Some(task), move |task| next_lines(task, Arc::clone(&progress)));
    events([(header::CONTENT_TYPE, LINES)], lines.flatten())
}

/// The next progress line, or the rest of the response. A truncated response deliberately ends in a line that does not parse.
async fn next_lines(task: Option<Task>, progress: Arc<Progress>) -> Option<(BoxStream<'static, Bytes>, Option<Task>)> {
    let line = |value: serde_json::Value| stream::iter([Bytes::from(format!("{value}\n"))]);
    let mut task = task?;
    let Ok(answered) = tokio::time::timeout(EVERY, &mut task).await else {
        let (series, all) = progress.series();
        return Some((line(json!({"progress": {"series": series, "seriesAll": all}})).boxed(), Some(task)));
    };
    let response = answered.unwrap_or_else(|error| Failure::internal(error).into_response());
    let freshness = line(json!({"freshness": response.headers().get(freshness::HEADER).and_then(|value| value.to_str().ok())}));
    Some((freshness.chain(pieces(response)).chain(stream::iter([Bytes::from_static(b"\n")])).boxed(), None))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    async fn text(response: Response) -> String {
        let body = response.into_body().collect().await.expect("whole").to_bytes();
        String::from_utf8(body.to_vec()).expect("UTF-8")
    }

    #[tokio::test(start_paused = true)]
    async fn a_quick_answer_is_as_always_and_a_slow_one_tells_its_progress() {
        let answer = |ms| async move {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            Ok(([(freshness::HEADER, "strong")], "{\"status\":\"success\"}").into_response())
        };
        let quick = follow(std::future::pending(), Read::of_test().await, Arc::default(), answer(100)).await;
        assert!(quick.headers().contains_key(freshness::HEADER));
        assert_eq!(text(quick).await, "{\"status\":\"success\"}");
        let slow = follow(std::future::pending(), Read::of_test().await, Arc::default(), answer(700)).await;
        assert_eq!(slow.headers()[header::CONTENT_TYPE], LINES);
        let progress = "{\"progress\":{\"series\":0,\"seriesAll\":0}}\n";
        assert_eq!(text(slow).await, format!("{progress}{{\"freshness\":\"strong\"}}\n{{\"status\":\"success\"}}\n"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_query_ends_although_its_lines_are_not_read() {
        let (done, ended) = tokio::sync::oneshot::channel();
        let answer = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            done.send(()).map(|()| "answer".into_response()).map_err(|()| Failure::bad_data("nobody waits"))
        };
        let _unread = follow(std::future::pending(), Read::of_test().await, Arc::default(), answer).await;
        assert!(matches!(tokio::time::timeout(Duration::from_secs(60), ended).await, Ok(Ok(()))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_refusal_is_the_last_line() {
        let refused = follow(std::future::pending(), Read::of_test().await, Arc::default(), async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Err(Failure::bad_data("no"))
        });
        assert!(text(refused.await).await.ends_with("{\"status\":\"error\",\"errorType\":\"bad_data\",\"error\":\"no\"}\n"));
    }
}
