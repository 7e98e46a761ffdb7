//! An email as it is sent to the server: addresses, headers, body.

use std::fmt::Write;

use md5::{Digest, Md5};

use super::base64;

/// The longest line of quoted-printable text (RFC 2045).
const LINE_BYTES_MAX: usize = 76;

/// An email with everything needed to deliver it. It contains secrets: do not log it.
#[derive(Clone, PartialEq)]
pub struct Mail {
    /// Host and port of the server.
    pub host: String,
    pub port: String,
    /// The name we give in `EHLO`.
    pub hello: String,
    pub encryption: Encryption,
    /// Without it no authentication is tried.
    pub login: Option<Login>,
    pub from: String,
    pub to: Vec<String>,
    /// Headers and body, lines ending in CR LF.
    pub message: Vec<u8>,
}

impl std::fmt::Debug for Mail {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "mail with {} bytes for {} addresses", self.message.len(), self.to.len())
    }
}

/// When the connection becomes encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// From its first byte.
    Implicit,
    /// By STARTTLS, which the server must offer.
    Required,
    /// Never.
    None,
}

/// The credentials for the mail server.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    pub user: String,
    /// For PLAIN and LOGIN.
    pub password: String,
    /// For CRAM-MD5.
    pub secret: String,
    pub identity: String,
}

/// An SMTP authentication mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    CramMd5,
    Plain,
    Login,
}

impl Login {
    /// The first of the server's mechanisms for which there is a secret. `offered` is the text after `AUTH` in the reply to `EHLO`.
    pub fn choose(&self, offered: &str) -> Result<Mechanism, String> {
        let usable = |name: &str| match name.to_ascii_uppercase().as_str() {
            "CRAM-MD5" if !self.secret.is_empty() => Some(Mechanism::CramMd5),
            "PLAIN" if !self.password.is_empty() => Some(Mechanism::Plain),
            "LOGIN" if !self.password.is_empty() => Some(Mechanism::Login),
            _ => None,
        };
        let none = || format!("the mail server offers {offered:?}; set auth_password for PLAIN and LOGIN, auth_secret for CRAM-MD5");
        offered.split_whitespace().find_map(usable).ok_or_else(none)
    }

    /// The response to the server's CRAM-MD5 challenge (RFC 2195). Neither is base64-encoded.
    pub fn cram_md5(&self, challenge: &[u8]) -> String {
        let proof = model::hex::encode(&hmac_md5(self.secret.as_bytes(), challenge));
        format!("{} {proof}", self.user)
    }
}

/// RFC 2104.
fn hmac_md5(key: &[u8], text: &[u8]) -> [u8; 16] {
    let mut block = [0; 64];
    match key.len() {
        0..=64 => block[..key.len()].copy_from_slice(key),
        _ => block[..16].copy_from_slice(&Md5::digest(key)),
    }
    let inner = Md5::new().chain_update(block.map(|byte| byte ^ 0x36)).chain_update(text).finalize();
    Md5::new().chain_update(block.map(|byte| byte ^ 0x5c)).chain_update(inner).finalize().into()
}

/// The addresses of a list such as `Ops <ops@example.org>, a@b`, without the names.
pub fn addresses(list: &str) -> Result<Vec<String>, String> {
    let (mut parts, mut begin, mut quoted) = (Vec::new(), 0, false);
    for (at, character) in list.char_indices() {
        match character {
            '"' => quoted = !quoted,
            ',' if !quoted => {
                parts.push(&list[begin..at]);
                begin = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&list[begin..]);
    // A template may leave an entry empty. Go skips those too.
    parts.retain(|part| !part.trim().is_empty());
    if parts.is_empty() { Err("there is no mail address".to_owned()) } else { parts.into_iter().map(address).collect() }
}

fn address(text: &str) -> Result<String, String> {
    let text = text.trim();
    let bare = match (text.rfind('<'), text.strip_suffix('>')) {
        (Some(begin), Some(inner)) => &inner[begin + 1..],
        _ => text,
    };
    let is_bad = |character: char| character.is_whitespace() || character.is_control() || "<>()[],;:\\\"".contains(character);
    match bare.rsplit_once('@') {
        Some((user, host)) if !user.is_empty() && !host.is_empty() && !bare.contains(is_bad) && !text.contains(char::is_control) => {
            Ok(bare.to_owned())
        }
        _ => Err(format!("{text:?} is no mail address; write name@example.org")),
    }
}

/// A header line. Non-ASCII text is encoded as in RFC 2047, and line breaks cannot inject headers.
pub fn header(name: &str, text: &str) -> String {
    let text = text.replace(['\r', '\n'], " ");
    let is_plain = text.bytes().all(|byte| (0x20..0x7f).contains(&byte)) && !text.contains("=?");
    if is_plain {
        return format!("{name}: {}\r\n", text.trim());
    }
    let mut words = vec![String::new()];
    for character in text.trim().chars() {
        let mut encoded = String::new();
        for byte in character.encode_utf8(&mut [0; 4]).bytes() {
            match byte {
                b' ' => encoded.push('_'),
                b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' | b'!' | b'*' | b'+' | b'-' | b'/' | b'.' | b':' | b'@' => {
                    encoded.push(char::from(byte))
                }
                // Writing to a String cannot fail.
                _ => drop(write!(encoded, "={byte:02X}")),
            }
        }
        if words.last().is_some_and(|word| word.len() + encoded.len() > LINE_BYTES_MAX - 14) {
            words.push(String::new());
        }
        if let Some(word) = words.last_mut() {
            word.push_str(&encoded);
        }
    }
    let words: Vec<String> = words.iter().map(|word| format!("=?utf-8?q?{word}?=")).collect();
    format!("{name}: {}\r\n", words.join("\r\n "))
}

/// Text as quoted-printable (RFC 2045).
pub fn quoted_printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + text.len() / 8);
    for line in text.replace("\r\n", "\n").split('\n') {
        let mut length = 0;
        for (at, byte) in line.bytes().enumerate() {
            let at_end = at + 1 == line.len();
            let is_plain = matches!(byte, b'!'..=b'<' | b'>'..=b'~') || (matches!(byte, b' ' | b'\t') && !at_end);
            let width = if is_plain { 1 } else { 3 };
            if length + width > LINE_BYTES_MAX - 1 {
                out.push_str("=\r\n");
                length = 0;
            }
            if is_plain {
                out.push(char::from(byte));
            } else {
                // Writing to a String cannot fail.
                let _ = write!(out, "={byte:02X}");
            }
            length += width;
        }
        out.push_str("\r\n");
    }
    out.truncate(out.len() - 2);
    out
}

