//! The URL of a target, escaped as Go's `net/url` does.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};

const PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');
const QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b' ');

/// Parameters are sorted by name. A `?` in the path is escaped: it does not start a query string.
pub fn scrape_url(scheme: &str, address: &str, path: &str, parameters: &BTreeMap<String, Vec<String>>) -> String {
    let slash = if path.is_empty() || path.starts_with('/') { "" } else { "/" };
    // The zone of an IPv6 address (RFC 6874).
    let address = address.replace('%', "%25");
    let mut url = format!("{scheme}://{address}{slash}{}", utf8_percent_encode(path, PATH));
    let pairs = parameters.iter().flat_map(|(name, values)| values.iter().map(move |value| (name, value)));
    for (place, (name, value)) in pairs.enumerate() {
        url.push(if place == 0 { '?' } else { '&' });
        url.push_str(&escaped(name));
        url.push('=');
        url.push_str(&escaped(value));
    }
    url
}

fn escaped(text: &str) -> String {
    percent_encode(text.as_bytes(), QUERY).to_string().replace(' ', "+")
}
