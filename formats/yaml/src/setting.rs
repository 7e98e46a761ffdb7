//! How the value of a field is read, checked, and written back.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::error::YamlError;
use super::node::{Kind, Node};

/// The context that a value's meaning depends on.
#[derive(Clone, Debug)]
pub struct Context {
    /// The file's directory, against which relative paths are resolved.
    pub folder: PathBuf,
    /// Whether `metric_name_validation_scheme` is `legacy`.
    pub legacy_names: bool,
    /// Collects the unknown fields that were left out. `None`: they are errors.
    pub unknown_fields: Option<Rc<RefCell<Vec<YamlError>>>>,
    /// Whether an unknown field is an error all the same, such as a known one that is wrongly indented.
    pub is_mistake: fn(&str) -> bool,
    /// The message for an unknown field of a section without a name, from its name and the known ones.
    pub unknown_message: fn(&str, &[&str]) -> String,
}

impl Default for Context {
    fn default() -> Context {
        Context { folder: PathBuf::new(), legacy_names: false, unknown_fields: None, is_mistake: |_| false, unknown_message }
    }
}

impl Context {
    /// Collects unknown fields, which may come from a later version, so that the rest of their section can be used.
    pub fn collecting(is_mistake: fn(&str) -> bool) -> Context {
        Context { unknown_fields: Some(Rc::default()), is_mistake, ..Context::default() }
    }

    /// Removes and returns the unknown fields collected so far.
    pub fn take_unknown(&self) -> Vec<YamlError> {
        self.unknown_fields.as_deref().map(RefCell::take).unwrap_or_default()
    }
}

fn unknown_message(name: &str, known: &[&str]) -> String {
    let cure = match known.iter().map(|known| (strsim::levenshtein(known, name), *known)).min() {
        Some((steps, known)) if steps <= 2 => format!("did you mean {known}?"),
        _ => format!("known here are {}", known.join(", ")),
    };
    format!("the field {name:?} is unknown in this section; {cure}")
}

/// A type that a field may have. To implement it for a type of the standard library, another crate names one of its own types as `Owner`.
pub trait Setting<Owner = ()>: Sized {
    /// Reads what is written; the node is not null.
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError>;

    /// The meaning of a field that is written without a value.
    fn zero() -> Self;

    /// Whether the field can be omitted when printing.
    fn is_zero(&self) -> bool;

    fn write(&self) -> Node;

    /// Whether a list works without an element that this version does not know.
    const IS_OPTIONAL_ELEMENT: bool = false;

    /// Whether a word may also be written in upper case.
    const IGNORES_CASE: bool = false;

    /// Reads a list element. An empty one is rejected, because a stray dash can hide a missing section.
    fn read_element(node: &Node, context: &Context) -> Result<Self, YamlError> {
        if node.is_null() {
            Err(node.error("an element of the list is empty; write it out or delete its dash"))
        } else {
            Self::read(node, context)
        }
    }
}

/// Reads a field: an empty value means the zero value, not the default.
pub fn read_or_zero<Owner, T: Setting<Owner>>(node: &Node, context: &Context) -> Result<T, YamlError> {
    if node.is_null() { Ok(T::zero()) } else { T::read(node, context) }
}

/// The text of a scalar. `expected` is for the error: `a path`.
pub fn scalar<'n>(node: &'n Node, expected: &str) -> Result<&'n str, YamlError> {
    node.as_text().ok_or_else(|| node.error(format!("expected {expected}, found {}", node.describe())))
}

impl Setting for String {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        scalar(node, "a text").map(str::to_owned)
    }

    fn zero() -> Self {
        String::new()
    }

    fn is_zero(&self) -> bool {
        self.is_empty()
    }

    fn write(&self) -> Node {
        Node::from_text(self)
    }

    fn read_element(node: &Node, context: &Context) -> Result<Self, YamlError> {
        read_or_zero(node, context)
    }
}

impl Setting for bool {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        match scalar(node, "true or false")?.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "y" => Ok(true),
            "false" | "no" | "off" | "n" => Ok(false),
            _ => Err(node.error(format!("expected true or false, found {}", node.describe()))),
        }
    }

    fn zero() -> Self {
        false
    }

    fn is_zero(&self) -> bool {
        !self
    }

    fn write(&self) -> Node {
        Node::plain(self)
    }
}

macro_rules! number_setting {
    ($($type:ty: $expected:literal),*) => {$(
        impl Setting for $type {
            fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
                let text = scalar(node, $expected)?;
                let plain = node.integer().map(|whole| whole.to_string()).or_else(|_| node.number().map(|number| number.to_string()));
                plain.as_deref().unwrap_or(text).parse().map_err(|_| node.error(format!("expected {}, found {text:?}", $expected)))
            }

            fn zero() -> Self {
                Self::default()
            }

            fn is_zero(&self) -> bool {
                *self == Self::default()
            }

            fn write(&self) -> Node {
                Node::plain(self)
            }
        }
    )*};
}

