//! Changes to rules through the HTTP API. Groups from rule files are read-only here.

use std::sync::Arc;
use std::time::Duration;

use alerting::rules::{GroupDefinition, NOTIFY_LABEL, ReadOptions, read_group};
use raft::meta::kv::{Expect, Kv, KvChange, KvCondition};
use tokio::time::Instant;
use yaml::Node;

use super::catalog::join_problems;
use super::driver::RuleDriver;
use super::keys::{self, LARGE_GROUP, RULES, RuleGroupId, Source, folder};
use super::native_rule::{InvalidRule, NAMESPACE, NativeRule, shown_address};
use crate::coordination::store::{self, StoreError};
use crate::query::patterns::PatternBudget;
use crate::system::blocking::{parse_one_at_a_time, spawn_blocking};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Why a change was rejected.
#[derive(Debug)]
pub enum EditError {
    /// The rules are invalid.
    Invalid(InvalidRule),
    /// The rules come from another source and must be changed there.
    Foreign(String),
    Missing,
    /// No quorum. Retrying is safe.
    Unavailable(String),
}

impl EditError {
    fn invalid(error: impl Into<String>) -> EditError {
        EditError::Invalid(InvalidRule::new(error, "see deploy/README.md, \"Rules and alerts\""))
    }
}

impl From<StoreError> for EditError {
    fn from(error: StoreError) -> EditError {
        match error {
            StoreError::Refused(reason) => EditError::invalid(reason),
            StoreError::Conflict(_) | StoreError::Unavailable(_) => EditError::Unavailable(error.to_string()),
        }
    }
}

impl RuleDriver {
    /// Creates or replaces a group of a namespace.
    pub async fn put_group(&self, namespace: &str, yaml: String) -> Result<(), EditError> {
        let options = self.catalog().options();
        let read = move || {
            check_sizes(&yaml)?;
            let definition = read_group(&yaml, &options).map_err(join_problems)?;
            let text = serde_yaml_ng::to_string(&definition).map_err(|error| error.to_string())?;
            Ok::<(GroupDefinition, String), String>((definition, text))
        };
        let (definition, text) = parse_one_at_a_time(read).await.map_err(EditError::invalid)?;
        let id = RuleGroupId { source: Source::Ruler, namespace: namespace.to_owned(), name: definition.name };
        id.check().and_then(|()| keys::check_size(text.len())).map_err(EditError::invalid)?;
        self.refuse_foreign(&id).await?;
        self.put(id, text, Vec::new()).await
    }

    pub async fn delete_group(&self, namespace: &str, name: &str) -> Result<(), EditError> {
        let id = RuleGroupId { source: Source::Ruler, namespace: namespace.to_owned(), name: name.to_owned() };
        self.refuse_foreign(&id).await?;
        self.delete(&id).await
    }

    pub async fn delete_namespace(&self, namespace: &str) -> Result<(), EditError> {
        let kv = self.read().await?;
        let prefix = |source| format!("{RULES}{}", folder(source, namespace));
        let keys: Vec<String> = kv.list(&prefix(Source::Ruler)).map(|(key, _)| key.to_owned()).collect();
        if keys.is_empty() && kv.list(&prefix(Source::File)).next().is_some() {
            return Err(EditError::Foreign(format!("{namespace} is a rule file; change rules.files and reload")));
        }
        if keys.is_empty() {
            return Err(EditError::Missing);
        }
        self.change(keys.into_iter().map(|key| KvChange::Delete { key }).collect(), Vec::new()).await
    }

    /// Creates a rule of the native API and returns its id.
    pub async fn add_native(&self, rule: &NativeRule) -> Result<String, EditError> {
        let id = format!("{:016x}", rand::random::<u64>());
        self.check_native(rule, &id).await?;
        self.read().await?;
        self.write_native(&id, rule, Expect::Absent).await?;
        Ok(id)
    }

