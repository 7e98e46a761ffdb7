//! `/silences` and `/silence/ID`.

use model::matcher::MatchOp;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::manager::matcher::{PatternBudget, matchers_json, new_matcher};
use crate::manager::quota::Sender;
use crate::manager::silence::{MATCHERS_MAX, Silence, SilenceError, is_uuid};
use crate::manager::silencing::PostedSilence;
use crate::manager::snapshot::Snapshot;
use crate::manager::state::Manager;

use super::reply::{Parameters, Reply, filter_work};
use super::schema::{Object, parse, time_text};

/// A silence and the time at which its state is reported. A list of these is serialized one at a time.
struct GettableSilence<'a>(&'a Silence, i64);

impl Serialize for GettableSilence<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        silence_json(self.0, self.1).serialize(serializer)
    }
}

fn silence_json(silence: &Silence, now_ms: i64) -> Value {
    let mut json = json!({
        "id": silence.id,
        "status": {"state": silence.state(now_ms).name()},
        "updatedAt": time_text(silence.updated_ms),
        "matchers": matchers_json(&silence.matchers),
        "startsAt": time_text(silence.starts_ms),
        "endsAt": time_text(silence.ends_ms),
        "createdBy": silence.created_by,
        "comment": silence.comment,
    });
    if !silence.annotations.is_empty() {
        json["annotations"] = json!(silence.annotations);
    }
    json
}

/// `GET /silences`. Every matcher of the filter must equal one of the silence's own.
pub fn list(snapshot: &Snapshot, parameters: &Parameters, now_ms: i64) -> Result<Reply, Reply> {
    let (filter, mut work, mut found) = (parameters.filter()?, filter_work(), Vec::new());
    let states = ["active", "pending", "expired"].map(|name| parameters.flag(name).then_some(name));
    for (_, silence) in snapshot.silences(now_ms).into_iter().filter(|(state, _)| states.contains(&Some(state.name()))) {
        work.spend(filter.len() * silence.matchers.len())?;
        if filter.iter().all(|matcher| silence.matchers.contains(matcher)) {
            found.push(GettableSilence(silence, now_ms));
        }
    }
    Ok(parameters.list(&found))
}

/// Rejects an id that is not a UUID, before it is looked up.
fn check_id(id: &str) -> Result<(), Reply> {
    if is_uuid(id) { Ok(()) } else { Err(Reply::malformed(422, 601, format!("silenceID in path must be of type uuid: {id:?}"))) }
}

/// `GET /silence/ID`.
pub fn get(snapshot: &Snapshot, id: &str, now_ms: i64) -> Result<Reply, Reply> {
    check_id(id)?;
    let silence = snapshot.silences.get(id).ok_or_else(|| Reply::empty(404))?;
    Ok(Reply::ok(&GettableSilence(silence, now_ms)))
}

/// `DELETE /silence/ID`.
pub fn delete(manager: &mut Manager, id: &str, now_ms: i64) -> Result<Reply, Reply> {
    check_id(id)?;
    manager.expire_silence(id, now_ms).map_err(|_| Reply::empty(404))?;
    Ok(Reply::empty(200))
}

/// The body of `POST /silences`.
pub fn read(body: &[u8], sender: Sender) -> Result<Silence, Reply> {
    let body = parse("silence", body)?;
    let given = Object::new("silence", String::new(), &body)?;
    let (mut matchers, mut patterns) = (Vec::new(), PatternBudget::default());
    // One too many is enough for the silence to be refused.
    for matcher in given.objects("matchers")?.into_iter().take(MATCHERS_MAX + 1) {
        let (name, value, is_regex) = (matcher.required_text("name")?, matcher.required_text("value")?, matcher.required_flag("isRegex")?);
        let operator = MatchOp::new(matcher.flag("isEqual")?.unwrap_or(true), is_regex);
        let refuse = |error: String| {
            let value = super::schema::quoted(value);
            Reply::refusal(400, format!("invalid silence: invalid label matcher: invalid regular expression {value}: {error}"))
        };
        matchers.push(patterns.compile(if is_regex { value } else { "" }, || new_matcher(name, operator, value)).map_err(refuse)?);
    }
    Ok(Silence {
        id: given.text("id")?.unwrap_or_default().to_owned(),
        matchers,
        starts_ms: given.required_time("startsAt")?,
        ends_ms: given.required_time("endsAt")?,
        updated_ms: 0,
        created_by: given.required_text("createdBy")?.to_owned(),
        comment: given.required_text("comment")?.to_owned(),
        annotations: given.texts("annotations")?.unwrap_or_default(),
        sender,
    })
}

/// One part of `POST /silences`; the last has the reply.
pub fn post(manager: &mut Manager, silence: &mut PostedSilence, random: [u8; 16], now_ms: i64) -> Result<Option<Reply>, Reply> {
    match manager.silence(silence, random, now_ms) {
        Ok(id) => Ok(id.map(|id| Reply::ok(&json!({"silenceID": id})))),
        Err(error @ SilenceError::Unknown) => Err(Reply::refusal(404, error.to_string())),
        Err(error @ SilenceError::NoMemory) => Err(Reply::refusal(503, error.to_string())),
        Err(error) => Err(Reply::refusal(400, error.to_string())),
    }
}
