//! Attributes of resources, scopes and points as the labels of a series.
//!
//! A series' labels are: the point's attributes (those whose names become the same are joined by `;`), promoted attributes of the resource
//! where the point has none of that name, `job` and `instance` from the resource's identity, and the scope's labels. An attribute that has
//! the name of one of the latter, or is `__name__`, or `le` or `quantile` of a histogram or summary, is kept as `exported_…`, as in a
//! scrape: otherwise points that differ only in it would overwrite each other.

use std::borrow::Cow;
use std::collections::HashMap;
use std::rc::Rc;

use model::labels::METRIC_NAME;
use scraping::protobuf::{Cursor, LENGTH, tag};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::decode_error::DecodeError;
use crate::label_forms::{LABELS_MAX, LabelProblem, SERIES_BYTES_MAX};
use crate::otlp::any_value::{key_and_text, key_of, utf8};
use crate::otlp::fault::Fault;
use crate::otlp::names::LabelNamer;
use crate::otlp::settings::{OtlpSettings, PromotedAttributes};

/// The attributes that identify a resource's target.
pub const SERVICE_NAME: &str = "service.name";
pub const SERVICE_NAMESPACE: &str = "service.namespace";
pub const SERVICE_INSTANCE: &str = "service.instance.id";

/// Limit on the cache of translated label names; a hostile request could have millions.
const NAMES_KEPT_MAX: usize = 4096;

/// Limits for a series in an error message: the number of labels, and the bytes of each name and value.
const SHOWN_LABELS_MAX: usize = 8;
const SHOWN_BYTES_MAX: usize = 80;

/// Up to this many labels are searched one by one.
const FEW_LABELS: usize = 16;

/// Keys and texts, as they were sent.
pub type Attributes<'a> = Vec<(&'a str, Cow<'a, str>)>;

/// A label's name, shared by all series that have it, and its value; an empty value means that the label is absent.
type Label<'a> = (Rc<str>, Cow<'a, str>);

/// Labels of a series without its metric name. Names are unique.
#[derive(Clone, Debug, Default)]
pub struct AttributeLabels<'a> {
    labels: Vec<Label<'a>>,
    /// Positions in `labels`, sorted by name; empty for [`FEW_LABELS`].
    by_name: Vec<u32>,
}

impl<'a> AttributeLabels<'a> {
    fn position(&self, name: &str) -> Option<usize> {
        if self.by_name.is_empty() {
            return self.labels.iter().position(|label| &*label.0 == name);
        }
        let position = *self.by_name.get(self.rank(name))? as usize;
        (&*self.labels[position].0 == name).then_some(position)
    }

    /// Where a name is in `by_name`, or belongs.
    fn rank(&self, name: &str) -> usize {
        self.by_name.partition_point(|position| &*self.labels[*position as usize].0 < name)
    }

    fn index(&mut self, position: usize) {
        let rank = self.rank(&self.labels[position].0);
        self.by_name.insert(rank, position as u32);
    }

    /// Adds a label whose name is new.
    fn push(&mut self, name: Rc<str>, value: Cow<'a, str>) {
        self.labels.push((name, value));
        if self.labels.len() > FEW_LABELS {
            for position in self.by_name.len()..self.labels.len() {
                self.index(position);
            }
        }
    }