    /// Replaces a rule. If `notify` is the redacted form of the current address, that address is kept.
    pub async fn replace_native(&self, id: &str, mut rule: NativeRule) -> Result<(), EditError> {
        self.check_native(&rule, id).await?;
        let kv = self.read().await?;
        let entry = kv.get(&native_id(id).rules_key()).ok_or(EditError::Missing)?;
        let before = serde_json::from_slice::<NativeRule>(&entry.value).ok().and_then(|rule| rule.notify);
        if before.as_deref().is_some_and(|address| rule.notify.as_deref() == Some(&*shown_address(address))) {
            rule.notify = before;
        }
        self.write_native(id, &rule, Expect::Version(entry.version)).await
    }

    pub async fn delete_native(&self, id: &str) -> Result<(), EditError> {
        self.delete(&native_id(id)).await
    }

    async fn check_native(&self, rule: &NativeRule, id: &str) -> Result<(), EditError> {
        let (rule, id, options) = (rule.clone(), id.to_owned(), self.catalog().options());
        parse_one_at_a_time(move || Ok(check_native(&rule, &id, &options))).await.map_err(EditError::invalid)?
    }

    /// Validates `notify` against this node's copy of the configuration, so pass a read barrier first.
    async fn write_native(&self, id: &str, rule: &NativeRule, expect: Expect) -> Result<(), EditError> {
        if let Some(notify) = &rule.notify {
            let hint = "notify is a webhook's address, a mail address, or a receiver's name from the alert manager's configuration";
            self.alertmanager().check_notify(notify.trim()).await.map_err(|cause| EditError::Invalid(InvalidRule::new(cause, hint)))?;
        }
        let text = serde_json::to_string(rule).map_err(|error| EditError::invalid(error.to_string()))?;
        let key = native_id(id).rules_key();
        self.put(native_id(id), text, vec![KvCondition { key, expect }]).await
    }

    async fn delete(&self, id: &RuleGroupId) -> Result<(), EditError> {
        let key = id.rules_key();
        if self.read().await?.get(&key).is_none() {
            return Err(EditError::Missing);
        }
        self.change(vec![KvChange::Delete { key }], Vec::new()).await
    }

    async fn refuse_foreign(&self, id: &RuleGroupId) -> Result<(), EditError> {
        let kv = self.read().await?;
        let is_there = |id: &RuleGroupId| kv.get(&id.rules_key()).is_some();
        let of = |source| RuleGroupId { source, ..id.clone() };
        match () {
            () if is_there(&of(Source::File)) => {
                Err(EditError::Foreign(format!("group {:?} comes from the rule file {}; change it there", id.name, id.namespace)))
            }
            () if id.namespace == NAMESPACE && is_there(&of(Source::Native)) => {
                Err(EditError::Foreign(format!("this rule was made by POST /alerts/rules; change it with PUT /alerts/rules/{}", id.name)))
            }
            () => Ok(()),
        }
    }

    /// A linearizable read, which also brings this node's copy of the store up to date.
    async fn read(&self) -> Result<Arc<Kv>, StoreError> {
        store::read(self.node(), Instant::now() + TIMEOUT).await
    }

