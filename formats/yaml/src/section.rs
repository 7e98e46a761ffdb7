//! A configuration section: a fixed set of named fields with defaults.
//!
//! [`section!`](crate::section!) makes the type, its defaults, its reader and its writer from one list, so that each field is declared once.

use super::error::YamlError;
use super::node::{Key, Node};
use super::setting::Context;

/// The written fields of a section while it is read.
pub struct Fields<'n> {
    node: &'n Node,
    /// What the section describes, if messages name it.
    thing: Option<&'static str>,
    known: Vec<&'static str>,
}

impl<'n> Fields<'n> {
    pub fn new(node: &'n Node) -> Result<Self, YamlError> {
        match node.entries() {
            Some(_) => Ok(Fields { node, thing: None, known: Vec::new() }),
            None => Err(node.error(format!("expected fields as name: value, found {}", node.describe_kind()))),
        }
    }

    /// Like `new`, but messages name the section, as those about rule files and Alertmanager's file do. `thing` is `a rule group`.
    pub fn of(node: &'n Node, thing: &'static str) -> Result<Self, YamlError> {
        node.map().map_err(|error| node.error(format!("{} with the fields of {thing}", error.message)))?;
        Ok(Fields { node, thing: Some(thing), known: Vec::new() })
    }

    /// The value of a field; `None` if it is absent or null. The name counts as known from now on.
    pub fn take(&mut self, name: &'static str) -> Option<&'n Node> {
        self.take_even_null(name).filter(|value| !value.is_null())
    }

    /// Like `take`, for Prometheus' file, where a field without a value means zero instead of the default.
    pub fn take_even_null(&mut self, name: &'static str) -> Option<&'n Node> {
        self.known.push(name);
        self.node.get(name)
    }

    /// The names that were taken so far.
    pub fn known(&self) -> &[&'static str] {
        &self.known
    }

    /// Whether a field is written, with a value or without.
    pub fn has(&self, name: &str) -> bool {
        self.node.get(name).is_some()
    }

    /// Whether a field is written as `[]`.
    pub fn is_empty_list(&self, name: &str) -> bool {
        self.node.get(name).is_some_and(|node| !node.is_null() && node.elements().is_some_and(<[Node]>::is_empty))
    }

    /// The size of a field's value in bytes, with the keys above each of its scalars counted again for it.
    pub fn expanded_bytes(&self, name: &str) -> usize {
        fn bytes(node: &Node, keys: usize) -> usize {
            let elements = node.elements().unwrap_or_default().iter().map(|element| bytes(element, keys));
            let entries = node.entries().unwrap_or_default().iter().map(|(key, value)| bytes(value, keys + key.name.len()));
            size_of::<Node>() + keys + node.as_text().map_or(0, str::len) + elements.chain(entries).sum::<usize>()
        }
        self.node.get(name).map_or(0, |node| bytes(node, 0))
    }

    /// An error at a field if it is written, else at the section.
    pub fn error(&self, name: &str, message: impl Into<String>) -> YamlError {
        let entry = self.node.entries().unwrap_or_default().iter().find(|(key, _)| key.name == name);
        YamlError::new(entry.map_or(self.node.position, |(key, _)| key.position), message)
    }

    /// Rejects fields that were not taken.
    pub fn finish(&self) -> Result<(), YamlError> {
        self.finish_in(&Context::default())
    }

    /// Like `finish`, unless the context collects unknown fields. Then only misspelt and misplaced fields are rejected, because their
    /// section would not work as intended.
    pub fn finish_in(&self, context: &Context) -> Result<(), YamlError> {
        self.refuse_secret_references()?;
        let error = |key: &Key| {
            // `{password:secret}` is one key, and readers see these errors.
            if let Some((name, _)) = key.name.split_once([':', '=', ' ']).filter(|(name, _)| self.known.contains(name)) {
                return key.error(format!("write a colon and a space after {name}"));
            }
            let name = key.name.split_inclusive(':').next().unwrap_or_default();
            match self.thing {
                Some(thing) => key.error(format!("field {name} not found in {thing}; known fields: {}", self.known.join(", "))),
                None => key.error((context.unknown_message)(name, &self.known)),
            }
        };
        let Some(collected) = &context.unknown_fields else { return self.unknown().next().map_or(Ok(()), |key| Err(error(key))) };
        let is_mistake = |key: &&Key| key.misspells(&self.known).is_some() || (context.is_mistake)(&key.name);
        let (misspelt, others): (Vec<&Key>, Vec<&Key>) = self.unknown().partition(is_mistake);
        collected.borrow_mut().extend(others.into_iter().map(error));
        misspelt.first().map_or(Ok(()), |key| Err(error(key)))
    }

    /// Prometheus and Alertmanager parse `password_ref`, `ca_ref` and the like, but have no secret manager, and make no request with them.
    /// To leave such a field out would send requests without the secret, or trust other certificates. An empty one means nothing.
    fn refuse_secret_references(&self) -> Result<(), YamlError> {
        for (key, value) in self.node.entries().unwrap_or_default() {
            if let Some(file) = self.file_instead_of(key).filter(|_| !value.text().is_ok_and(str::is_empty)) {
                return Err(key.error(format!("{} needs a secret manager, and there is none; use {file}", key.name)));
            }
        }
        Ok(())
    }

    /// `ca_file` for `ca_ref`, if the section has that field.
    fn file_instead_of(&self, key: &Key) -> Option<&'static str> {
        let secret = key.name.strip_suffix("_ref")?;
        self.known.iter().copied().find(|known| known.strip_suffix("_file") == Some(secret))
    }

    fn unknown(&self) -> impl Iterator<Item = &'n Key> {
        self.node
            .entries()
            .unwrap_or_default()
            .iter()
            .map(|(key, _)| key)
            .filter(|key| !self.known.contains(&key.name.as_str()) && self.file_instead_of(key).is_none())
    }
}

