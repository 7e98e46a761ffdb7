//! Response headers for writes, and the response for Tern's own write formats.
//!
//! `X-Tern-Log` lists the Raft log entries of the write, `SHARD/TERM/INDEX SHARD/TERM/INDEX …`; with `/debug/log` a tester can read them
//! back from every node. `X-Tern-Warning` reports samples that were dropped although the request succeeded.

use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};

use crate::http::failure::native::NativeFailure;
use crate::ingest::refusals::is_error;
use crate::ingest::write_report::WriteReport;

const HEADER: &str = "x-tern-log";
/// Proxies refuse long headers.
const WARNING_CHARS_MAX: usize = 1000;

/// Responds with 204, or with 400 and the rejected samples; `hint` shows an example body.
pub fn answer(report: &WriteReport, hint: &str) -> Response {
    let mut response = match report.partial_write(is_error) {
        Some(text) => NativeFailure::bad_request(text, hint).into_response(),
        None => StatusCode::NO_CONTENT.into_response(),
    };
    name(&mut response, report);
    response
}

/// Adds the headers to a response. An empty write has no entries.
pub fn name(response: &mut Response, report: &WriteReport) {
    if let Some(value) = text(report).and_then(|text| HeaderValue::try_from(text).ok()) {
        response.headers_mut().insert(HEADER, value);
    }
    let Some(refused) = report.refusals.summary(|_| true).filter(|_| response.status().is_success()) else { return };
    let printable = |letter: char| if letter.is_ascii_graphic() || letter == ' ' { letter } else { '?' };
    if let Ok(value) = HeaderValue::try_from(refused.to_string().chars().take(WARNING_CHARS_MAX).map(printable).collect::<String>()) {
        response.headers_mut().insert("x-tern-warning", value);
    }
}

fn text(report: &WriteReport) -> Option<String> {
    let entries: Vec<String> = report.entries.iter().map(ToString::to_string).collect();
    (!entries.is_empty()).then(|| entries.join(" "))
}

#[cfg(test)]
mod tests {
    use raft::EntryAt;

    use super::*;
    use crate::ingest::write_report::ShardEntry;

    #[test]
    fn every_shard_is_named_with_its_entry() {
        let entry = |shard, term, index| ShardEntry { shard, entry: EntryAt { term, index } };
        let report = WriteReport { entries: vec![entry(0, 3, 1234), entry(5, 1, 7)], ..WriteReport::default() };
        assert_eq!(text(&report).as_deref(), Some("0/3/1234 5/1/7"));
        assert_eq!(text(&WriteReport::default()), None);
    }
}
