//! The tree of a YAML document.

use std::sync::Arc;

use super::error::{Position, YamlError};

/// A value and its position. Cloning copies a pointer, so aliases cost little.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub position: Position,
    pub kind: Kind,
}

/// What a node is.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// Nothing, `~` or `null`.
    Null,
    /// A single value as it is written. `is_plain`: without quotes, so it may be meant as a number or a boolean.
    Scalar {
        text: Arc<str>,
        is_plain: bool,
    },
    List(Arc<[Node]>),
    /// Entries in document order, followed by merged ones. Keys are unique.
    Map(Arc<[(Key, Node)]>),
}

/// The key of a map's entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    pub position: Position,
    pub name: String,
}

impl Key {
    /// The known name of which this key is almost certainly a typo. Other unknown keys may come from a later version.
    pub fn misspells<'k>(&self, known: &[&'k str]) -> Option<&'k str> {
        let similar = known.iter().filter(|known| known.len().abs_diff(self.name.len()) <= 2);
        let (edits, nearest) = similar.map(|known| (strsim::osa_distance(known, &self.name), *known)).min()?;
        (edits == 1 || edits == 2 && nearest.len() > 6).then_some(nearest)
    }

    /// An error about this key.
    pub fn error(&self, message: impl Into<String>) -> YamlError {
        YamlError::new(self.position, message)
    }
}

/// Constructors for trees that will be written.
impl Node {
    /// A string, which is quoted if necessary.
    pub fn from_text(text: impl AsRef<str>) -> Self {
        Kind::Scalar { text: text.as_ref().into(), is_plain: false }.into()
    }

    /// A number or a boolean.
    pub fn plain(value: impl ToString) -> Self {
        Kind::Scalar { text: value.to_string().into(), is_plain: true }.into()
    }

    pub fn from_entries<N: Into<String>>(entries: impl IntoIterator<Item = (N, Node)>) -> Self {
        let key = |name: N| Key { position: Position::default(), name: name.into() };
        Kind::Map(entries.into_iter().map(|(name, node)| (key(name), node)).collect()).into()
    }

    pub fn from_elements(elements: impl IntoIterator<Item = Node>) -> Self {
        Kind::List(elements.into_iter().collect()).into()
    }
}

impl From<Kind> for Node {
    fn from(kind: Kind) -> Self {
        Node { position: Position::default(), kind }
    }
}

/// Accessors that return `None` for another kind of node.
impl Node {
    pub fn is_null(&self) -> bool {
        self.kind == Kind::Null
    }

    /// The text of a scalar.
    pub fn as_text(&self) -> Option<&str> {
        if let Kind::Scalar { text, .. } = &self.kind { Some(text) } else { None }
    }

    /// The elements of a list; none if it is empty or null.
    pub fn elements(&self) -> Option<&[Node]> {
        match &self.kind {
            Kind::List(elements) => Some(elements),
            Kind::Null => Some(&[]),
            _ => None,
        }
    }

    /// The entries of a map; none if it is empty or null.
    pub fn entries(&self) -> Option<&[(Key, Node)]> {
        match &self.kind {
            Kind::Map(entries) => Some(entries),
            Kind::Null => Some(&[]),
            _ => None,
        }
    }

    /// An entry of a map.
    pub fn get(&self, name: &str) -> Option<&Node> {
        self.entries()?.iter().find(|(key, _)| key.name == name).map(|(_, node)| node)
    }
}

/// Accessors that fail with an error that says what was found instead.
impl Node {
    /// A string; numbers and booleans count as strings too. Null is "".
    pub fn text(&self) -> Result<&str, YamlError> {
        if self.is_null() { Ok("") } else { self.as_text().ok_or_else(|| self.mismatch("a text")) }
    }

    /// `true` or `false`, or a YAML 1.1 boolean, which Go's library still accepts where a boolean is expected.
    pub fn boolean(&self) -> Result<bool, YamlError> {
        let word = match &self.kind {
            Kind::Scalar { text, is_plain: true } => text.to_lowercase(),
            _ => String::new(),
        };
        match word.as_str() {
            "true" | "yes" | "on" | "y" => Ok(true),
            "false" | "no" | "off" | "n" => Ok(false),
            _ => Err(self.mismatch("true or false")),
        }
    }

    /// A whole number as Go's library reads it: also `1_000`, `0x10`, `0o17`, `017` (octal) and `1e3`.
    pub fn integer(&self) -> Result<i64, YamlError> {
        let number = match &self.kind {
            Kind::Scalar { text, is_plain: true } => whole_number(&text.replace('_', "")),
            _ => None,
        };
        number.ok_or_else(|| self.mismatch("an integer"))
    }

    /// Any number as Go's library reads it: also the forms of [`Node::integer`], `1_000.5` and `.inf`.
    pub fn number(&self) -> Result<f64, YamlError> {
        let number = match &self.kind {
            Kind::Scalar { text, is_plain: true } => text.to_lowercase().replace('_', "").replace(".inf", "inf").parse().ok(),
            _ => None,
        };
        self.integer().ok().map(|whole| whole as f64).or(number).ok_or_else(|| self.mismatch("a number"))
    }

    /// The elements of a list. Null is the empty list.
    pub fn list(&self) -> Result<&[Node], YamlError> {
        self.elements().ok_or_else(|| self.mismatch("a list"))
    }

    /// Keys and values of a map. Null is the empty map.
    pub fn map(&self) -> Result<&[(Key, Node)], YamlError> {
        self.entries().ok_or_else(|| self.error(format!("cannot read {} as a map", self.describe_kind())))
    }

    /// An error about this value.
    pub fn error(&self, message: impl Into<String>) -> YamlError {
        YamlError::new(self.position, message)
    }

    fn mismatch(&self, wanted: &str) -> YamlError {
        let found = match &self.kind {
            Kind::Scalar { text, .. } => format!("`{}`", text.chars().take(40).collect::<String>()),
            Kind::Map(_) => "a map".to_owned(),
            _ => self.describe(),
        };
        self.error(format!("cannot read {found} as {wanted}"))
    }

    /// [`Self::describe`] where a section or a list was expected. A text is not quoted: in place of `basic_auth`'s fields it is probably a password.
    pub fn describe_kind(&self) -> String {
        if matches!(self.kind, Kind::Scalar { .. }) { "a text".to_owned() } else { self.describe() }
    }

    /// What the node is, for messages.
    pub fn describe(&self) -> String {
        match &self.kind {
            Kind::Null => "nothing".to_owned(),
            Kind::Scalar { text, .. } => format!("{:?}", text.chars().take(60).collect::<String>()),
            Kind::List(_) => "a list".to_owned(),
            Kind::Map(_) => "a section".to_owned(),
        }
    }
}

fn whole_number(text: &str) -> Option<i64> {
    let prefixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)];
    let integer = prefixes.iter().find_map(|(prefix, radix)| i64::from_str_radix(text.strip_prefix(prefix)?, *radix).ok());
    let is_whole = |number: &f64| number.fract() == 0.0 && number.abs() < i64::MAX as f64;
    integer.or_else(|| text.parse().ok().filter(is_whole).map(|number: f64| number as i64))
}