/// Validates the fields of a section together.
pub trait Check {
    fn check(&mut self, _fields: &Fields<'_>, _context: &Context) -> Result<(), YamlError> {
        Ok(())
    }
}

/// A section whose fields may also appear inline in another one.
pub trait Inline: Check {
    /// Overwrites the fields that are present.
    fn take(&mut self, fields: &mut Fields<'_>, context: &Context) -> Result<(), YamlError>;

    /// Adds the fields that are worth writing.
    fn put(&self, entries: &mut Vec<(&'static str, Node)>);
}

/// ```ignore
/// section! {
///     /// What it is for.
///     pub struct QueueConfig {
///         /// What it means.
///         capacity: u64 = 10_000,
///     }
///     inline { http_config: HttpConfig = HttpConfig::default() }
/// }
/// ```
/// `Check` must be implemented beside it.
#[macro_export]
macro_rules! section {
    (
        $(#[$meta:meta])* pub struct $name:ident { $($(#[$field_meta:meta])* $field:ident: $type:ty = $default:expr),* $(,)? }
        $(inline { $($inline:ident: $inline_type:ty = $inline_default:expr),* })?
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $name {
            $($(#[$field_meta])* pub $field: $type,)*
            $($(#[doc = "Its fields stand among the others."] pub $inline: $inline_type,)*)?
        }

        impl Default for $name {
            fn default() -> Self {
                $name { $($field: $default,)* $($($inline: $inline_default,)*)? }
            }
        }

        impl $crate::section::Inline for $name {
            fn take(
                &mut self,
                fields: &mut $crate::section::Fields<'_>,
                context: &$crate::setting::Context,
            ) -> Result<(), $crate::YamlError> {
                $(if let Some(node) = fields.take_even_null(stringify!($field).trim_start_matches("r#")) {
                    self.$field = $crate::setting::read_or_zero(node, context)?;
                })*
                $($($crate::section::Inline::take(&mut self.$inline, fields, context)?;)*)?
                $crate::section::Check::check(self, fields, context)
            }

            fn put(&self, entries: &mut Vec<(&'static str, $crate::Node)>) {
                use $crate::setting::Setting;
                let _default = Self::default();
                $(if !self.$field.is_zero() || !_default.$field.is_zero() {
                    entries.push((stringify!($field).trim_start_matches("r#"), self.$field.write()));
                })*
                $($($crate::section::Inline::put(&self.$inline, entries);)*)?
            }
        }

        impl $crate::setting::Setting for $name {
            fn read(node: &$crate::Node, context: &$crate::setting::Context) -> Result<Self, $crate::YamlError> {
                let mut fields = $crate::section::Fields::new(node)?;
                let mut section = Self::default();
                $crate::section::Inline::take(&mut section, &mut fields, context)?;
                fields.finish_in(context)?;
                Ok(section)
            }

            fn zero() -> Self {
                Self::default()
            }

            fn is_zero(&self) -> bool {
                *self == Self::default()
            }

            fn write(&self) -> $crate::Node {
                let mut entries = Vec::new();
                $crate::section::Inline::put(self, &mut entries);
                $crate::Node::from_entries(entries)
            }
        }
    };
}

/// Declares an enum that is written as one of a fixed set of words. A constant of its `Setting` may follow.
#[macro_export]
macro_rules! words {
    ($(#[$meta:meta])* pub enum $name:ident { $($(#[$word_meta:meta])* $variant:ident = $word:literal),* $(,)? } $($constant:item)?) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub enum $name { $($(#[$word_meta])* $variant,)* }

        impl $name {
            /// In the order in which messages list them.
            pub const ALL: &'static [Self] = &[$($name::$variant),*];

            /// As it is written.
            pub fn as_str(self) -> &'static str {
                match self { $($name::$variant => $word,)* }
            }

            pub fn parse(word: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|known| known.as_str() == word)
            }
        }

        $crate::word_setting!($name $(, $constant)?);
    };
}

/// The same for a type that defines its own `ALL`, `as_str` and `parse`. It has no empty value, so it is always printed.
#[macro_export]
macro_rules! word_setting {
    ($name:ident $(, $constant:item)?) => {
        impl $crate::setting::Setting for $name {
            $($constant)?

            fn read(node: &$crate::Node, _: &$crate::setting::Context) -> Result<Self, $crate::YamlError> {
                let known = || $name::ALL.iter().map(|known| known.as_str()).collect::<Vec<_>>().join(", ");
                let message = || format!("expected one of {}, found {}", known(), node.describe());
                let word = node.as_text().map(|word| if Self::IGNORES_CASE { word.to_lowercase() } else { word.to_owned() });
                word.as_deref().and_then($name::parse).ok_or_else(|| node.error(message()))
            }

            fn zero() -> Self {
                Self::default()
            }

            fn is_zero(&self) -> bool {
                false
            }

            fn write(&self) -> $crate::Node {
                $crate::Node::from_text(self.as_str())
            }
        }
    };
}
