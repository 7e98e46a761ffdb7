//! Redacts what an error quotes of the answer of a receiver, a target or a discovery source. Servers repeat parts of their requests, and
//! readers see errors.
//!
//! Only whole secrets are searched. If a beginning were redacted too, whoever chooses the text of an alert could guess the next character.

/// A shorter secret is not redacted, because it would match ordinary words.
pub const SECRET_BYTES_MIN: usize = 6;
/// The same for a part of one.
const PART_BYTES_MIN: usize = 16;
const SECRETS_MAX: usize = 64;
/// How much of an answer is searched.
pub const SEARCHED_BYTES: usize = 32 << 10;
/// How much of an answer is shown.
const SHOWN_CHARACTERS: usize = 300;

/// The secrets of a request. The default is that it had none.
#[derive(Clone, PartialEq, Eq)]
pub struct Secrets(Option<Vec<String>>);

impl Secrets {
    /// Nothing may be quoted.
    pub const UNKNOWN: Secrets = Secrets(None);

    /// Also looks for their long parts between the characters that JSON, HTML or URLs may escape. [`Self::UNKNOWN`] if they are too many.
    pub fn new<'a>(secrets: impl IntoIterator<Item = &'a str>) -> Secrets {
        let with_parts = |secret: &'a str| {
            let parts = secret.split(|it: char| !it.is_ascii_alphanumeric() && !"-_.".contains(it));
            parts.filter(move |part| (PART_BYTES_MIN..secret.len()).contains(&part.len())).chain([secret])
        };
        let all = secrets.into_iter().filter(|secret| secret.len() >= SECRET_BYTES_MIN).flat_map(with_parts);
        Secrets(Some(Vec::from_iter(all.take(SECRETS_MAX + 1).map(str::to_owned))).filter(|all| all.len() <= SECRETS_MAX))
    }

    /// Whether `answer` may repeat one of them.
    pub fn may_be_in(&self, answer: &[u8]) -> bool {
        self.0.as_ref().is_none_or(|secrets| secrets.iter().any(|secret| memchr::memmem::find(answer, secret.as_bytes()).is_some()))
    }

    /// The beginning of `answer` on one line, with `xxxxx` for secrets. `answer` may be cut short, but not before [`SEARCHED_BYTES`].
    pub fn quote(&self, answer: &[u8]) -> String {
        self.quote_beginning(answer, SEARCHED_BYTES)
    }

    /// The same for an answer that may be cut short at `bytes_max`.
    pub fn quote_beginning(&self, answer: &[u8], bytes_max: usize) -> String {
        let Some(secrets) = &self.0 else { return String::new() };
        let text = String::from_utf8_lossy(&answer[..answer.len().min(bytes_max)]);
        // All are searched in the original text: once one is replaced, another that overlaps it would not be found.
        let mut bytes = Vec::from_iter(text.bytes().map(Some));
        for (start, found) in secrets.iter().flat_map(|secret| text.match_indices(secret.as_str())) {
            bytes[start..start + found.len()].fill(None);
        }
        if answer.len() >= bytes_max {
            // The end may be the beginning of a secret.
            bytes.truncate(text.len().saturating_sub(secrets.iter().map(|secret| secret.len() + 2).max().unwrap_or(0)));
        }
        bytes.dedup_by(|byte, before| byte.is_none() && before.is_none());
        let redacted = Vec::from_iter(bytes.iter().flat_map(|byte| byte.as_ref().map_or(&b"xxxxx"[..], std::slice::from_ref)).copied());
        let redacted = String::from_utf8_lossy(&redacted);
        redacted.split_whitespace().flat_map(|word| " ".chars().chain(word.chars())).skip(1).take(SHOWN_CHARACTERS).collect()
    }
}

impl Default for Secrets {
    fn default() -> Secrets {
        Secrets::new([])
    }
}

impl std::fmt::Debug for Secrets {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Secrets")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_a_secret_is_shown_where_an_answer_is_cut() {
        for (filler, length) in [("k", SEARCHED_BYTES - 10), (" ", SHOWN_CHARACTERS - 10)] {
            let key = "k".repeat(SEARCHED_BYTES - 10);
            let quoted = Secrets::new([&key, "0123456789abcdef"]).quote((filler.repeat(length) + "0123456789abcdef").as_bytes());
            assert!(!quoted.contains("01"), "{quoted}");
        }
    }

    #[test]
    fn a_secret_with_escapes_is_found() {
        assert_eq!(
            Secrets::new(["0123456789abcdef/fedcba9876543210="]).quote(br"0123456789abcdef\/fedcba9876543210%3D"),
            r"xxxxx\/xxxxx%3D"
        );
    }
}
