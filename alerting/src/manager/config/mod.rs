//! Alertmanager's configuration file, read as strictly as Alertmanager 0.34 reads it ([`Config::parse`]), or without the fields
//! that a later version may have added ([`Config::parse_usable`]).
//!
//! Errors name file, line and column, use Alertmanager's wording and say what to change. What an integration does not set comes from
//! `global`, so that [`Config`] holds the effective configuration; [`Config::print`] writes it as YAML that amtool 0.25 reads. Secrets are
//! never shown. Fields that refer to files keep the path: the file is read when a notification is sent.

mod budget;
pub mod setting;
pub mod url;
pub mod http;
pub mod global;
pub mod kinds;
pub mod chat;
pub mod services;
mod inherit;
pub mod integration;
pub mod route;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use model::labels::LabelSet;
use serde_yaml_ng::{Mapping, Value};
use yaml::section::Fields;
use yaml::setting::Context;
use yaml::{Kind, Node, YamlError, load};

use self::budget::Budget;
use self::global::Global;
use self::integration::Integration;
use self::route::{InhibitRule, Route, names, print_time_interval, read_time_intervals};
use self::setting::{DurationMs, Setting};
use self::url::Url;
use super::hash::sha256;
use super::time_interval::TimeInterval;
use crate::duration::duration_ms;
use crate::template::Templates;

/// The configuration of a server without a file: alerts are listed, but only receivers added by [`Config::add_direct`] are notified.
pub const WITHOUT_FILE: &str = "route: {receiver: nobody, group_by: [alertname]}\nreceivers: [{name: nobody}]";

/// Fields that Alertmanager does not have. They are printed with `#` before their name.
const OWN_FIELDS: [&str; 3] = ["fallback_receiver", "fallback_after", "resolved_at_once"];
const FALLBACK_AFTER_MS: i64 = 60_000;
/// The maximum length of a receiver's chain of fallback receivers.
const FALLBACKS_MAX: usize = 4;
/// Limit on a receiver's name, which a group may store once per integration.
const NAME_BYTES_MAX: usize = 1 << 10;
/// Limit on a receiver's integrations. Each attempt and each outcome scans all of them on the manager's thread.
const INTEGRATIONS_MAX: usize = 100;
/// Limit on the address of a direct receiver.
const ADDRESS_BYTES_MAX: usize = 4 << 10;
/// Limit on the time intervals that a route names, with their ranges. All are checked for each of its groups.
const ROUTE_RANGES_MAX: usize = 5000;
/// Limit on the warnings about templates. Each has a copy of its receiver's name.
const TEMPLATE_ERRORS_MAX: usize = 100;
/// Fields that affect routing, timing or security. In a section that does not have them, they are indentation errors and never ignored.
const NEVER_LEFT_OUT: &str = "global route routes receiver receivers inhibit_rules equal templates time_intervals mute_time_intervals \
    active_time_intervals continue group_by group_wait group_interval repeat_interval fallback_receiver send_resolved to channel url api_url \
    webhook_url http_config tls_config ca_file cert_file key_file insecure_skip_verify require_tls basic_auth authorization oauth2 username \
    password password_file credentials credentials_file bearer_token bearer_token_file proxy_url";

/// A whole configuration that has passed all checks.
#[derive(Clone, Debug)]
pub struct Config {
    pub global: Global,
    pub route: Route,
    pub inhibit_rules: Vec<InhibitRule>,
    pub receivers: Vec<Receiver>,
    /// The position of each receiver, by its name.
    receiver_positions: BTreeMap<String, usize>,
    /// Glob patterns of template files, as written.
    pub templates: Vec<String>,
    /// From `time_intervals` and `mute_time_intervals`.
    pub time_intervals: BTreeMap<String, Vec<TimeInterval>>,
    /// Warnings about settings that are valid but have no effect in Tern.
    pub warnings: Vec<String>,
    /// The unknown fields; see [`Config::parse_usable`].
    pub left_out: Vec<YamlError>,
    /// Direct receivers are charged to it too.
    budget: Budget,
}

