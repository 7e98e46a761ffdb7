//! Parameters of a request: those of the URL and, for a POSTed form, those of the body, as one ordered list. Go merges
//! them the same way, the body's first.

use std::num::IntErrorKind;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{Method, header};
use formats::time_text::{parse_duration, parse_time};
use model::heap::{self, ReadMemory};

use crate::http::failure::{Failure, Kind};
use crate::http::transport::body::Received;
use crate::http::transport::long_target::QueryInBody;

/// A form holds a query's text and selectors; Go's own limit is 10 MB.
const FORM_BYTES_MAX: usize = 10 << 20;

/// Limit on the number of fields; no legitimate request has more.
const FIELDS_MAX: usize = 10_000;
/// Limit on a field that is not PromQL. Errors quote it, at up to ten times its size.
const FIELD_BYTES_MAX: usize = 512 << 10;

/// The parameters with which a proxy restricts a request to one tenant.
const FILTERS: [&str; 3] = ["extra_label", "extra_filters", "extra_filters[]"];

/// The merged parameters, form fields first. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Params {
    pairs: Arc<Vec<(String, String)>>,
    /// How many of them come from the form.
    form_fields: usize,
    /// The first field that failed to parse. Go skips such a field and lets the handler decide.
    broken: Option<String>,
    /// The same among [`FILTERS`], which no handler may skip.
    broken_filter: Option<String>,
}

impl Params {
    /// The parameters of a URL's query alone.
    pub fn from_query(query: &str) -> Params {
        Params::read(b"", query.as_bytes())
    }

    /// The parameters of the form, if the request has one, and of the URL.
    pub fn of_request(parts: &Parts, body: &[u8]) -> Result<Params, Failure> {
        let query = parts.uri.query().unwrap_or("").as_bytes();
        let form = if has_form(parts) { body } else { b"" };
        if form.len() > FORM_BYTES_MAX {
            return Err(Failure::bad_data(format!("error parsing form values: the form is larger than {FORM_BYTES_MAX} bytes")));
        }
        let fields = [form, query].into_iter().map(|encoded| encoded.iter().filter(|&&byte| byte == b'&').count()).sum::<usize>();
        if fields > FIELDS_MAX {
            return Err(Failure::bad_data(format!("more than {FIELDS_MAX} parameters")));
        }
        // A byte that is not UTF-8 becomes three, and an error keeps a copy of its query.
        if !heap::request_may_allocate(7 * (form.len() + query.len())) {
            return Err(Failure::new(Kind::Unavailable, ReadMemory::REFUSAL));
        }
        let params = Params::read(form, query);
        let is_promql = |name: &str| matches!(name, "query" | "expr") || name.starts_with("match") || name.starts_with("extra_filters");
        if let Some((name, _)) = params.iter().find(|(name, value)| name.len() + value.len() > FIELD_BYTES_MAX && !is_promql(name)) {
            return Err(Failure::bad_data(format!("the parameter {name:.100} is longer than {FIELD_BYTES_MAX} bytes")));
        }
        // The reservation may last as long as the request, so it shrinks to what an error would copy: the query.
        let copied_bytes = params.iter().filter(|(name, _)| is_promql(name)).map(|(_, value)| value.len()).sum();
        heap::request_may_allocate(copied_bytes).then_some(params).ok_or_else(|| Failure::new(Kind::Unavailable, ReadMemory::REFUSAL))
    }

    /// Parses the fields of `a=1&b=%20`. Invalid UTF-8 is replaced, and then matches nothing.
    fn read(form: &[u8], query: &[u8]) -> Params {
        let (mut pairs, mut form_fields, mut broken, mut broken_filter) = (Vec::new(), 0, None, None);
        for encoded in [form, query] {
            form_fields = pairs.len();
            for field in encoded.split(|&byte| byte == b'&').filter(|field| !field.is_empty()) {
                let equals = field.iter().position(|&byte| byte == b'=').unwrap_or(field.len());
                match (decode_component(&field[..equals]), decode_component(field.get(equals + 1..).unwrap_or(b""))) {
                    (Ok(name), Ok(value)) => pairs.push((name, value)),
                    (Ok(name), Err(escape)) if FILTERS.contains(&name.as_str()) => {
                        broken_filter.get_or_insert_with(|| format!("invalid URL escape {escape:?} in {name}; write % as %25"));
                    }
                    (Err(escape), _) | (_, Err(escape)) => {
                        broken.get_or_insert_with(|| format!("invalid URL escape {escape:?}"));
                    }
                }
            }
        }
        Params { pairs: Arc::new(pairs), form_fields, broken, broken_filter }
    }