    /// The value, if it is there and not empty.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.position(name).map(|position| &*self.labels[position].1).filter(|value| !value.is_empty())
    }

    pub fn set(&mut self, name: Rc<str>, value: Cow<'a, str>) {
        match self.position(&name) {
            Some(position) => self.labels[position].1 = value,
            None => self.push(name, value),
        }
    }

    /// Frees a label name by prefixing the existing label with `exported_`, repeatedly if that name is taken too.
    pub fn export(&mut self, name: &str) {
        let Some(position) = self.position(name) else { return };
        let mut exported = format!("exported_{name}");
        while self.position(&exported).is_some() {
            exported.insert_str(0, "exported_");
        }
        let rank = self.rank(name);
        self.labels[position].0 = Rc::from(exported);
        if !self.by_name.is_empty() {
            self.by_name.remove(rank);
            self.index(position);
        }
    }

    /// Sets a label, and keeps another value that it had as `exported_…`.
    fn impose(&mut self, name: &Rc<str>, value: &'a str) {
        if self.get(name).is_some_and(|own| own != value) {
            self.export(name);
        }
        self.set(Rc::clone(name), Cow::Borrowed(value));
    }

    /// The hash of the series with this metric name, independent of label order.
    pub fn hash(&self, metric: &str) -> u64 {
        let labels = self.iter().map(|(name, value)| xxh3_64_with_seed(value.as_bytes(), xxh3_64(name.as_bytes())));
        xxh3_64_with_seed(metric.as_bytes(), labels.fold(0, u64::wrapping_add))
    }

    /// `name{a="b"}`, for messages; long ones are shortened.
    pub fn series_text(&self, metric: &str) -> String {
        let short = |text: &'_ str| text[..text.floor_char_boundary(SHOWN_BYTES_MAX)].to_owned();
        let shown = self.labels.len().saturating_sub(SHOWN_LABELS_MAX);
        // The last labels include `job` and `instance`.
        let labels = self.labels[shown..].iter().filter(|(_, value)| !value.is_empty());
        let mut labels: Vec<String> = labels.map(|(name, value)| format!("{}={:?}", short(name), short(value))).collect();
        labels.sort();
        format!("{}{{{}{}}}", short(metric), labels.join(","), if shown > 0 { ",…" } else { "" })
    }

    /// The non-empty labels, without the metric name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let labels = self.labels.iter().map(|(name, value)| (&**name, &**value));
        labels.filter(|(_, value)| !value.is_empty())
    }

    fn bytes(&self) -> usize {
        self.labels.iter().map(|(name, value)| name.len() + value.len()).sum()
    }
}

/// What all series of a resource have in common.
#[derive(Debug, Default)]
pub struct Resource<'a> {
    pub attributes: Attributes<'a>,
    job: Option<Cow<'a, str>>,
    pub instance: Option<Cow<'a, str>>,
    promoted: AttributeLabels<'a>,
}

/// Limit on the keys and texts of one list of attributes. Lists and maps grow when they are written as JSON, and are copied to series.
const ATTRIBUTES_BYTES_MAX: usize = 16 * SERIES_BYTES_MAX;

/// Reads the attributes in a field of a message.
pub fn attributes<'a>(message: Cursor<'a>, field: u32) -> Result<Attributes<'a>, Fault> {
    readable_attributes(message, field, |_, _| false)
}

/// `skips` gets the key of an attribute that cannot be read, and says whether to go on without it.
fn readable_attributes<'a>(
    mut message: Cursor<'a>,
    field: u32,
    mut skips: impl FnMut(&str, &DecodeError) -> bool,
) -> Result<Attributes<'a>, Fault> {
    let (mut attributes, mut bytes) = (Vec::new(), 0);
    while !message.is_empty() {
        let found = message.tag()?;
        if found != field {
            message.skip(found)?;
            continue;
        }
        if attributes.len() == LABELS_MAX {
            return Err(Fault::labels(LabelProblem::TooManyLabels.to_string()));
        }
        let pair = message.message()?;
        let (key, text) = match key_and_text(pair) {
            Ok(attribute) => attribute,
            Err(error) if key_of(pair).is_some_and(|key| skips(key, &error)) => continue,
            Err(error) => return Err(Fault::labels(format!("an attribute cannot be read: {error}"))),
        };
        bytes += key.len() + text.len();
        if bytes > ATTRIBUTES_BYTES_MAX {
            return Err(Fault::labels(LabelProblem::SeriesTooLong.to_string()));
        }
        attributes.push((key, text));
    }
    Ok(attributes)
}

fn identifies(key: &str) -> bool {
    [SERVICE_NAME, SERVICE_NAMESPACE, SERVICE_INSTANCE].contains(&key)
}

fn is_promoted(settings: &OtlpSettings, key: &str) -> bool {
    match &settings.promoted {
        PromotedAttributes::AllExcept(keys) => !keys.contains(key),
        PromotedAttributes::Only(keys) => keys.contains(key),
    }
}

/// Builds labels by the settings; one for each request.
pub struct Labeller<'s, 'a> {
    settings: &'s OtlpSettings,
    namer: LabelNamer,
    names: HashMap<&'a str, Rc<str>>,
    job: Rc<str>,
    instance: Rc<str>,
    /// A description of the first two attributes whose values were joined.
    pub first_joined: Option<String>,
    /// A description of the first attribute of a resource that was left out.
    pub first_unreadable: Option<String>,
    /// The label bytes of all points so far, including those that are not staged.
    pub expanded_label_bytes: usize,
}