/// A receiver. One without integrations discards its alerts.
#[derive(Clone, Debug, PartialEq)]
pub struct Receiver {
    pub name: String,
    /// Matched by API filters. Always includes `name`.
    pub labels: LabelSet,
    pub integrations: Vec<Integration>,
    /// The receiver to notify when an integration rejects a notification, or has not accepted it for `fallback_after_ms`.
    pub fallback_receiver: Option<String>,
    pub fallback_after_ms: i64,
}

/// Why a configuration is invalid. Prints `FILE:LINE:COLUMN: MESSAGE`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{cause}")]
pub struct ConfigError {
    pub file: String,
    pub cause: YamlError,
}

impl Config {
    /// Parses `text`. `file` is used only in error messages.
    pub fn parse(file: &str, text: &str) -> Result<Config, ConfigError> {
        read(text, &reading_context(|_| true)).map_err(|cause| ConfigError { file: file.to_owned(), cause })
    }

    /// Like [`Config::parse`], but lists unknown fields in [`Config::left_out`] and uses the rest. A field that is misspelt, is wrongly
    /// indented or seems to select alerts is still an error.
    pub fn parse_usable(file: &str, text: &str) -> Result<Config, ConfigError> {
        read(text, &reading_context(is_mistake)).map_err(|cause| ConfigError { file: file.to_owned(), cause })
    }

    /// Adds a receiver for a plain address: a webhook for `http://…` and `https://…`, otherwise email. Returns its name; see
    /// [`direct_name`].
    pub fn add_direct(&mut self, address: &str) -> Result<String, String> {
        let name = direct_name(address);
        if self.receiver(&name).is_some() {
            return Ok(name);
        }
        let (receiver, budget) = self.read_direct(&name, address)?;
        self.receiver_positions.insert(receiver.name.clone(), self.receivers.len());
        self.receivers.push(receiver);
        self.budget = budget;
        Ok(name)
    }

    /// Fails if [`Config::add_direct`] would.
    pub fn check_direct(&self, address: &str) -> Result<(), String> {
        let name = direct_name(address);
        if self.receiver(&name).is_some() { Ok(()) } else { self.read_direct(&name, address).map(drop) }
    }

    /// Builds the receiver for an address. Also returns a copy of the budget with that receiver charged.
    fn read_direct(&self, name: &str, address: &str) -> Result<(Receiver, Budget), String> {
        if address.len() > ADDRESS_BYTES_MAX {
            return Err(format!("the address is longer than {ADDRESS_BYTES_MAX} bytes; name a receiver of the configuration instead"));
        }
        if is_mistyped_url(address) {
            return Err("this is no mail address; begin a webhook's URL with http:// or https://".to_owned());
        }
        if address.contains("://") {
            // The receiver does not check a URL that looks like a template.
            Url::new(address)?.check_host()?;
        }
        let mut budget = self.budget.clone();
        budget.route(self.route.passed_on_bytes())?;
        let (list, field) = if address.contains("://") { ("webhook_configs", "url") } else { ("email_configs", "to") };
        // These fields are templates, and an address may be made of a series' labels.
        let address = address.replace("{{", r#"{{ "{{" }}"#);
        // JSON is YAML, and escapes any character in the address.
        let text = serde_json::json!({"name": name, list: [{"send_resolved": true, field: address}]}).to_string();
        let receiver =
            load(&text).and_then(|documents| Receiver::read(&documents.first, &self.global, &reading_context(|_| true), &mut budget));
        Ok((receiver.map_err(|error| error.message)?, budget))
    }

    /// About the memory of one copy, in bytes.
    pub fn bytes(&self) -> usize {
        self.budget.spent()
    }

    pub fn receiver(&self, name: &str) -> Option<&Receiver> {
        self.receivers.get(*self.receiver_positions.get(name)?)
    }

    /// A receiver, its fallback receiver, the fallback receiver of that, and so on. Empty for an unknown name.
    pub fn fallback_chain(&self, name: &str) -> impl Iterator<Item = &Receiver> + use<'_> {
        std::iter::successors(self.receiver(name), |receiver| self.receiver(receiver.fallback_receiver.as_ref()?)).take(1 + FALLBACKS_MAX)
    }

