//! Escaping of texts for HTML, JavaScript and URLs, with the characters and entities that Go uses.

use std::fmt::Write;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The characters that Go's `url.QueryEscape` escapes.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// For the text of an element, as the function `html` does it.
pub fn html(text: &str) -> String {
    replace(text, |character| match character {
        '\0' => Some("\u{fffd}"),
        '"' => Some("&#34;"),
        '\'' => Some("&#39;"),
        '&' => Some("&amp;"),
        '<' => Some("&lt;"),
        '>' => Some("&gt;"),
        _ => None,
    })
}

/// For a value of an attribute without quotes, where spaces and equal signs mean something too.
pub fn unquoted_attribute(text: &str) -> String {
    replace(&html(text), |character| match character {
        '\t' => Some("&#9;"),
        '\n' => Some("&#10;"),
        '\u{b}' => Some("&#11;"),
        '\u{c}' => Some("&#12;"),
        '\r' => Some("&#13;"),
        ' ' => Some("&#32;"),
        '=' => Some("&#61;"),
        '`' => Some("&#96;"),
        _ => None,
    })
}

/// For a text inside quotes of JavaScript.
pub fn js(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\\' => out.push_str("\\\\"),
            '\'' => out.push_str("\\'"),
            '"' => out.push_str("\\\""),
            '<' | '>' | '&' | '=' | '\u{2028}' | '\u{2029}' | '\0'..' ' => {
                // Writing to a String cannot fail.
                let _ = write!(out, "\\u{:04X}", u32::from(character));
            }
            _ => out.push(character),
        }
    }
    out
}

/// For one element of a path.
pub fn path_escape(text: &str) -> String {
    utf8_percent_encode(text, QUERY).to_string()
}

/// For a part of a query string, as Go's `url.QueryEscape`: a space becomes a plus.
pub fn url_query(text: &str) -> String {
    path_escape(text).replace("%20", "+")
}

/// For a part of a query string in a page, where Go writes spaces as `%20` and digits in lower case.
pub fn url_component(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_ascii_alphanumeric() || "-_.~".contains(character) {
            out.push(character);
        } else {
            push_percent_encoded(&mut out, character);
        }
    }
    out
}

/// For the place of a whole URL: its own punctuation and escapes stay.
pub fn url_parts(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        let is_escape = character == '%' && bytes.get(at + 1..at + 3).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
        let stays = character.is_ascii_alphanumeric() || "!#$&*+,/:;=?@[]-._~".contains(character) || is_escape;
        if stays { out.push(character) } else { push_percent_encoded(&mut out, character) }
    }
    out
}

/// Whether a URL is safe in a page: relative, or of a scheme that runs no program.
pub fn is_harmless_url(url: &str) -> bool {
    match url.split_once(':') {
        Some((scheme, _)) if !scheme.contains('/') => ["http", "https", "mailto"].iter().any(|known| scheme.eq_ignore_ascii_case(known)),
        _ => true,
    }
}

fn push_percent_encoded(out: &mut String, character: char) {
    for byte in character.encode_utf8(&mut [0; 4]).bytes() {
        // Writing to a String cannot fail.
        let _ = write!(out, "%{byte:02x}");
    }
}

fn replace(text: &str, replacement: impl Fn(char) -> Option<&'static str>) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match replacement(character) {
            Some(other) => out.push_str(other),
            None => out.push(character),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_place_has_its_characters() {
        assert_eq!(html("<a href='x'>\"&"), "&lt;a href=&#39;x&#39;&gt;&#34;&amp;");
        assert_eq!(unquoted_attribute("a b=c"), "a&#32;b&#61;c");
        assert_eq!(js("it's </x>\n"), "it\\'s \\u003C/x\\u003E\\u000A");
        assert_eq!(url_query("a b&c=d/é"), "a+b%26c%3Dd%2F%C3%A9");
        assert_eq!(url_parts("http://x/a b?c=%41&d=\"é"), "http://x/a%20b?c=%41&d=%22%c3%a9");
        assert!(is_harmless_url("/a:b") && is_harmless_url("HTTPS://x") && !is_harmless_url("javascript:alert(1)"));
    }
}