impl<'s, 'a> Labeller<'s, 'a> {
    pub fn new(settings: &'s OtlpSettings) -> Labeller<'s, 'a> {
        let namer = LabelNamer {
            escape: settings.strategy.escapes(),
            underscore_sanitization: settings.label_name_underscore_sanitization,
            preserve_multiple_underscores: settings.label_name_preserve_multiple_underscores,
        };
        Labeller {
            settings,
            namer,
            names: HashMap::new(),
            job: Rc::from("job"),
            instance: Rc::from("instance"),
            first_joined: None,
            first_unreadable: None,
            expanded_label_bytes: 0,
        }
    }

    /// Reads the attributes of a resource. One that cannot be read is left out, unless it would be a label of the points.
    pub fn resource_attributes(&mut self, resource: Cursor<'a>) -> Result<Attributes<'a>, Fault> {
        readable_attributes(resource, tag(1, LENGTH), |key, error| {
            let skips = !identifies(key) && !is_promoted(self.settings, key);
            if skips && self.first_unreadable.is_none() {
                self.first_unreadable = Some(format!("the resource attribute \"{key:.200}\" is left out of target_info: {error}"));
            }
            skips
        })
    }

    /// The labels that a resource contributes to its series.
    pub fn resource(&mut self, attributes: Attributes<'a>) -> Result<Resource<'a>, Fault> {
        let find = |key: &str| attributes.iter().find(|(found, _)| *found == key).map(|(_, value)| value.clone());
        let job = find(SERVICE_NAME).map(|name| match find(SERVICE_NAMESPACE) {
            Some(namespace) => Cow::Owned(format!("{namespace}/{name}")),
            None => name,
        });
        let instance = find(SERVICE_INSTANCE);
        let mut promoted = AttributeLabels::default();
        for (key, value) in &attributes {
            if is_promoted(self.settings, key) {
                promoted.set(self.label_name(key)?, value.clone());
            }
        }
        Ok(Resource { attributes, job, instance, promoted })
    }

    /// The labels that identify a series' scope; none when the scope has no name.
    pub fn scope(&mut self, scope: Cursor<'a>, schema_url: &'a str) -> Result<AttributeLabels<'a>, Fault> {
        let mut labels = AttributeLabels::default();
        let (name, version) = name_and_version(scope)?;
        if name.is_empty() {
            return Ok(labels);
        }
        for (key, value) in attributes(scope, tag(3, LENGTH))? {
            let name = self.namer.build(&format!("otel_scope_{key}")).map_err(Fault::labels)?;
            labels.set(Rc::from(name), value);
        }
        for (label, value) in [("otel_scope_name", name), ("otel_scope_version", version), ("otel_scope_schema_url", schema_url)] {
            labels.set(Rc::from(label), Cow::Borrowed(value));
        }
        Ok(labels)
    }

    /// The labels of a point's series, without the metric name. Values of the resource and the scope are not copied.
    pub fn point<'r>(
        &mut self,
        attributes: Attributes<'a>,
        resource: &'r Resource<'a>,
        scope: &'r AttributeLabels<'a>,
    ) -> Result<AttributeLabels<'r>, Fault> {
        let mut labels: AttributeLabels<'r> = self.own_labels(attributes)?;
        for (name, value) in &resource.promoted.labels {
            match labels.position(name) {
                Some(own) if labels.labels[own].1.is_empty() => labels.labels[own].1 = Cow::Borrowed(value),
                Some(_) => {}
                None => labels.push(Rc::clone(name), Cow::Borrowed(value)),
            }
        }
        self.add_identity(resource, &mut labels);
        for (name, value) in scope.labels.iter().filter(|(_, value)| !value.is_empty()) {
            labels.impose(name, value);
        }
        let bytes = labels.bytes();
        self.expanded_label_bytes += bytes;
        if bytes > SERIES_BYTES_MAX {
            return Err(Fault::labels(LabelProblem::SeriesTooLong.to_string()));
        }
        Ok(labels)
    }

    /// The labels of `target_info`; none when the resource has only identifying attributes, or has no identity.
    pub fn target_info<'r>(&mut self, resource: &'r Resource<'a>) -> Result<Option<AttributeLabels<'r>>, Fault> {
        if resource.attributes.iter().all(|(key, _)| identifies(key)) {
            return Ok(None);
        }
        let kept = |key: &str| self.settings.keep_identifying_resource_attributes || !identifies(key);
        let attributes = resource.attributes.iter().filter(|(key, _)| kept(key)).cloned().collect();
        let mut labels: AttributeLabels<'r> = self.own_labels(attributes)?;
        self.add_identity(resource, &mut labels);
        let is_identified = labels.get("job").or(labels.get("instance")).is_some();
        Ok(is_identified.then_some(labels))
    }

    fn add_identity<'r>(&self, resource: &'r Resource<'a>, labels: &mut AttributeLabels<'r>) {
        labels.export(METRIC_NAME);
        for (name, value) in [(&self.job, &resource.job), (&self.instance, &resource.instance)] {
            if let Some(value) = value.as_ref().filter(|value| !value.is_empty()) {
                labels.impose(name, value);
            }
        }
    }

    fn own_labels(&mut self, mut attributes: Attributes<'a>) -> Result<AttributeLabels<'a>, Fault> {
        // In the order of the keys, so that what is joined does not depend on the sender's order.
        attributes.sort_by_key(|(key, _)| *key);
        let mut labels = AttributeLabels { labels: Vec::with_capacity(attributes.len() + 4), by_name: Vec::new() };
        for position in 0..attributes.len() {
            let (key, value) = (attributes[position].0, std::mem::take(&mut attributes[position].1));
            if !self.settings.strategy.escapes() {
                labels.set(self.shared(key, |key| Ok(key.to_string()))?, value);
                continue;
            }
            let name = self.label_name(key)?;
            match labels.position(&name) {
                Some(other) if labels.labels[other].1.is_empty() => labels.labels[other].1 = value,
                Some(other) => {
                    self.record_joined(&attributes[..position], key, &name);
                    let joined = labels.labels[other].1.to_mut();
                    joined.push(';');
                    joined.push_str(&value);
                }
                None => labels.push(name, value),
            }
        }
        Ok(labels)
    }

    #[cold]
    fn record_joined(&mut self, earlier: &[(&str, Cow<str>)], key: &str, name: &str) {
        let namer = self.namer;
        self.first_joined.get_or_insert_with(|| {
            let other = earlier.iter().map(|(key, _)| *key).find(|key| namer.build(key).is_ok_and(|built| built == name)).unwrap_or(key);
            format!(
                "the attributes {other:?} and {key:?} both become the label {name}, so their values are joined by ';'; \
                 rename one, or set otlp.translation_strategy to NoUTF8EscapingWithSuffixes"
            )
        });
    }

    fn label_name(&mut self, key: &'a str) -> Result<Rc<str>, Fault> {
        let namer = self.namer;
        self.shared(key, |key| namer.build(key))
    }

    fn shared(&mut self, key: &'a str, build: impl FnOnce(&str) -> Result<String, String>) -> Result<Rc<str>, Fault> {
        if let Some(name) = self.names.get(key) {
            return Ok(Rc::clone(name));
        }
        let name: Rc<str> = Rc::from(build(key).map_err(Fault::labels)?);
        if self.names.len() < NAMES_KEPT_MAX {
            self.names.insert(key, Rc::clone(&name));
        }
        Ok(name)
    }
}