    /// The receivers' templates that fail to parse or call an undefined template, with receiver and error. An undefined template is listed
    /// once. Alertmanager accepts such a file and fails only when it notifies, so these are warnings.
    pub fn template_errors(&self, templates: &Templates) -> Vec<String> {
        let (mut errors, mut seen) = (Vec::<String>::new(), BTreeSet::new());
        for receiver in &self.receivers {
            let shown = format!("{:.200}", receiver.name);
            let check = &mut |text: &str| match templates.parse("text", text) {
                _ if errors.len() >= TEMPLATE_ERRORS_MAX => {}
                Ok(template) => errors.extend(templates.undefined(&template, &mut seen).iter().take(TEMPLATE_ERRORS_MAX).map(|name| {
                    format!("receiver {shown:?}: template {name:?} not defined; correct the name, or add its file to `templates`")
                })),
                Err(error) => errors.push(format!("receiver {shown:?}: {error}")),
            };
            visit_templates(&receiver.print(), check);
        }
        errors
    }

    /// The effective configuration as YAML, secrets hidden. Tern's own fields are comments, because amtool rejects unknown fields.
    pub fn print(&self) -> String {
        let mut map = Mapping::new();
        let mut add = |name: &str, value: Value| map.insert(name.into(), value);
        if let Some(global) = self.global.print() {
            add("global", global);
        }
        add("route", self.route.print());
        if !self.inhibit_rules.is_empty() {
            add("inhibit_rules", Value::Sequence(self.inhibit_rules.iter().map(InhibitRule::print).collect()));
        }
        add("receivers", Value::Sequence(self.receivers.iter().map(Receiver::print).collect()));
        add("templates", Value::Sequence(self.templates.iter().map(|pattern| pattern.as_str().into()).collect()));
        let interval = |(name, intervals): (&String, &Vec<TimeInterval>)| {
            let elements = Value::Sequence(intervals.iter().map(print_time_interval).collect());
            Value::Mapping([("name".into(), name.as_str().into()), ("time_intervals".into(), elements)].into_iter().collect())
        };
        if !self.time_intervals.is_empty() {
            add("time_intervals", Value::Sequence(self.time_intervals.iter().map(interval).collect()));
        }
        let mut printed = Printed(Vec::new());
        let text = serde_yaml_ng::to_writer(&mut printed, &map).ok().and_then(|()| String::from_utf8(printed.0).ok());
        let text = text.unwrap_or_else(|| format!("# The configuration is not shown: it has more than {} MiB.\n", PRINTED_BYTES_MAX >> 20));
        OWN_FIELDS.iter().fold(text, |text, name| text.replace(&format!("'#{name}':"), &format!("# {name}:")))
    }
}

/// Limit on a printed configuration. Every line of a value repeats the indentation, so it can be forty times what was read.
const PRINTED_BYTES_MAX: usize = 32 << 20;

/// Fails beyond [`PRINTED_BYTES_MAX`].
struct Printed(Vec<u8>);

