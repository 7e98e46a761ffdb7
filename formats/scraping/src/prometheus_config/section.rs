//! A configuration section: a fixed set of named fields with defaults.
//!
//! [`section!`] makes the type, its defaults, its reader and its writer from one list, so that each field is declared once.

use yaml::{Key, Node, YamlError};

use super::setting::Context;

/// Known fields that decide what is scraped or sent, and how securely. In a section that does not have them they are treated as wrongly
/// indented, not as fields of a later version.
const NEVER_LEFT_OUT: &str = "global alerting alertmanagers rule_files scrape_configs scrape_config_files remote_write remote_read \
    external_labels job_name scheme metrics_path params url headers http_headers static_configs file_sd_configs http_sd_configs dns_sd_configs \
    kubernetes_sd_configs consul_sd_configs docker_sd_configs dockerswarm_sd_configs ec2_sd_configs targets labels files honor_labels \
    honor_timestamps scrape_interval scrape_timeout evaluation_interval sample_limit body_size_limit relabel_configs metric_relabel_configs \
    write_relabel_configs alert_relabel_configs source_labels target_label regex replacement action separator modulus tls_config ca ca_file cert \
    cert_file key key_file server_name min_version insecure_skip_verify basic_auth authorization oauth2 sigv4 username password password_file \
    credentials credentials_file bearer_token bearer_token_file proxy_url follow_redirects";

/// The written fields of a section while it is read.
pub struct Fields<'n> {
    node: &'n Node,
    known: Vec<&'static str>,
}

impl<'n> Fields<'n> {
    pub fn new(node: &'n Node) -> Result<Self, YamlError> {
        match node.entries() {
            Some(_) => Ok(Fields { node, known: Vec::new() }),
            None => Err(node.error(format!("expected fields as name: value, found {}", node.describe()))),
        }
    }

    /// The value of a field. The name counts as known from now on.
    pub fn take(&mut self, name: &'static str) -> Option<&'n Node> {
        self.known.push(name);
        self.node.get(name)
    }

    /// Whether a field is written, with a value or without.
    pub fn has(&self, name: &str) -> bool {
        self.node.get(name).is_some()
    }

    /// Whether a field is written as `[]`.
    pub fn is_empty_list(&self, name: &str) -> bool {
        self.node.get(name).is_some_and(|node| !node.is_null() && node.elements().is_some_and(<[Node]>::is_empty))
    }

    /// An error at a field if it is written, else at the section.
    pub fn error(&self, name: &str, message: impl Into<String>) -> YamlError {
        let entry = self.node.entries().unwrap_or_default().iter().find(|(key, _)| key.name == name);
        YamlError::new(entry.map_or(self.node.position, |(key, _)| key.position), message)
    }

    /// Rejects fields that were not taken.
    pub fn finish(&self) -> Result<(), YamlError> {
        self.unknown().next().map_or(Ok(()), |key| Err(self.refusal(key)))
    }

    /// Like `finish`, unless the context collects unknown fields. Then only misspelt and misplaced fields are rejected, because their
    /// section would not work as intended.
    pub fn finish_in(&self, context: &Context) -> Result<(), YamlError> {
        let Some(collected) = &context.unknown_fields else { return self.finish() };
        let is_mistake = |key: &&Key| key.misspells(&self.known).is_some() || NEVER_LEFT_OUT.split(' ').any(|name| name == key.name);
        let (misspelt, others): (Vec<&Key>, Vec<&Key>) = self.unknown().partition(is_mistake);
        collected.borrow_mut().extend(others.into_iter().map(|key| self.refusal(key)));
        misspelt.first().map_or(Ok(()), |key| Err(self.refusal(key)))
    }

    fn unknown(&self) -> impl Iterator<Item = &'n Key> {
        self.node.entries().unwrap_or_default().iter().map(|(key, _)| key).filter(|key| !self.known.contains(&key.name.as_str()))
    }

    fn refusal(&self, key: &Key) -> YamlError {
        let near = self.known.iter().map(|known| (strsim::levenshtein(known, &key.name), *known)).min();
        let cure = match near {
            Some((steps, known)) if steps <= 2 => format!("did you mean {known}?"),
            _ => format!("known here are {}", self.known.join(", ")),
        };
        key.error(format!("the field {:?} is unknown in this section; {cure}", key.name))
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

        impl $crate::prometheus_config::section::Inline for $name {
            fn take(
                &mut self,
                fields: &mut $crate::prometheus_config::section::Fields<'_>,
                context: &$crate::prometheus_config::setting::Context,
            ) -> Result<(), yaml::YamlError> {
                $(if let Some(node) = fields.take(stringify!($field).trim_start_matches("r#")) {
                    self.$field = $crate::prometheus_config::setting::read_or_zero(node, context)?;
                })*
                $($($crate::prometheus_config::section::Inline::take(&mut self.$inline, fields, context)?;)*)?
                $crate::prometheus_config::section::Check::check(self, fields, context)
            }

            fn put(&self, entries: &mut Vec<(&'static str, yaml::Node)>) {
                use $crate::prometheus_config::setting::Setting;
                let _default = Self::default();
                $(if !self.$field.is_zero() || !_default.$field.is_zero() {
                    entries.push((stringify!($field).trim_start_matches("r#"), self.$field.write()));
                })*
                $($($crate::prometheus_config::section::Inline::put(&self.$inline, entries);)*)?
            }
        }

        impl $crate::prometheus_config::setting::Setting for $name {
            fn read(node: &yaml::Node, context: &$crate::prometheus_config::setting::Context) -> Result<Self, yaml::YamlError> {
                let mut fields = $crate::prometheus_config::section::Fields::new(node)?;
                let mut section = Self::default();
                $crate::prometheus_config::section::Inline::take(&mut section, &mut fields, context)?;
                fields.finish_in(context)?;
                Ok(section)
            }

            fn zero() -> Self {
                Self::default()
            }

            fn is_zero(&self) -> bool {
                *self == Self::default()
            }

            fn write(&self) -> yaml::Node {
                let mut entries = Vec::new();
                $crate::prometheus_config::section::Inline::put(self, &mut entries);
                yaml::Node::from_entries(entries)
            }
        }
    };
}

/// Declares an enum that is written as one of a fixed set of words. A constant of its `Setting` may follow.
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

        $crate::prometheus_config::section::word_setting!($name $(, $constant)?);
    };
}

/// The same for a type that defines its own `ALL`, `as_str` and `parse`. It has no empty value, so it is always printed.
macro_rules! word_setting {
    ($name:ident $(, $constant:item)?) => {
        impl $crate::prometheus_config::setting::Setting for $name {
            $($constant)?

            fn read(node: &yaml::Node, _: &$crate::prometheus_config::setting::Context) -> Result<Self, yaml::YamlError> {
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

            fn write(&self) -> yaml::Node {
                yaml::Node::from_text(self.as_str())
            }
        }
    };
}

pub(super) use section;
pub(super) use word_setting;
pub(super) use words;
