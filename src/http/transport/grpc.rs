//! Unary gRPC calls of OpenTelemetry's services, on the HTTP listener.
//!
//! A call is an ordinary request: it passes the gate and its limits, and its handler returns an HTTP status and bytes. [`answer`] converts
//! that to gRPC as the last step, so that a rejection by the gate or by a starting node also has the right `grpc-status`.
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

/// The prefix of each message: a compression flag and a four-byte length.
pub const PREFIX_BYTES: usize = 5;

const CONTENT_TYPE: &str = "application/grpc";
const STATUS: &str = "grpc-status";
/// Far larger than any response to a call.
const ANSWER_BYTES_MAX: usize = 128 << 10;
/// Limit on an error message. Percent-encoding can triple its length, and clients accept 8 KiB of headers.
const MESSAGE_BYTES_MAX: usize = 2 << 10;
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Whether the request is an OpenTelemetry gRPC call. This includes traces and logs, which get `Unimplemented`.
pub fn is_call(request: &Request) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    request.uri().path().starts_with("/opentelemetry.proto.")
        && content_type.is_some_and(|value| value.as_bytes().starts_with(CONTENT_TYPE.as_bytes()))
}

/// Converts a response to gRPC. With status 200 the body becomes the message, otherwise the error text. The body must not be compressed.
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

/// OTLP exporters retry on `Unavailable`, and drop their data on other errors.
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