impl std::io::Write for Printed {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.write(&bytes[..bytes.len().min(PRINTED_BYTES_MAX - self.0.len())])
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Whether a string is a webhook URL or an email address, rather than a receiver's name.
pub fn is_address(text: &str) -> bool {
    text.contains("://") || text.contains('@')
}

/// Whether a string without `://` looks like a URL, and so may hold a secret. The receivers of the Prometheus Operator have slashes in
/// their names too.
pub fn is_mistyped_url(text: &str) -> bool {
    if text.contains("://") {
        return false;
    }
    // The name before a mail address may have any characters.
    let text = text.strip_suffix('>').and_then(|named| named.rsplit_once('<')).map_or(text, |(_, mailbox)| mailbox);
    let has_before = |end: &[char], any: &[char]| text.split_once(end).is_some_and(|(first, _)| first.contains(any));
    let has_query = text.split_once('?').is_some_and(|(_, query)| query.contains('='));
    let has_scheme = text.contains("//") || text.starts_with("http/") || text.starts_with("https/");
    has_scheme || has_query || has_before(&['/', '?'], &[':', '.', '@']) || has_before(&['@'], &[':'])
}

/// The part of a [`direct_name`] that names the host; any other name as it is.
pub fn host_or_name(receiver: &str) -> &str {
    receiver.split_once("/…").map_or(receiver, |(origin, _)| origin)
}

/// The name of a receiver that was created from an address. Anyone who knows a webhook URL can post to it, so only the host is shown. The
/// rest is hashed, so that two webhooks on one host get different names.
pub fn direct_name(address: &str) -> String {
    let origin = match Url::new(address) {
        Ok(url) => url.origin(),
        Err(_) if address.contains("://") || is_mistyped_url(address) => "invalid-url".to_owned(),
        Err(_) => return address.to_owned(),
    };
    format!("{origin}/…{}", &model::hex::encode(&sha256(address.as_bytes()))[..8])
}

fn visit_templates(value: &Value, check: &mut impl FnMut(&str)) {
    match value {
        Value::String(text) if text.contains("{{") => check(text),
        Value::Sequence(elements) => elements.iter().for_each(|element| visit_templates(element, check)),
        Value::Mapping(members) => members.values().for_each(|member| visit_templates(member, check)),
        _ => {}
    }
}

/// Whether an unknown field is an error instead of being ignored: its name is malformed, belongs to another section, or contains `match`.
/// A route or an inhibit rule without one of its matchers would match more alerts.
fn is_mistake(name: &str) -> bool {
    let is_field_name = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    !is_field_name
        || name.contains("match")
        || NEVER_LEFT_OUT.split(' ').chain(integration::LISTS.iter().copied()).any(|known| known == name)
}

/// A context that collects unknown fields, unless `is_mistake` makes them errors. `http_config` words them like the other sections.
fn reading_context(is_mistake: fn(&str) -> bool) -> Context {
    let unknown_message =
        |name: &str, known: &[&str]| format!("field {name} not found in this section; known fields: {}", known.join(", "));
    Context { unknown_message, ..Context::collecting(is_mistake) }
}

fn read(text: &str, context: &Context) -> Result<Config, YamlError> {
    let documents = load(text)?;
    let root = &documents.first;
    if let Kind::Scalar { .. } | Kind::List(_) = root.kind {
        return Err(root.error("cannot unmarshal this into a configuration; write fields such as `route:` and `receivers:`"));
    }
    let mut fields = Fields::of(root, "the configuration")?;
    let mut budget = Budget::of(root)?;
    let mut warnings = Vec::new();
    if let Some(position) = documents.second {
        warnings.push(format!("line {}: only the first document of the file counts", position.line));
    }
    let list = |node: Option<&Node>| node.map_or(Ok(&[][..]), Node::list).map(<[Node]>::to_vec);

    let global = fields.take("global").map_or(Ok(Global::default()), |node| Global::read(node, context))?;
    let route = fields.take("route");
    let inhibit_rules =
        list(fields.take("inhibit_rules"))?.iter().map(|node| InhibitRule::read(node, context, &mut budget)).collect::<Result<_, _>>()?;
    let receiver_nodes = list(fields.take("receivers"))?;
    let templates = names(fields.take("templates"))?.into_iter().filter(|pattern| !pattern.is_empty()).collect();
    let mut time_intervals = BTreeMap::new();
    for name in ["mute_time_intervals", "time_intervals"] {
        if let Some(node) = fields.take(name) {
            read_time_intervals(node, &mut time_intervals)?;
        }
    }
    for name in ["tracing", "event_recorder"] {
        if let Some(node) = fields.take(name) {
            read_unused(name, node, context)?;
            warnings.push(format!("line {}: `{name}` is read and not used", node.position.line));
        }
    }
    fields.finish_in(context)?;

    let receivers: Vec<Receiver> =
        receiver_nodes.iter().map(|node| Receiver::read(node, &global, context, &mut budget)).collect::<Result<_, _>>()?;
    let mut defined = HashSet::new();
    for (receiver, node) in receivers.iter().zip(&receiver_nodes) {
        if !defined.insert(receiver.name.as_str()) {
            return Err(node.error(format!("notification config name {:?} is not unique", receiver.name)));
        }
    }
    check_fallbacks(&receivers, &receiver_nodes)?;
    let route =
        route.map(|node| Route::read(node, context, &mut budget)).transpose()?.ok_or_else(|| root.error("no route provided in config"))?;
    check_routes(&route, &defined, &time_intervals)?;
    route.charge(0, &mut budget)?;
    // Every receiver has a built-in route below the root.
    let root_bytes = route.passed_on_bytes();
    receiver_nodes.iter().try_for_each(|node| budget.route(root_bytes).map_err(|message| node.error(message)))?;
    // A section may have been read several times, through an alias.
    let mut left_out = context.take_unknown();
    left_out.sort_by_key(|error| error.position);
    left_out.dedup();
    let (receiver_positions, budget) =
        (receivers.iter().map(|receiver| receiver.name.clone()).zip(0..).collect(), budget.without_patterns());
    Ok(Config { global, route, inhibit_rules, receivers, receiver_positions, templates, time_intervals, warnings, left_out, budget })
}

/// Sections for Alertmanager features that Tern implements differently. Only their field names are checked.
fn read_unused(section: &'static str, node: &Node, context: &Context) -> Result<(), YamlError> {
    let mut fields = Fields::of(node, section)?;
    let known: &[&'static str] = match section {
        "tracing" => &["client_type", "endpoint", "sampling_fraction", "insecure", "tls_config", "headers", "compression", "timeout"],
        _ => &["file_outputs", "webhook_outputs", "kafka_outputs", "stdout_outputs"],
    };
    for name in known {
        fields.take(name);
    }
    fields.finish_in(context)
}

/// Checks that every chain of fallback receivers ends, and that each fallback receiver has an integration.
fn check_fallbacks(receivers: &[Receiver], nodes: &[Node]) -> Result<(), YamlError> {
    let by_name: BTreeMap<&String, &Receiver> = receivers.iter().map(|receiver| (&receiver.name, receiver)).collect();
    for (receiver, node) in receivers.iter().zip(nodes) {
        let Some(name) = &receiver.fallback_receiver else { continue };
        let next = by_name.get(name).ok_or_else(|| node.error(format!("undefined fallback_receiver {name:?}; add it to `receivers`")))?;
        if let Some(empty) = [receiver, *next].iter().find(|receiver| receiver.integrations.is_empty()) {
            return Err(node.error(format!("receiver {:?} tells nobody, so it can neither have nor be a fallback_receiver", empty.name)));
        }
        let mut line = std::iter::successors(Some(next), |receiver| by_name.get(receiver.fallback_receiver.as_ref()?));
        if line.nth(FALLBACKS_MAX).is_some() {
            return Err(node.error(format!("fallback_receiver leads in a circle, or to more than {FALLBACKS_MAX} receivers; end the line")));
        }
    }
    Ok(())
}

/// Validates the routing tree as a whole.
fn check_routes(root: &Route, receivers: &HashSet<&str>, intervals: &BTreeMap<String, Vec<TimeInterval>>) -> Result<(), YamlError> {
    let refuse = |route: &Route, message: String| Err(YamlError::new(route.position, message));
    let root_refusals = [
        (root.receiver.is_empty(), "root route must specify a default receiver"),
        (!root.matchers.is_empty(), "root route must not have any matchers; move them to a route below it"),
        (!root.mute_time_intervals.is_empty(), "root route must not have any mute time intervals; move them to a route below it"),
        (!root.active_time_intervals.is_empty(), "root route must not have any active time intervals; move them to a route below it"),
        (root.continues, "cannot have continue in root route"),
    ];
    if let Some((_, message)) = root_refusals.iter().find(|(wrong, _)| *wrong) {
        return refuse(root, (*message).to_owned());
    }
    // A name is compared and copied, so a long one counts as several.
    let ranges: BTreeMap<&String, usize> =
        intervals.iter().map(|(name, list)| (name, 1 + name.len() / 64 + list.iter().map(TimeInterval::ranges).sum::<usize>())).collect();
    for route in root.walk() {
        if !route.receiver.is_empty() && !receivers.contains(route.receiver.as_str()) {
            return refuse(route, format!("undefined receiver {:?} used in route; add it to `receivers`", route.receiver));
        }
        let used = route.active_time_intervals.iter().chain(&route.mute_time_intervals);
        if let Some(name) = used.clone().find(|name| !intervals.contains_key(*name)) {
            return refuse(route, format!("undefined time interval {name:?} used in route; add it to `time_intervals`"));
        }
        if used.filter_map(|name| ranges.get(&name)).sum::<usize>() > ROUTE_RANGES_MAX {
            return refuse(route, format!("the time intervals of the route have more than {ROUTE_RANGES_MAX} ranges together; use fewer"));
        }
    }
    Ok(())
}

impl Receiver {
    fn read(node: &Node, global: &Global, context: &Context, budget: &mut Budget) -> Result<Self, YamlError> {
        let mut fields = Fields::of(node, "receivers")?;
        let name = fields.take("name").map_or(Ok(""), Node::text)?.to_owned();
        let mut labels = fields.take("labels").map_or(Ok(LabelSet::new()), |node| LabelSet::read(node, context))?;
        let integrations = integration::read_all(&mut fields, global, context, budget)?;
        let fallback_receiver = fields.take("fallback_receiver").map(Node::text).transpose()?.map(str::to_owned);
        let fallback_after_ms = fields.take("fallback_after").map(duration_ms).transpose()?;
        fields.finish_in(context)?;
        if fallback_receiver.is_none() && fallback_after_ms.is_some() {
            return Err(node.error("fallback_after needs a fallback_receiver"));
        }
        if name.is_empty() {
            return Err(node.error("missing name in receiver"));
        }
        if name.len() > NAME_BYTES_MAX {
            return Err(node.error(format!("the name of the receiver is longer than {NAME_BYTES_MAX} bytes; shorten it")));
        }
        if integrations.len() > INTEGRATIONS_MAX {
            let cure = "split it into several receivers, on routes with `continue: true`";
            return Err(node.error(format!("receiver {name:?} has more than {INTEGRATIONS_MAX} integrations; {cure}")));
        }
        if let Some(given) = labels.find("name").filter(|given| *given != name) {
            return Err(node.error(format!("receiver label \"name\" must match receiver name {name:?}, got {given:?}")));
        }
        labels.put("name", &name);
        Ok(Receiver { name, labels, integrations, fallback_receiver, fallback_after_ms: fallback_after_ms.unwrap_or(FALLBACK_AFTER_MS) })
    }

    fn print(&self) -> Value {
        let mut map = Mapping::from_iter([("name".into(), self.name.as_str().into())]);
        // amtool 0.25 does not know labels, so the one that every receiver has is left out.
        let route_labels: LabelSet = self.labels.iter().filter(|(name, _)| *name != "name").collect();
        if let Some(labels) = route_labels.print() {
            map.insert("labels".into(), labels);
        }
        if let Some(name) = &self.fallback_receiver {
            map.insert("#fallback_receiver".into(), name.as_str().into());
            map.insert("#fallback_after".into(), DurationMs(self.fallback_after_ms).print().unwrap_or_else(|| "0s".into()));
        }
        for (name, list) in integration::print_all(&self.integrations) {
            map.insert(name.into(), list);
        }
        Value::Mapping(map)
    }
}
