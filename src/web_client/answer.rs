//! Reads a response body within limits, and decides what an error may quote of it.

use std::error::Error;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use alerting::manager::receivers::secrets::{SECRET_BYTES_MIN, Secrets};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::HeaderValue;

use super::destinations::is_guarded;
use super::read_ahead::Exchange;
use super::tasks::Tasks;
use crate::fairness::{BudgetExceeded, Lease};

/// How much of an error response is read for [`quote`].
pub const QUOTED_BYTES: usize = 8 << 10;

/// A response whose body has not been read.
pub type Response = hyper::Response<ResponseBody>;

/// It arrives as it is read.
pub struct ResponseBody {
    pub(super) incoming: Incoming,
    /// `None` once the body has ended.
    pub(super) exchange: Option<Exchange>,
    pub(super) _tasks: Arc<Tasks>,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let poll = Pin::new(&mut self.incoming).poll_frame(context);
        match (&poll, &self.exchange) {
            (Poll::Pending, Some(exchange)) => exchange.wait(context),
            (Poll::Ready(Some(Ok(frame))), Some(exchange)) => exchange.take(frame.data_ref().map_or(0, Bytes::len)),
            _ => self.exchange = None,
        }
        poll
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}

impl std::fmt::Debug for ResponseBody {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.incoming.fmt(formatter)
    }
}

/// Where a response came from. Every [`Response`] of the client has it as an extension.
#[derive(Clone, Default)]
pub(super) struct Provenance {
    /// `None` for a Unix socket, and for a name that a proxy resolved.
    pub server: Option<IpAddr>,
    pub is_redirected: bool,
    /// The sensitive headers of the request.
    pub secrets: Vec<HeaderValue>,
}

/// Why a body could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadFailure {
    #[error("the answer has more than {0} bytes")]
    TooLarge(usize),
    #[error(transparent)]
    BudgetExceeded(#[from] BudgetExceeded),
    #[error("{0}")]
    Broken(String),
}

/// Whether a redirect has led to this answer.
pub fn is_redirected(response: &Response) -> bool {
    response.extensions().get::<Provenance>().is_some_and(|provenance| provenance.is_redirected)
}

/// Whether errors must not quote this response, because it may be a page that only this node can reach: it is the target of a redirect, or
/// comes from a link-local or metadata address.
pub fn is_private(response: &Response) -> bool {
    let provenance = response.extensions().get::<Provenance>();
    provenance.is_none_or(|provenance| provenance.is_redirected || provenance.server.is_some_and(is_guarded))
}

/// The next bytes of the body; None at its end. It drops the headers, because no budget counts them and the body may take long.
pub async fn next_piece(response: &mut Response) -> Result<Option<Bytes>, String> {
    drop(std::mem::take(response.headers_mut()));
    while let Some(frame) = response.body_mut().frame().await {
        if let Ok(piece) = frame.map_err(|error| described(&error))?.into_data() {
            return Ok(Some(piece));
        }
    }
    Ok(None)
}

/// Reads the whole body and charges it to `held`. Fails beyond `bytes_max`.
pub async fn read_counted(mut response: Response, bytes_max: usize, held: &mut Lease) -> Result<Bytes, ReadFailure> {
    let mut first = None;
    let mut body = BytesMut::new();
    while let Some(piece) = held.while_idle(next_piece(&mut response)).await?.map_err(ReadFailure::Broken)? {
        held.grow(piece.len())?;
        if first.as_ref().map_or(0, Bytes::len) + body.len() + piece.len() > bytes_max {
            return Err(ReadFailure::TooLarge(bytes_max));
        }
        // Most answers are one piece, which need not be copied.
        match first.take() {
            None if body.is_empty() => first = Some(piece),
            None => body.extend_from_slice(&piece),
            Some(before) => {
                body.extend_from_slice(&before);
                body.extend_from_slice(&piece);
            }
        }
    }
    Ok(first.unwrap_or_else(|| body.freeze()))
}

/// The same without a memory budget, for callers that send one request at a time.
pub async fn read_whole(mut response: Response, bytes_max: usize) -> Result<Vec<u8>, String> {
    let body = read_beginning(&mut response, bytes_max.saturating_add(1)).await?;
    if body.len() > bytes_max { Err(ReadFailure::TooLarge(bytes_max).to_string()) } else { Ok(body) }
}