    /// All names with their values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// `extra_label` and `extra_filters[]` with their values, those of the URL first. Fails if one could not be parsed, because without it
    /// the request would reach all tenants.
    pub fn filters(&self) -> Result<impl Iterator<Item = (&str, &str)>, &str> {
        let url_first = self.iter().skip(self.form_fields).chain(self.iter().take(self.form_fields));
        self.broken_filter.as_deref().map_or(Ok(url_first.filter(|(name, _)| FILTERS.contains(name))), Err)
    }

    /// Fails if a field could not be parsed. For calls that must see every parameter.
    pub fn all_readable(&self) -> Result<(), Failure> {
        match self.broken.as_ref().or(self.broken_filter.as_ref()) {
            Some(cause) => Err(Failure::bad_data(format!("error parsing form values: {cause}"))),
            None => Ok(()),
        }
    }

    /// The first value of a parameter; an empty value counts as absent, as in Prometheus.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.pairs.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> + 'a {
        self.pairs.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// A time that may be absent.
    pub fn time(&self, name: &str) -> Result<Option<i64>, Failure> {
        self.plain_time(name).map_err(|cause| Failure::parameter(name, cause))
    }

    /// Like [`Params::time`], but the error lacks the `invalid parameter` prefix.
    pub fn plain_time(&self, name: &str) -> Result<Option<i64>, String> {
        let Some(text) = self.get(name) else { return Ok(None) };
        parse_time(text).map(Some).ok_or_else(|| format!("invalid time value for '{name}': {}", not_a_time(text)))
    }

    pub fn required_time(&self, name: &str) -> Result<i64, Failure> {
        let text = self.get(name).unwrap_or("");
        parse_time(text).ok_or_else(|| Failure::parameter(name, not_a_time(text)))
    }

    pub fn duration_ms(&self, name: &str) -> Result<Option<i64>, Failure> {
        self.plain_duration_ms(name).map_err(|cause| Failure::parameter(name, cause))
    }

    /// An optional duration. The error lacks the `invalid parameter` prefix.
    pub fn plain_duration_ms(&self, name: &str) -> Result<Option<i64>, String> {
        self.get(name).map(duration_or_cause).transpose()
    }

    pub fn required_duration_ms(&self, name: &str) -> Result<i64, Failure> {
        duration_or_cause(self.get(name).unwrap_or("")).map_err(|cause| Failure::parameter(name, cause))
    }

    /// `limit=`: absent or 0 is no limit.
    pub fn limit(&self, name: &str) -> Result<Option<usize>, Failure> {
        let Some(text) = self.get(name) else { return Ok(None) };
        match parse_whole(text) {
            Ok(limit) if limit >= 0 => Ok(usize::try_from(limit).ok().filter(|&limit| limit > 0)),
            Ok(_) => Err(Failure::parameter(name, "limit must be non-negative")),
            Err(cause) => Err(Failure::parameter(name, cause)),
        }
    }

    /// A boolean as Go's `strconv.ParseBool` parses it; `None` if absent. The error is the invalid value.
    pub fn flag(&self, name: &str) -> Result<Option<bool>, &str> {
        match self.get(name) {
            None => Ok(None),
            Some("1" | "t" | "T" | "true" | "TRUE" | "True") => Ok(Some(true)),
            Some("0" | "f" | "F" | "false" | "FALSE" | "False") => Ok(Some(false)),
            Some(text) => Err(text),
        }
    }
}

/// Parses an integer, with the error messages of Go's `strconv.Atoi`.
pub fn parse_whole(text: &str) -> Result<i64, String> {
    text.parse::<i64>().map_err(|error| {
        let reason = match error.kind() {
            IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
            _ => "invalid syntax",
        };
        format!("strconv.Atoi: parsing {text:?}: {reason}")
    })
}

fn not_a_time(text: &str) -> String {
    format!("cannot parse {text:?} to a valid timestamp")
}

fn duration_or_cause(text: &str) -> Result<i64, String> {
    parse_duration(text).ok_or_else(|| {
        let overflows = text.parse::<f64>().is_ok_and(|seconds| !seconds.is_nan());
        format!("cannot parse {text:?} to a valid duration{}", if overflows { ". It overflows int64" } else { "" })
    })
}

impl<S: Send + Sync> FromRequestParts<S> for Params {
    type Rejection = Failure;

    /// Reuses the parameters that were parsed at admission, if any.
    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Params, Failure> {
        match parts.extensions.remove::<Params>() {
            Some(params) => Ok(params),
            None => Params::of_request(parts, parts.extensions.get::<Received>().map_or(&[][..], |body| &body.bytes()[..])),
        }
    }
}

