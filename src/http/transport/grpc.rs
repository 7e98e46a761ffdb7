//! Unary gRPC calls of OpenTelemetry's services, on the HTTP listener.
//!
//! A call is an ordinary request: it passes the gate and its limits, and its handler answers with an HTTP status and bytes. Only at the
//! very end does [`answer`] turn that into gRPC, so a refusal of the gate or of a starting node has the right `grpc-status` too.
//!
//! <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>, <https://opentelemetry.io/docs/specs/otlp/#otlpgrpc-response>

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::Frame;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use tonic::Code;

/// Before each message: whether it is compressed, and its length in four bytes.
pub const PREFIX_BYTES: usize = 5;

const CONTENT_TYPE: &str = "application/grpc";
const STATUS: &str = "grpc-status";
/// Far above what a call is answered with.
const ANSWER_BYTES_MAX: usize = 128 << 10;
/// Of an error's text. Encoded it may be three times as long, and clients take 8 KiB of headers.
const MESSAGE_BYTES_MAX: usize = 2 << 10;
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Whether the request is such a call. Those for traces and logs are, and are told that nothing implements them.
pub fn is_call(request: &Request) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    request.uri().path().starts_with("/opentelemetry.proto.")
        && content_type.is_some_and(|value| value.as_bytes().starts_with(CONTENT_TYPE.as_bytes()))
}

/// The body of an answer with 200 becomes the message; that of any other the text of the error. It must not be compressed.
pub async fn answer(response: Response) -> Response {
    let (mut head, body) = response.into_parts();
    let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let code = code(std::mem::replace(&mut head.status, StatusCode::OK));
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    head.headers.insert("grpc-accept-encoding", HeaderValue::from_static("identity,gzip,deflate,zstd"));
    let mut outcome = HeaderMap::new();
    outcome.insert(STATUS, HeaderValue::from(code as i32));
    if code != Code::Ok {
        let text = percent_encode(body[..body.len().min(MESSAGE_BYTES_MAX)].trim_ascii(), ESCAPED).to_string();
        if let Ok(text) = HeaderValue::try_from(text) {
            outcome.insert("grpc-message", text);
        }
        head.headers.extend(outcome);
        return Response::from_parts(head, Body::empty());
    }
    // A load balancer may pass the call on as HTTP/1.1, where only trailers that were announced are sent.
    head.headers.insert(header::TRAILER, HeaderValue::from_static(STATUS));
    let prefix = Bytes::from([&[0][..], &(body.len() as u32).to_be_bytes()].concat());
    let frames = [Frame::data(prefix), Frame::data(body), Frame::trailers(outcome)];
    Response::from_parts(head, Body::new(StreamBody::new(futures::stream::iter(frames.map(Ok::<_, Infallible>)))))
}

/// OTLP's exporters try again after `Unavailable`, and drop their data after the others.
fn code(status: StatusCode) -> Code {
    match status {
        StatusCode::OK => Code::Ok,
        StatusCode::BAD_REQUEST => Code::InvalidArgument,
        StatusCode::UNAUTHORIZED => Code::Unauthenticated,
        StatusCode::FORBIDDEN => Code::PermissionDenied,
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED | StatusCode::UNSUPPORTED_MEDIA_TYPE => Code::Unimplemented,
        StatusCode::PAYLOAD_TOO_LARGE | StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => Code::ResourceExhausted,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::REQUEST_TIMEOUT => Code::Unavailable,
        _ => Code::Internal,
    }
}
