//! Replies of the API, and parsing of its parameters.

use model::labels::LabelSet;
use model::matcher::{MatchOp, Matcher};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde_json::json;

use crate::manager::config::Receiver;
use crate::manager::matcher::{PatternBudget, TooMuchWork, Work, all_match_within, new_matcher, parse_matcher};

/// Limit on the size of a reply. As many alerts as the manager can hold fit, unless each is in several groups.
const BODY_BYTES_MAX: usize = 160 << 20;
/// Limit on the matching steps for the filters of one call.
const FILTER_STEPS_MAX: usize = 200_000_000;

/// An HTTP response. Every response of this API has the header `Cache-Control: no-store`.
#[derive(Clone, Debug, PartialEq)]
pub struct Reply {
    pub status: u16,
    /// JSON; `None` is an empty body.
    pub body: Option<Vec<u8>>,
    /// For the header `Allow`.
    pub allow: Option<&'static str>,
}

impl Reply {
    /// Serializes the body. A body larger than 160 MiB becomes an error reply.
    pub fn ok(body: &impl Serialize) -> Self {
        Reply::within(body, BODY_BYTES_MAX)
    }

    /// Like [`Self::ok`], with status 503 if the body has more than `room_bytes`.
    fn within(body: &impl Serialize, room_bytes: usize) -> Self {
        let mut bounded = BoundedBytes { bytes: Vec::new(), bytes_max: room_bytes.min(BODY_BYTES_MAX) };
        match serde_json::to_writer(&mut bounded, body) {
            Ok(()) => Reply { status: 200, body: Some(bounded.bytes), allow: None },
            Err(_) if room_bytes < BODY_BYTES_MAX => {
                Reply::refusal(503, "a node is too near its memory_limit for so long a list; try again, or ask for less with a filter")
            }
            Err(_) => Reply::refusal(400, format!("the answer is larger than {} MiB; ask for less with a filter", BODY_BYTES_MAX >> 20)),
        }
    }

    pub fn empty(status: u16) -> Self {
        Reply { status, body: None, allow: None }
    }

    /// An error from the alert manager's own checks: the body is a JSON string.
    pub fn refusal(status: u16, message: impl Into<String>) -> Self {
        Reply { status, body: Some(json!(message.into()).to_string().into()), allow: None }
    }

    /// An error for a malformed request: the body has a code and a message.
    pub fn malformed(status: u16, code: u16, message: impl Into<String>) -> Self {
        Reply { status, body: Some(json!({"code": code, "message": message.into()}).to_string().into()), allow: None }
    }
}

impl From<TooMuchWork> for Reply {
    fn from(_: TooMuchWork) -> Reply {
        Reply::refusal(400, TOO_MUCH_WORK)
    }
}

/// The error when filters need more than [`filter_work`].
pub const TOO_MUCH_WORK: &str = "matching the filters takes too long; add a filter with =, or use fewer or simpler regular expressions";

/// The work limit for the filters of one call.
pub fn filter_work() -> Work {
    Work::new(FILTER_STEPS_MAX)
}

struct BoundedBytes {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl std::io::Write for BoundedBytes {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if self.bytes.len() + bytes.len() > self.bytes_max {
            return Err(std::io::ErrorKind::OutOfMemory.into());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The parameters of a query string. Names may be repeated. Regular expressions are compiled during parsing, which needs no state and may
/// be slow.
pub struct Parameters {
    pairs: Pairs,
    filter: Result<Vec<Matcher>, String>,
    /// Filters receivers by name, which it matches as a label without a name.
    receiver: Result<Option<Matcher>, String>,
    /// Filters receivers by label.
    receiver_matchers: Result<Vec<Matcher>, String>,
    room_bytes: usize,
}

struct Pairs(Vec<(String, String)>);

impl Pairs {
    fn parse(query: &str) -> Self {
        let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
        let pair = |part: &str| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            (decode(name), decode(value))
        };
        Pairs(query.split('&').filter(|part| !part.is_empty()).map(pair).collect())
    }

    fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

impl Parameters {
    pub fn parse(query: &str) -> Self {
        let pairs = Pairs::parse(query);
        let mut patterns = PatternBudget::default();
        let mut matchers = |name| {
            let texts = pairs.all(name).filter(|text| !text.is_empty());
            texts.map(|text| patterns.compile(text, || parse_matcher(text))).collect()
        };
        let (filter, receiver_matchers) = (matchers("filter"), matchers("receiver_matchers"));
        let receiver = pairs.all("receiver").last().filter(|pattern| !pattern.is_empty());
        let receiver = receiver.map(|text| patterns.compile(text, || new_matcher("", MatchOp::Regex, text))).transpose();
        Parameters { pairs, filter, receiver, receiver_matchers, room_bytes: usize::MAX }
    }

    /// Refuses a list of more than `room_bytes` with status 503. For nodes that are short of memory.
    pub fn with_room(self, room_bytes: usize) -> Self {
        Parameters { room_bytes, ..self }
    }

    /// The reply with what was `found`, if there is room for it.
    pub fn list(&self, found: &impl Serialize) -> Reply {
        Reply::within(found, self.room_bytes)
    }

    /// A boolean parameter that defaults to true. Any value other than the words for true means false.
    pub fn flag(&self, name: &str) -> bool {
        let words = ["true", "1", "yes", "ok", "y", "on", "selected", "checked", "t", "enabled"];
        self.pairs.all(name).last().is_none_or(|value| value.is_empty() || words.contains(&value.to_lowercase().as_str()))
    }

    /// The `filter` matchers: an alert must match them, and a silence must contain them.
    pub fn filter(&self) -> Result<&[Matcher], Reply> {
        self.filter.as_deref().map_err(|error| Reply::refusal(400, error))
    }

    /// Those of `all` that pass the filters on receivers, by name and by label.
    pub fn receivers<'c>(&self, all: &'c [Receiver]) -> Result<Vec<&'c Receiver>, Reply> {
        let refuse = |name: &str, error: &String| Reply::refusal(400, format!("failed to parse {name} param: {error}"));
        let by_name = self.receiver.as_ref().map_err(|error| refuse("receiver", error))?.as_slice();
        let by_label = self.receiver_matchers.as_deref().map_err(|error| refuse("receiver_matchers", error))?;
        let (mut work, mut found) = (filter_work(), Vec::new());
        for receiver in all {
            let name = LabelSet::from([(String::new(), receiver.name.clone())]);
            if all_match_within(by_name, &name, &mut work)? && all_match_within(by_label, &receiver.labels, &mut work)? {
                found.push(receiver);
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_read_as_clients_send_them() {
        let parameters = Parameters::parse("filter=a%3D%22b+c%22&filter=d%3De&active=false&silenced=1&receiver=");
        assert_eq!(parameters.filter().unwrap().len(), 2);
        assert_eq!(&*parameters.filter().unwrap()[0].value, "b c");
        assert!(!parameters.flag("active") && parameters.flag("silenced") && parameters.flag("inhibited"));
        assert!(matches!(parameters.receiver, Ok(None)), "an empty receiver is as absent");
        let parameters = Parameters::parse("receiver=(");
        let error = parameters.receivers(&[]).err().unwrap();
        assert!(error.body.unwrap().starts_with(b"\"failed to parse receiver param: "));
    }
}
