//! The web UI under `/ui/`. `make ui` builds the files from `ui/`; they are embedded in the binary, and stored and served gzip-compressed.
//!
//! The UI has no settings. Its URLs are relative and `<base>` points to its root, so it works behind a proxy with any path prefix.

use std::io::Read;
use std::sync::LazyLock;

use axum::Router;
use axum::extract::{Path, Request};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use flate2::read::GzDecoder;
use formats::time_text::{parse_duration, parse_time};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::http::params::Params;

/// File names, which include a content hash, and compressed contents.
static FILES: &[(&str, &[u8])] = include!("../../../ui/dist/files.rs");
const PAGE: &str = include_str!("../../../ui/dist/index.html");
/// The HTML for Explore. It also references the graph and editor code, so that browsers fetch them at once.
const EXPLORE: &str = include_str!("../../../ui/dist/explore.html");
/// The decompressed files, for the rare client that does not accept gzip.
static UNPACKED: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| FILES.iter().map(|(_, packed)| unpack(packed)).collect());
/// Where the page's own `<base>` and nonce go.
const HEAD: &str = "<!--head-->";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Also served while the node starts: the UI then shows that and waits.
pub fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    Router::new()
        .route("/", get(|| async { moved("ui/".to_string()) }))
        .route("/graph", get(|params: Params| async move { moved(format!("ui/{}", explore(&params))) }))
        .route("/ui", get(page))
        .route("/ui/", get(page))
        .route("/ui/{*path}", get(page))
        .route("/ui/assets/{name}", get(asset))
}

/// Redirects links to Prometheus' UI (`/query?g0.expr=…`) to Tern's. Without that parameter, `/query` is InfluxDB's path.
pub async fn answer_old_links(request: Request, next: Next) -> Response {
    let params = Params::from_query(request.uri().query().unwrap_or(""));
    match params.get("g0.expr") {
        Some(_) => moved(format!("ui/{}", explore(&params))),
        None => next.run(request).await,
    }
}

/// The Explore URL with the queries of all panels, and the range and display mode of the first.
fn explore(params: &Params) -> String {
    let mut address = String::from("explore?");
    let mut add = |name: &str, value: &str| {
        if !address.ends_with('?') {
            address.push('&');
        }
        address.push_str(name);
        address.push('=');
        address.extend(utf8_percent_encode(value, ESCAPED));
    };
    (0..).map_while(|panel| params.get(&format!("g{panel}.expr"))).for_each(|query| add("q", query));
    if let Some(length) = params.get("g0.range_input") {
        let end_ms = params.get("g0.end_input").and_then(|end| parse_time(&format!("{}Z", end.replace(' ', "T"))));
        let length_ms = parse_duration(length);
        match (end_ms, length_ms) {
            (Some(end_ms), Some(length_ms)) => add("t", &format!("{}..{}", (end_ms - length_ms) / 1000, end_ms / 1000)),
            _ => add("t", &format!("-{length}")),
        }
    }
    if matches!(params.get("g0.tab"), Some("1" | "table")) {
        add("show", "table");
    }
    if matches!(params.get("g0.stacked"), Some("1")) {
        add("stack", "");
    }
    address
}

/// Redirects to a relative URL, which works behind any proxy.
fn moved(to: String) -> Response {
    let Ok(to) = HeaderValue::from_bytes(to.as_bytes()) else { return StatusCode::BAD_REQUEST.into_response() };
    (StatusCode::FOUND, [(header::LOCATION, to)]).into_response()
}

async fn page(uri: Uri) -> Response {
    let nonce = format!("{:032x}", rand::random::<u128>());
    let head = format!(r#"<base href="{}"><meta property="csp-nonce" nonce="{nonce}">"#, base(uri.path()));
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-{nonce}'; connect-src 'self'; img-src 'self' data: blob:; \
         base-uri 'self'; form-action 'self'; frame-ancestors 'self'"
    );
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8".to_string()),
        (header::CACHE_CONTROL, "no-store".to_string()),
        (header::CONTENT_SECURITY_POLICY, policy),
    ];
    let page = if uri.path().trim_end_matches('/').ends_with("/ui/explore") { EXPLORE } else { PAGE };
    let page = page.replacen(HEAD, &head, 1).replacen("<style>", &format!(r#"<style nonce="{nonce}">"#), 1);
    with_common((headers, page).into_response())
}

/// The relative path from the page's URL to `ui/`.
fn base(path: &str) -> String {
    let below = path.split_once("/ui").map_or("", |(_, below)| below);
    match below.matches('/').count() {
        0 => "ui/".to_string(),
        1 => "./".to_string(),
        depth => "../".repeat(depth - 1),
    }
}

async fn asset(Path(name): Path<String>, headers: HeaderMap) -> Response {
    let Some(position) = FILES.iter().position(|(file, _)| *file == name) else {
        // A page that was loaded before an upgrade requests files of the old version.
        return (StatusCode::NOT_FOUND, "no such file; load the page again\n").into_response();
    };
    let content_type = match name.rsplit_once('.') {
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        _ => "application/octet-stream",
    };
    let head = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "public, max-age=31536000, immutable"),
        (header::VARY, "accept-encoding"),
    ];
    let accepted = headers.get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok()).unwrap_or("");
    if accepted.contains("gzip") {
        return with_common((head, [(header::CONTENT_ENCODING, "gzip")], FILES[position].1).into_response());
    }
    with_common((head, UNPACKED[position].as_slice()).into_response())
}

fn unpack(packed: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    // Cannot fail: the files are part of this program.
    let _ = GzDecoder::new(packed).read_to_end(&mut plain);
    plain
}

fn with_common(mut response: Response) -> Response {
    let common: [(HeaderName, &str); 2] = [(header::X_CONTENT_TYPE_OPTIONS, "nosniff"), (header::REFERRER_POLICY, "same-origin")];
    response.headers_mut().extend(common.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_leads_to_the_pages_folder_from_every_depth() {
        for (path, expected) in [("/ui", "ui/"), ("/ui/", "./"), ("/ui/explore", "./"), ("/ui/alerts/17", "../"), ("/a/b/ui/explore", "./")]
        {
            assert_eq!(base(path), expected, "{path}");
        }
    }

    #[test]
    fn links_of_prometheus_keep_their_queries_and_range() {
        let to = |query| explore(&Params::from_query(query));
        assert_eq!(to("g0.expr=up&g0.range_input=1h&g0.tab=graph"), "explore?q=up&t=-1h");
        assert_eq!(to("g0.expr=a%7Bb%3D%22c%22%7D&g1.expr=d&g0.tab=1"), "explore?q=a%7Bb%3D%22c%22%7D&q=d&show=table");
        assert_eq!(to("g0.expr=up&g0.range_input=1h&g0.end_input=2026-12-17 13:00:00"), "explore?q=up&t=1797508800..1797512400");
    }

    #[tokio::test]
    async fn every_file_that_the_page_names_is_there_and_unpacks() {
        assert!(EXPLORE.contains("./assets/editor-"));
        let named = [PAGE, EXPLORE].into_iter().flat_map(|page| page.split('"')).filter_map(|text| text.strip_prefix("./assets/"));
        assert_eq!(named.filter(|name| !FILES.iter().any(|(file, _)| file == name)).count(), 0);
        for (name, _) in FILES {
            let answer = asset(Path((*name).to_string()), HeaderMap::new()).await;
            assert_eq!(answer.status(), 200, "{name}");
        }
        assert_eq!(asset(Path("gone.js".into()), HeaderMap::new()).await.status(), 404);
    }
}