/// The first `bytes_max` bytes, or all where there are fewer.
pub async fn read_beginning(response: &mut Response, bytes_max: usize) -> Result<Vec<u8>, String> {
    let mut body = Vec::new();
    while body.len() < bytes_max {
        let Some(piece) = next_piece(response).await? else { break };
        body.extend_from_slice(&piece[..piece.len().min(bytes_max - body.len())]);
    }
    Ok(body)
}

/// The credentials that the request had in its headers.
pub fn secrets(response: &Response) -> Vec<String> {
    let headers = response.extensions().get::<Provenance>().into_iter().flat_map(|provenance| &provenance.secrets);
    let mut secrets = Vec::from_iter(headers.flat_map(|header| secrets_in(&String::from_utf8_lossy(header.as_bytes()))));
    secrets.retain(|secret| secret.len() >= SECRET_BYTES_MIN);
    secrets.sort();
    secrets.dedup();
    secrets
}

/// What a server may repeat of a header's value: all of it, its words without a scheme such as `Bearer`, the values of its `name=value`
/// pairs, and the decoded password of `Basic`.
fn secrets_in(header: &str) -> Vec<String> {
    let with_scheme = header.split_once(' ').filter(|(scheme, _)| scheme.bytes().all(|byte| byte.is_ascii_alphabetic()));
    let (scheme, credentials) = with_scheme.unwrap_or(("", header));
    let words = credentials.split([' ', ',', ';']);
    let values = words.clone().filter_map(|word| Some(word.split_once('=')?.1.trim_matches('"')));
    let login = STANDARD.decode(credentials).ok().filter(|_| scheme.eq_ignore_ascii_case("basic")).unwrap_or_default();
    let login = String::from_utf8_lossy(&login);
    // Some services take a key as the user name, without a password.
    let password = login.split_once(':').map(|(user, password)| if password.is_empty() { user } else { password });
    [header, credentials].into_iter().chain(words).chain(values).chain(password).map(str::to_owned).collect()
}

/// The beginning of `body` on one line, for an error; without credentials that the server echoes. Empty where [`is_private`].
pub fn quote(response: &Response, body: &[u8]) -> String {
    quote_without(response, body, &[])
}

/// Like [`quote`], and also without `more` secrets, which the request had elsewhere.
pub fn quote_without(response: &Response, body: &[u8], more: &[&str]) -> String {
    unquotable(response, more).quote_beginning(body, QUOTED_BYTES)
}

/// What an error must not quote of this response: the request's credentials and `more`, or anything where [`is_private`].
pub fn unquotable(response: &Response, more: &[&str]) -> Secrets {
    if is_private(response) {
        return Secrets::UNKNOWN;
    }
    Secrets::new(secrets(response).iter().map(String::as_str).chain(more.iter().copied()))
}

/// An error with its causes, but without the debug data of an HTTP/2 `GOAWAY` frame: a server chooses that, and it is not redacted.
pub(super) fn described(error: &dyn Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()).map(ToString::to_string) {
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text.truncate(text.find(" (b\"").unwrap_or(text.len()));
    text
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[test]
    fn a_secret_is_known_in_each_form_of_header() {
        let basic = ["user:s3cret-1", "s3cret-1:"].map(|login| format!("Basic {}", STANDARD.encode(login)));
        for header in
            ["s3cret-1", "Bearer s3cret-1", "session=s3cret-1; lang=en", r#"Token id="s3cret-1", realm="ops""#, &basic[0], &basic[1]]
        {
            let secrets = secrets_in(header);
            assert!(secrets.contains(&"s3cret-1".into()) && !secrets.contains(&"Bearer".into()), "{secrets:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_debug_data_of_a_goaway_frame_is_not_shown() {
        let (client, mut server) = tokio::io::duplex(4096);
        let handshake = hyper::client::conn::http2::handshake(hyper_util::rt::TokioExecutor::new(), hyper_util::rt::TokioIo::new(client));
        let (mut sender, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        let answer = sender.send_request(hyper::Request::get("http://a/").body(String::new()).unwrap());
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        server.read_exact(&mut [0; 24]).await.unwrap();
        // SETTINGS, then GOAWAY with PROTOCOL_ERROR.
        server.write_all(b"\0\0\0\x04\0\0\0\0\0\0\0\x10\x07\0\0\0\0\0\0\0\0\0\0\0\0\x01s3cret-1").await.unwrap();
        let error = answer.await.unwrap_err();
        assert!(format!("{error:?}").contains("s3cret-1"), "{error:?}");
        assert!(described(&error).ends_with("protocol error detected"), "{}", described(&error));
    }
}