    async fn put(&self, id: RuleGroupId, text: String, conditions: Vec<KvCondition>) -> Result<(), EditError> {
        let busy = |_| EditError::Unavailable("too many changes of rules are waiting; try again".to_owned());
        let _turn = tokio::time::timeout(TIMEOUT, self.edits.acquire()).await.map_err(busy)?;
        let mut changes = vec![KvChange::Put { key: id.rules_key(), value: text.clone().into_bytes() }];
        let (catalog, own_id) = (Arc::clone(self.catalog()), id.clone());
        let bytes = parse_one_at_a_time(move || catalog.measure(&own_id, &text)).await.map_err(EditError::invalid)?;
        let is_large = self.catalog().is_large(bytes);
        changes.extend(is_large.then(|| KvChange::Put { key: LARGE_GROUP.to_owned(), value: Vec::new() }));
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let (catalog, meta, id) = (Arc::clone(self.catalog()), self.node().meta(), id.clone());
            let conditions = conditions.iter().cloned().chain(is_large.then(|| store::unchanged(&meta.kv, LARGE_GROUP))).collect();
            let fits = spawn_blocking(move || catalog.fits(&meta, &id, bytes)).await;
            let [is_within_limit, has_memory] = fits.map_err(|error| EditError::invalid(error.to_string()))?;
            if !is_within_limit {
                return Err(EditError::invalid("the parsed rules would take more than rules.memory_bytes; delete some, or raise it"));
            } else if !has_memory {
                return Err(EditError::Unavailable("this node is near its memory_limit; try again, or delete other rules".to_owned()));
            }
            match store::write(self.node(), conditions, changes.clone(), Instant::now() + TIMEOUT).await {
                Err(StoreError::Conflict(key)) if key == LARGE_GROUP && Instant::now() < deadline => drop(self.read().await?),
                written => return written.map(drop).map_err(EditError::from),
            }
        }
    }

    async fn change(&self, changes: Vec<KvChange>, conditions: Vec<KvCondition>) -> Result<(), EditError> {
        store::write(self.node(), conditions, changes, Instant::now() + TIMEOUT).await?;
        Ok(())
    }
}

fn check_native(rule: &NativeRule, id: &str, options: &ReadOptions) -> Result<(), EditError> {
    if rule.labels.contains(NOTIFY_LABEL) {
        // It is shown redacted, and would be saved so by whoever edits the rule.
        return Err(EditError::Invalid(InvalidRule::new(format!("labels has {NOTIFY_LABEL}"), "write its value into \"notify\"")));
    }
    let hint = "expr is PromQL, e.g. sum(rate(http_errors_total[5m])) by (service)";
    let invalid = |cause: String| EditError::Invalid(InvalidRule::new(format!("expr: {cause}"), hint));
    PatternBudget::default().take(&rule.expr).map_err(|failure| invalid(failure.to_string()))?;
    let expression = promql::parse(&rule.expr, options.parser).map_err(|error| invalid(error.to_string()))?;
    let definition = rule.group(id, &expression).map_err(EditError::Invalid)?;
    let text = serde_yaml_ng::to_string(&definition).map_err(|error| EditError::invalid(error.to_string()))?;
    keys::check_size(text.len()).map_err(EditError::invalid)?;
    let hint = "labels and annotations are templates, as in Prometheus' rule files: {{ $labels.instance }}, {{ $value }}";
    let problems = read_group(&text, options).err().into_iter().flatten();
    let causes: Vec<String> = problems.map(|problem| problem.cause).collect();
    if causes.is_empty() { Ok(()) } else { Err(EditError::Invalid(InvalidRule::new(causes.join(", "), hint))) }
}

fn native_id(id: &str) -> RuleGroupId {
    RuleGroupId { source: Source::Native, namespace: NAMESPACE.to_owned(), name: id.to_owned() }
}

/// The bytes of all keys and values, aliases counted in full.
fn expanded_bytes(node: &Node) -> usize {
    match (node.as_text(), node.elements()) {
        (Some(text), _) => text.len(),
        (None, Some(elements)) => elements.iter().map(expanded_bytes).sum(),
        (None, None) => node.map().unwrap_or_default().iter().map(|(key, value)| key.name.len() + expanded_bytes(value)).sum(),
    }
}

/// Limits the size of a group and its regular expressions before they are compiled, because every node keeps them in memory. Invalid YAML
/// is left for the parser to report.
fn check_sizes(yaml: &str) -> Result<(), String> {
    let Ok(group) = yaml::parse(yaml) else { return Ok(()) };
    keys::check_size(expanded_bytes(&group))?;
    let mut budget = PatternBudget::default();
    let rules = group.get("rules").and_then(Node::elements).unwrap_or_default().iter();
    let mut expressions = rules.filter_map(|rule| rule.get("expr")?.as_text());
    expressions.try_for_each(|expression| budget.take(expression)).map_err(|failure| failure.to_string())
}
