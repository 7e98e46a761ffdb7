//! Reads a YAML map field by field.

use model::time_text::parse_duration_ms;
use yaml::{Key, Node, YamlError};

/// The fields of a map. The caller takes each allowed field once; [`Fields::finish`] rejects the others.
///
/// ```
/// use alerting::fields::Fields;
///
/// let document = yaml::parse("name: db\nport: 5").unwrap();
/// let mut fields = Fields::of(&document, "a server").unwrap();
/// assert_eq!(fields.take("name").unwrap().text().unwrap(), "db");
/// let error = fields.finish().unwrap_err();
/// assert_eq!(error.to_string(), "2:1: field port not found in a server; known fields: name");
/// ```
pub struct Fields<'n> {
    /// The thing that the map describes, for messages.
    thing: &'static str,
    entries: &'n [(Key, Node)],
    known: Vec<&'static str>,
}

/// Collects the unknown fields that may come from a later version, so that the rest of their section can be used.
pub struct UnknownFields {
    pub errors: Vec<YamlError>,
    /// Whether an unknown name is rather a mistake, such as a known field at the wrong level.
    pub is_mistake: fn(&str) -> bool,
}

impl UnknownFields {
    pub fn new(is_mistake: fn(&str) -> bool) -> UnknownFields {
        UnknownFields { errors: Vec::new(), is_mistake }
    }

    /// Collects none: every unknown field is an error.
    pub fn rejected() -> UnknownFields {
        UnknownFields::new(|_| true)
    }
}

impl<'n> Fields<'n> {
    /// The fields of `node`, a map or null.
    pub fn of(node: &'n Node, thing: &'static str) -> Result<Fields<'n>, YamlError> {
        let entries =
            node.map().map_err(|error| YamlError { message: format!("{} with the fields of {thing}", error.message), ..error })?;
        Ok(Fields { thing, entries, known: Vec::new() })
    }

    /// The value of a field. None when it is absent or null.
    pub fn take(&mut self, name: &'static str) -> Option<&'n Node> {
        self.take_even_null(name).filter(|value| !value.is_null())
    }

    /// The value of a field, null too.
    pub fn take_even_null(&mut self, name: &'static str) -> Option<&'n Node> {
        self.known.push(name);
        self.entries.iter().find(|(key, _)| key.name == name).map(|(_, value)| value)
    }

    /// Rejects the first field that was not taken.
    pub fn finish(self) -> Result<(), YamlError> {
        self.unknown().next().map_or(Ok(()), |key| Err(self.refusal(key)))
    }

    /// Rejects a field that is misspelt or otherwise a mistake, and adds the other unknown ones to `unknown`.
    pub fn finish_leaving_out(self, unknown: &mut UnknownFields) -> Result<(), YamlError> {
        if let Some(key) = self.unknown().find(|key| (unknown.is_mistake)(&key.name) || key.misspells(&self.known).is_some()) {
            return Err(self.refusal(key));
        }
        unknown.errors.extend(self.unknown().map(|key| self.refusal(key)));
        Ok(())
    }

    fn unknown(&self) -> impl Iterator<Item = &'n Key> {
        self.entries.iter().map(|(key, _)| key).filter(|key| !self.known.contains(&key.name.as_str()))
    }

    fn refusal(&self, key: &Key) -> YamlError {
        key.error(format!("field {} not found in {}; known fields: {}", key.name, self.thing, self.known.join(", ")))
    }
}

/// A duration as Prometheus writes it (`1h30m`), in milliseconds.
pub fn duration_ms(node: &Node) -> Result<i64, YamlError> {
    parse_duration_ms(node.text()?).map_err(|why| node.error(format!("{why}; write a duration such as 30s, 5m or 1h30m")))
}
