//! Fields of the configuration: how each type is read, checked and printed.
//!
//! These are not the rules of [`yaml::setting`], because the two files differ. Here a field without a value keeps its default, an empty
//! list element is a section with its defaults, a quoted boolean or number is an error, and only what amtool 0.25 reads is printed.

use std::collections::BTreeMap;

use model::labels::LabelSet;
use model::time_text::format_duration_ms;
use serde::Deserialize;
use serde_yaml_ng::Value;
use yaml::setting::Context;
pub use yaml::setting::Secret;
use yaml::web_url::WebUrl;
use yaml::{Node, YamlError};

use crate::duration::duration_ms;

/// The placeholder for a secret in printed output.
pub const HIDDEN: &str = "<secret>";

/// A type of field.
pub trait Setting: Sized + PartialEq {
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError>;

    /// The value as the effective configuration shows it, secrets hidden. `None` leaves the field out.
    fn print(&self) -> Option<Value>;
}

/// Declares a section of the configuration: a struct with the names, types and defaults of its fields.
///
/// Fields under `newer` are unknown to amtool 0.25, Debian's version, which rejects unknown fields. They are printed only if they differ
/// from their default. `check` validates the section as a whole.
macro_rules! settings {
    (
        $(#[$meta:meta])*
        $name:ident, $thing:literal, $check:expr, {
            $($field:ident $(as $key:literal)?: $type:ty = $default:expr,)*
        } newer {
            $($new_field:ident $(as $new_key:literal)?: $new_type:ty = $new_default:expr,)*
        }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $name {
            $(pub $field: $type,)*
            $(pub $new_field: $new_type,)*
        }

        impl Default for $name {
            fn default() -> Self {
                $name { $($field: $default,)* $($new_field: $new_default,)* }
            }
        }

        impl $crate::manager::config::setting::Setting for $name {
            #[allow(unused_mut, clippy::redundant_closure_call)]
            fn read(node: &yaml::Node, context: &yaml::setting::Context) -> Result<Self, yaml::YamlError> {
                let mut settings = $name::default();
                let mut fields = yaml::section::Fields::of(node, $thing)?;
                $(if let Some(value) = fields.take($crate::manager::config::setting::key!($field $($key)?)) {
                    settings.$field = $crate::manager::config::setting::Setting::read(value, context)?;
                })*
                $(if let Some(value) = fields.take($crate::manager::config::setting::key!($new_field $($new_key)?)) {
                    settings.$new_field = $crate::manager::config::setting::Setting::read(value, context)?;
                })*
                fields.finish_in(context)?;
                let check: fn(&$name) -> Result<(), String> = $check;
                check(&settings).map_err(|message| node.error(message))?;
                Ok(settings)
            }

            fn print(&self) -> Option<serde_yaml_ng::Value> {
                let mut map = serde_yaml_ng::Mapping::new();
                let _default = $name::default();
                $(if let Some(value) = $crate::manager::config::setting::shown(&self.$field, &_default.$field) {
                    map.insert($crate::manager::config::setting::key!($field $($key)?).into(), value);
                })*
                $(if let Some(value) = self.$new_field.print().filter(|_| self.$new_field != _default.$new_field) {
                    map.insert($crate::manager::config::setting::key!($new_field $($new_key)?).into(), value);
                })*
                Some(serde_yaml_ng::Value::Mapping(map))
            }
        }
    };
}

/// The name of a field in the file, where it must differ from the struct field's name.
macro_rules! key {
    ($field:ident) => {
        stringify!($field)
    };
    ($field:ident $key:literal) => {
        $key
    };
}

pub(super) use {key, settings};

/// Prints a field. An empty field whose default is not empty is printed as "".
pub fn shown<T: Setting>(value: &T, default: &T) -> Option<Value> {
    value.print().or_else(|| (value != default).then(|| Value::String(String::new())))
}

/// The check of a section that needs none.
pub fn no_validation<T>(_: &T) -> Result<(), String> {
    Ok(())
}

/// Rejects a secret that is given inline and as a file.
pub fn one_of(name: &str, inline: bool, file: &str) -> Result<(), String> {
    if inline && !file.is_empty() {
        return Err(format!("at most one of {name} & {name}_file must be configured; remove one of the two"));
    }
    Ok(())
}

/// The default text of a field: a call of the template of that name.
pub fn template(name: &str) -> String {
    format!("{{{{ template \"{name}\" . }}}}")
}

impl Setting for Secret {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        Ok(Secret(node.text()?.to_owned()))
    }

    fn print(&self) -> Option<Value> {
        (!self.is_empty()).then(|| HIDDEN.into())
    }
}

impl Setting for String {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        node.text().map(str::to_owned)
    }

    /// Any text may be a URL with a password, such as `api_url` of SNS or a link.
    fn print(&self) -> Option<Value> {
        let url = WebUrl(self.clone());
        (!self.is_empty()).then(|| if url.scheme().is_some() { url.redacted() } else { url.0 }.into())
    }
}

impl Setting for bool {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        node.boolean()
    }

    fn print(&self) -> Option<Value> {
        Some((*self).into())
    }
}

impl Setting for i64 {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        node.integer()
    }

    fn print(&self) -> Option<Value> {
        (*self != 0).then(|| (*self).into())
    }
}