number_setting!(u64: "a whole number from 0", u16: "a port from 0 to 65535", i64: "a whole number", f64: "a number");

impl<Owner, T: Setting<Owner>> Setting<Owner> for Option<T> {
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError> {
        T::read(node, context).map(Some)
    }

    fn zero() -> Self {
        None
    }

    fn is_zero(&self) -> bool {
        self.is_none()
    }

    fn write(&self) -> Node {
        self.as_ref().map_or(Kind::Null.into(), T::write)
    }
}

impl<Owner, T: Setting<Owner>> Setting<Owner> for Vec<T> {
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError> {
        let elements = node
            .elements()
            .ok_or_else(|| node.error(format!("expected a list, found {}; write - before each element", node.describe_kind())))?;
        let read = elements.iter().map(|element| T::read_element(element, context));
        let Some(unknown) = context.unknown_fields.as_ref().filter(|_| T::IS_OPTIONAL_ELEMENT) else { return read.collect() };
        Ok(read.filter_map(|element| element.map_err(|error| unknown.borrow_mut().push(error)).ok()).collect())
    }

    fn zero() -> Self {
        Vec::new()
    }

    fn is_zero(&self) -> bool {
        self.is_empty()
    }

    fn write(&self) -> Node {
        Node::from_elements(self.iter().map(T::write))
    }
}

impl<Owner, T: Setting<Owner>> Setting<Owner> for BTreeMap<String, T> {
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError> {
        let entries = node.entries().ok_or_else(|| node.error(format!("expected name: value lines, found {}", node.describe_kind())))?;
        entries.iter().map(|(key, value)| Ok((key.name.clone(), read_or_zero(value, context)?))).collect()
    }

    fn zero() -> Self {
        BTreeMap::new()
    }

    fn is_zero(&self) -> bool {
        self.is_empty()
    }

    fn write(&self) -> Node {
        Node::from_entries(self.iter().map(|(name, value)| (name.as_str(), value.write())))
    }
}

/// A path. A relative one is already resolved against the directory of its file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FilePath(pub PathBuf);

impl Setting for FilePath {
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError> {
        let text = scalar(node, "a path")?;
        Ok(FilePath(if text.is_empty() { PathBuf::new() } else { context.folder.join(Path::new(text)) }))
    }

    fn zero() -> Self {
        Self::default()
    }

    fn is_zero(&self) -> bool {
        self.0.as_os_str().is_empty()
    }

    fn write(&self) -> Node {
        Node::from_text(self.0.to_string_lossy())
    }
}

/// A value that is never shown.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Secret(pub String);

impl Secret {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(if self.is_empty() { "no secret" } else { "<secret>" })
    }
}

impl Setting for Secret {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        // The message must not show what was written.
        node.as_text().map(|text| Secret(text.to_owned())).ok_or_else(|| node.error("expected a text"))
    }

    fn zero() -> Self {
        Self::default()
    }

    fn is_zero(&self) -> bool {
        self.0.is_empty()
    }

    fn write(&self) -> Node {
        Node::from_text("<secret>")
    }
}

/// A size: numbers with B, KB, MB, GB, … (powers of 1024; KiB means the same), or 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

const SIZE_UNITS: [&str; 7] = ["B", "KB", "MB", "GB", "TB", "PB", "EB"];

impl Setting for ByteSize {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        let text = scalar(node, "a size")?;
        let error = || node.error(format!("expected a size with a unit, such as 10MB, found {text:?}"));
        if text == "0" {
            return Ok(ByteSize(0));
        }
        let (mut bytes, mut rest) = (0.0, text);
        while !rest.is_empty() {
            let digits = rest.find(|character: char| !character.is_ascii_digit() && character != '.').ok_or_else(error)?;
            let (number, behind) = rest.split_at(digits);
            let unit = &behind[..behind.find(|character: char| character.is_ascii_digit()).unwrap_or(behind.len())];
            let power = SIZE_UNITS.iter().position(|known| *known == unit.replace("iB", "B")).ok_or_else(error)?;
            bytes += number.parse::<f64>().map_err(|_| error())? * 1024f64.powi(power as i32);
            rest = &behind[unit.len()..];
        }
        if bytes < u64::MAX as f64 && !text.is_empty() { Ok(ByteSize(bytes as u64)) } else { Err(error()) }
    }

    fn zero() -> Self {
        Self::default()
    }

    fn is_zero(&self) -> bool {
        self.0 == 0
    }

    fn write(&self) -> Node {
        let power = (0..SIZE_UNITS.len()).rev().find(|power| self.0 != 0 && self.0.is_multiple_of(1 << (10 * power))).unwrap_or(0);
        if self.0 == 0 { Node::plain(0) } else { Node::from_text(format!("{}{}", self.0 >> (10 * power), SIZE_UNITS[power])) }
    }
}