/// `InstrumentationScope { string name = 1; string version = 2; repeated KeyValue attributes = 3; }`
fn name_and_version<'a>(mut scope: Cursor<'a>) -> Result<(&'a str, &'a str), DecodeError> {
    const NAME: u32 = tag(1, LENGTH);
    const VERSION: u32 = tag(2, LENGTH);
    let (mut name, mut version) = ("", "");
    while !scope.is_empty() {
        match scope.tag()? {
            NAME => name = utf8(&mut scope)?,
            VERSION => version = utf8(&mut scope)?,
            other => scope.skip(other)?,
        }
    }
    Ok((name, version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_labels_are_found_by_their_index_and_keep_their_order() {
        let names: Vec<String> = (0..200).map(|number| format!("l{}", number * 7 % 200)).collect();
        let mut labels = AttributeLabels::default();
        for name in names.iter().chain(&names) {
            labels.set(Rc::from(name.as_str()), Cow::Borrowed(name.as_str()));
        }
        assert_eq!(labels.by_name.len(), 200);
        assert!(labels.iter().map(|(name, _)| name).eq(names.iter().map(String::as_str)));
        assert!(names.iter().all(|name| labels.get(name) == Some(name.as_str())));
        for value in ["a", "b"] {
            labels.impose(&Rc::from("l7"), value);
        }
        let found = ["l7", "exported_l7", "exported_exported_l7", "l70", "z"].map(|name| labels.get(name));
        assert_eq!(found, [Some("b"), Some("l7"), Some("a"), Some("l70"), None]);
    }
}