impl Setting for usize {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        usize::try_from(node.integer()?).map_err(|_| node.error("the number can't be negative"))
    }

    fn print(&self) -> Option<Value> {
        Some((*self).into())
    }
}

/// A duration as Prometheus writes it, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurationMs(pub i64);

impl Setting for DurationMs {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        duration_ms(node).map(DurationMs)
    }

    fn print(&self) -> Option<Value> {
        Some(format_duration_ms(self.0).into())
    }
}

impl<T: Setting> Setting for Option<T> {
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError> {
        T::read(node, context).map(Some)
    }

    fn print(&self) -> Option<Value> {
        self.as_ref().and_then(T::print)
    }
}

impl<T: Setting> Setting for Vec<T> {
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError> {
        node.list()?.iter().map(|element| T::read(element, context)).collect()
    }

    fn print(&self) -> Option<Value> {
        (!self.is_empty()).then(|| Value::Sequence(self.iter().filter_map(T::print).collect()))
    }
}

impl<T: Setting> Setting for BTreeMap<String, T> {
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError> {
        node.map()?.iter().map(|(key, value)| Ok((key.name.clone(), T::read(value, context)?))).collect()
    }

    fn print(&self) -> Option<Value> {
        let entries = self.iter().map(|(key, value)| (key.as_str().into(), value.print().unwrap_or(Value::String(String::new()))));
        (!self.is_empty()).then(|| Value::Mapping(entries.collect()))
    }
}

impl Setting for LabelSet {
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError> {
        BTreeMap::<String, String>::read(node, context).map(LabelSet::from_iter)
    }

    fn print(&self) -> Option<Value> {
        BTreeMap::from_iter(self.clone()).print()
    }
}

/// An arbitrary value, as in a custom payload or custom details. Its strings are templates.
impl Setting for serde_json::Value {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        serde_json::Value::deserialize(node)
    }

    fn print(&self) -> Option<Value> {
        if self.is_null() { None } else { serde_yaml_ng::to_value(self).ok() }
    }
}

/// A duration as Go writes it (`1m0s`, `1.5h`), in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GoDuration(pub i64);

impl Setting for GoDuration {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        let text = node.text()?;
        let refusal = || node.error(format!("time: invalid duration {text:?}; write a duration such as 30s or 1h30m"));
        let mut rest = text.strip_prefix('+').unwrap_or(text);
        let (mut millis, zero) = (0.0, rest == "0");
        while !rest.is_empty() && !zero {
            let digits = rest.find(|character: char| !character.is_ascii_digit() && character != '.').ok_or_else(refusal)?;
            let number: f64 = rest[..digits].parse().map_err(|_| refusal())?;
            let behind = &rest[digits..];
            let unit = behind.find(|character: char| character.is_ascii_digit() || character == '.').unwrap_or(behind.len());
            let factors = [("h", 3.6e6), ("m", 6e4), ("s", 1e3), ("ms", 1.0), ("us", 1e-3), ("µs", 1e-3), ("ns", 1e-6)];
            let factor = factors.iter().find(|(name, _)| *name == &behind[..unit]).ok_or_else(refusal)?;
            millis += number * factor.1;
            rest = &behind[unit..];
        }
        if text.is_empty() || millis > 1e15 {
            return Err(refusal());
        }
        #[allow(clippy::cast_possible_truncation)]
        Ok(GoDuration(millis as i64))
    }

    fn print(&self) -> Option<Value> {
        let (minutes, rest_ms) = (self.0 / 60_000, self.0 % 60_000);
        let seconds = if rest_ms % 1000 == 0 { (rest_ms / 1000).to_string() } else { format!("{}.{:03}", rest_ms / 1000, rest_ms % 1000) };
        let text = match minutes {
            0 => format!("{seconds}s"),
            1..60 => format!("{minutes}m{seconds}s"),
            _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
        };
        Some(text.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use yaml::parse;

    fn duration(text: &str) -> Result<i64, String> {
        GoDuration::read(&parse(text).unwrap(), &Context::default()).map(|duration| duration.0).map_err(|error| error.message)
    }

    #[test]
    fn durations_of_go_are_read_and_printed() {
        assert_eq!(duration("1m"), Ok(60_000));
        assert_eq!(duration("1h0m1.5s"), Ok(3_601_500));
        assert_eq!(duration("0"), Ok(0));
        assert!(duration("1d").is_err() && duration("5").is_err() && duration("''").is_err());
        assert_eq!(GoDuration(3_601_500).print(), Some("1h0m1.500s".into()));
        assert_eq!(GoDuration(60_000).print(), Some("1m0s".into()));
    }

    #[test]
    fn plain_scalars_have_the_types_of_yaml() {
        let value =
            serde_json::Value::read(&parse("{a: 1, b: '1', c: [true, 1.5, x, null], d: 1.2.3}").unwrap(), &Context::default()).unwrap();
        assert_eq!(value, serde_json::json!({"a": 1, "b": "1", "c": [true, 1.5, "x", null], "d": "1.2.3"}));
    }

    #[test]
    fn secrets_are_not_shown() {
        assert_eq!(Secret("key".to_owned()).print(), Some(HIDDEN.into()));
        assert_eq!(format!("{:?}", Secret("key".to_owned())), HIDDEN);
        assert_eq!(Secret::default().print(), None);
    }
}