/// Returns the content type and the `multipart/alternative` body. Empty parts are omitted; pass the preferred part last.
pub fn alternatives(boundary_seed: &str, parts: &[(&str, &str)]) -> (String, String) {
    let boundary = base64(boundary_seed.as_bytes()).replace(['+', '/', '='], "").chars().take(60).collect::<String>();
    let mut body = String::new();
    for (kind, text) in parts.iter().filter(|(_, text)| !text.is_empty()) {
        body.push_str(&format!(
            "--{boundary}\r\nContent-Transfer-Encoding: quoted-printable\r\nContent-Type: {kind}; charset=UTF-8\r\n\r\n{}\r\n",
            quoted_printable(text)
        ));
    }
    body.push_str(&format!("--{boundary}--\r\n"));
    (format!("multipart/alternative; boundary={boundary}"), body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_addresses_are_taken_apart() {
        assert_eq!(addresses("a@b").unwrap(), ["a@b"]);
        assert_eq!(addresses(r#""Last, First" <x+y@example.org>, a@b"#).unwrap(), ["x+y@example.org", "a@b"]);
        assert_eq!(addresses("a@b, ,c@d,").unwrap(), ["a@b", "c@d"]);
        for bad in ["", ",", "a", "a b@c", "a@b\r\nRCPT TO:<c@d>"] {
            assert!(addresses(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn headers_hold_one_line_and_any_text() {
        assert_eq!(header("Subject", "a\r\nBcc: x"), "Subject: a  Bcc: x\r\n");
        assert_eq!(header("Subject", "Größe 5"), "Subject: =?utf-8?q?Gr=C3=B6=C3=9Fe_5?=\r\n");
        let long = header("Subject", &"ä".repeat(100));
        assert!(long.lines().all(|line| line.len() <= LINE_BYTES_MAX + 12), "{long}");
    }

    #[test]
    fn quoted_printable_keeps_lines_short() {
        assert_eq!(quoted_printable("a=b \nä"), "a=3Db=20\r\n=C3=A4");
        let long = quoted_printable(&"x".repeat(200));
        assert!(long.lines().all(|line| line.len() <= LINE_BYTES_MAX));
        assert_eq!(long.replace("=\r\n", ""), "x".repeat(200));
    }

    #[test]
    fn the_first_mechanism_with_a_secret_is_taken() {
        let login = Login { user: "u".to_owned(), password: "p".to_owned(), secret: String::new(), identity: String::new() };
        assert_eq!(login.choose("CRAM-MD5 LOGIN PLAIN"), Ok(Mechanism::Login));
        assert!(login.choose("XOAUTH2").is_err());
    }

    #[test]
    fn challenges_are_answered_as_in_the_rfc() {
        let login =
            Login { user: "tim".to_owned(), password: String::new(), secret: "tanstaaftanstaaf".to_owned(), identity: String::new() };
        assert_eq!(login.choose("PLAIN CRAM-MD5"), Ok(Mechanism::CramMd5));
        let answer = login.cram_md5(b"<1896.697170952@postoffice.reston.mci.net>");
        assert_eq!(answer, "tim b913a602c7eda7a495b4e6e7334d3890");
    }
}
