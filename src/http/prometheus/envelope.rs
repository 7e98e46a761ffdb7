//! The success envelope of the Prometheus API: `{"status":"success","data":…,"warnings":[…],"infos":[…]}`, written directly to the response
//! stream.

use std::io::{self, BufWriter, Write};

use axum::http::header;
use axum::response::{IntoResponse, Response};

use crate::http::admission::Read;
use crate::http::failure::Failure;
use crate::http::transport::answer;

/// Warnings or infos beyond this number are only counted.
const ANNOTATIONS_MAX: usize = 10;

/// Up to this many values are serialized inline, which is faster than switching to another thread.
pub const INLINE_VALUES_MAX: usize = 2048;

/// The warnings and infos of a response.
#[derive(Clone, Debug, Default)]
pub struct ResponseAnnotations {
    pub warnings: Vec<String>,
    pub infos: Vec<String>,
}

/// Responds with the `data` that `write_data` writes. It runs on a blocking thread unless the number of `values` (numbers or strings) is
/// small.
pub async fn success<W>(read: Read, annotations: ResponseAnnotations, values: usize, write_data: W) -> Result<Response, Failure>
where
    W: Fn(&mut dyn Write) -> io::Result<()> + Send + 'static,
{
    let write = move |out: &mut dyn Write| {
        out.write_all(b"{\"status\":\"success\",\"data\":")?;
        write_data(out)?;
        write_annotations(out, "warnings", "warning", &annotations.warnings)?;
        write_annotations(out, "infos", "info", &annotations.infos)?;
        out.write_all(b"}")
    };
    respond(read, head(), values, write).await
}

/// Like [`success`], without the envelope. `head` carries the status and headers. Use it for every body that grows with what is stored:
/// `write` should share the stored values and not copy them, because only its output is counted.
pub async fn respond<W>(read: Read, head: Response, values: usize, write: W) -> Result<Response, Failure>
where
    W: Fn(&mut dyn Write) -> io::Result<()> + Send + 'static,
{
    let Read { admitted, delivery } = read;
    let mut body = SmallBody(Vec::new());
    if values <= INLINE_VALUES_MAX && write(&mut body).is_ok() {
        return Ok(head.map(|_| body.0.into()));
    }
    let written = answer::respond(delivery, head, move |out| {
        let _held = admitted;
        Ok(write(out)?)
    });
    Ok(written.await?)
}

/// A buffer that fails beyond the size of a non-streamed response: a few values may still be long strings.
struct SmallBody(Vec<u8>);

impl Write for SmallBody {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > answer::WHOLE_BYTES_MAX {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a JSON array, one element at a time, so that no more than one is in memory.
pub fn write_array(out: &mut dyn Write, elements: impl IntoIterator<Item = serde_json::Value>) -> io::Result<()> {
    out.write_all(b"[")?;
    for (at, element) in elements.into_iter().enumerate() {
        out.write_all(if at > 0 { b"," } else { b"" })?;
        write_json(out, &element)?;
    }
    out.write_all(b"]")
}

/// Writes a value without holding its text, which escapes can make six times as long.
pub fn write_json(out: &mut dyn Write, value: &impl serde::Serialize) -> io::Result<()> {
    // A compressor is slow with many short writes.
    let mut buffered = BufWriter::new(out);
    serde_json::to_writer(&mut buffered, value)?;
    buffered.into_inner().map(drop).map_err(io::IntoInnerError::into_error)
}

/// A success response for small data that is already in memory.
pub fn small(data: &serde_json::Value) -> Response {
    let mut response = head();
    *response.body_mut() = format!("{{\"status\":\"success\",\"data\":{data}}}").into();
    response
}

/// The head of a JSON response.
pub fn head() -> Response {
    [(header::CONTENT_TYPE, "application/json")].into_response()
}

fn write_annotations(out: &mut dyn Write, field: &str, kind: &str, annotations: &[String]) -> io::Result<()> {
    if annotations.is_empty() {
        return Ok(());
    }
    write!(out, ",\"{field}\":[")?;
    for (at, remark) in annotations.iter().take(ANNOTATIONS_MAX).enumerate() {
        if at > 0 {
            out.write_all(b",")?;
        }
        serde_json::to_writer(&mut *out, remark)?;
    }
    if let Some(more) = annotations.len().checked_sub(ANNOTATIONS_MAX).filter(|&more| more > 0) {
        write!(out, ",\"{more} more {kind} annotations omitted\"")?;
    }
    out.write_all(b"]")
}

#[cfg(test)]
mod tests {
    use super::*;

    use http_body_util::BodyExt;

    #[tokio::test]
    async fn annotations_beyond_ten_are_counted() {
        let annotations = ResponseAnnotations { warnings: (0..12).map(|at| format!("w{at}")).collect(), infos: vec![] };
        for values in [0, INLINE_VALUES_MAX + 1] {
            let response = success(Read::of_test().await, annotations.clone(), values, |out| out.write_all(b"[]")).await.expect("written");
            assert_eq!(response.headers()[header::CONTENT_TYPE], "application/json");
            let body = response.into_body().collect().await.expect("whole").to_bytes();
            let body: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
            assert_eq!(body["status"], "success");
            assert_eq!(body["warnings"].as_array().map(Vec::len), Some(11));
            assert_eq!(body["warnings"][10], "2 more warning annotations omitted");
            assert!(body.get("infos").is_none());
        }
    }
}