/// Whether the body holds parameters: a form as Go would parse it, or a long query string.
pub fn has_form(parts: &Parts) -> bool {
    let content_type = parts.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
    let is_form = content_type.split(';').next().unwrap_or("").trim().eq_ignore_ascii_case("application/x-www-form-urlencoded");
    ((parts.method == Method::POST || parts.method == Method::PUT) && is_form) || parts.extensions.get::<QueryInBody>().is_some()
}

/// Percent-decodes. The error is the invalid escape sequence.
fn decode_component(encoded: &[u8]) -> Result<String, String> {
    let mut decoded = Vec::with_capacity(encoded.len());
    let mut rest = encoded;
    while let Some((&byte, tail)) = rest.split_first() {
        rest = tail;
        match byte {
            b'+' => decoded.push(b' '),
            b'%' => {
                let digits = tail.get(..2).and_then(|digits| Some(hex_digit(digits[0])? << 4 | hex_digit(digits[1])?));
                let wrong = || format!("%{}", String::from_utf8_lossy(&tail[..tail.len().min(2)]));
                decoded.push(digits.ok_or_else(wrong)?);
                rest = &tail[2..];
            }
            other => decoded.push(other),
        }
    }
    Ok(String::from_utf8(decoded).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
}

fn hex_digit(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).map(|value| value as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_form_and_the_url_merge_with_the_form_first() {
        let request = axum::http::Request::builder()
            .method("POST")
            .uri("/api/v1/series?match[]=up&limit=5")
            .header("content-type", "application/x-www-form-urlencoded; charset=utf-8")
            .body(())
            .expect("request");
        let params = Params::of_request(&request.into_parts().0, b"match%5B%5D=%7Bjob%3D%22a+b%22%7D&limit=7").expect("valid");
        assert_eq!(params.all("match[]").collect::<Vec<_>>(), ["{job=\"a b\"}", "up"]);
        assert_eq!(params.limit("limit").expect("number"), Some(7));
        let filtered = Params::read(b"extra_label=form&other=%", b"query=up&extra_filters[]=url");
        assert_eq!(filtered.filters().unwrap().map(|(_, value)| value).collect::<Vec<_>>(), ["url", "form"]);
    }

    #[test]
    fn wrong_values_are_named_in_upstreams_words() {
        let params = Params::from_query("time=soon&step=x&far=1e300&limit=-1&many=99999999999999999999&few=a&empty=");
        assert_eq!(
            params.time("time").expect_err("wrong").text,
            "invalid parameter \"time\": invalid time value for 'time': cannot parse \"soon\" to a valid timestamp"
        );
        assert_eq!(
            params.required_time("time").expect_err("wrong").text,
            "invalid parameter \"time\": cannot parse \"soon\" to a valid timestamp"
        );
        assert_eq!(
            params.duration_ms("step").expect_err("wrong").text,
            "invalid parameter \"step\": cannot parse \"x\" to a valid duration"
        );
        assert_eq!(
            params.required_duration_ms("far").expect_err("too far").text,
            "invalid parameter \"far\": cannot parse \"1e300\" to a valid duration. It overflows int64"
        );
        let limit = |name| params.limit(name).expect_err("wrong").text;
        assert_eq!(limit("limit"), "invalid parameter \"limit\": limit must be non-negative");
        assert_eq!(limit("few"), "invalid parameter \"few\": strconv.Atoi: parsing \"a\": invalid syntax");
        assert_eq!(limit("many"), "invalid parameter \"many\": strconv.Atoi: parsing \"99999999999999999999\": value out of range");
        assert_eq!(params.get("empty"), None);
        assert!(params.required_time("start").is_err());
    }

    #[test]
    fn a_field_that_cannot_be_read_is_left_out_and_remembered() {
        let params = Params::from_query("a=%4&match[]=up&b=%zz1&c=%e2%82%ac+1");
        assert_eq!((params.get("a"), params.get("b"), params.get("c")), (None, None, Some("€ 1")));
        assert_eq!(params.all_readable().expect_err("broken").text, "error parsing form values: invalid URL escape \"%4\"");
        assert!(Params::from_query("a=%41").all_readable().is_ok());
    }

    #[test]
    fn flags_are_read_as_go_reads_them() {
        let params = Params::from_query("a=T&b=0&c=yes");
        assert_eq!((params.flag("a"), params.flag("b"), params.flag("d")), (Ok(Some(true)), Ok(Some(false)), Ok(None)));
        assert_eq!(params.flag("c"), Err("yes"));
    }
}
