//! Relabelling: rules that rewrite, keep or drop a set of labels.
//!
//! ```yaml
//! relabel_configs:
//!   - {source_labels: [__meta_kubernetes_pod_name], regex: "(.+)-[0-9]+", target_label: app}
//! ```
//! Rules run in order, each on the result of the one before; the first that drops ends it. Source:
//! <https://prometheus.io/docs/prometheus/latest/configuration/configuration/#relabel_config> and Prometheus
//! `model/relabel`.

use go_regex::AnchoredRegex;
use md5::{Digest, Md5};
use model::labels::{LabelSet, NameValidation};

/// What a rule does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Action {
    #[default]
    Replace,
    Keep,
    Drop,
    KeepEqual,
    DropEqual,
    HashMod,
    LabelMap,
    LabelDrop,
    LabelKeep,
    Lowercase,
    Uppercase,
}

impl Action {
    const ALL: [(&'static str, Action); 11] = [
        ("replace", Action::Replace),
        ("keep", Action::Keep),
        ("drop", Action::Drop),
        ("keepequal", Action::KeepEqual),
        ("dropequal", Action::DropEqual),
        ("hashmod", Action::HashMod),
        ("labelmap", Action::LabelMap),
        ("labeldrop", Action::LabelDrop),
        ("labelkeep", Action::LabelKeep),
        ("lowercase", Action::Lowercase),
        ("uppercase", Action::Uppercase),
    ];

    /// Parses the name, case-insensitively.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, action)| action)
    }

    pub fn as_str(self) -> &'static str {
        Self::ALL.into_iter().find(|(_, action)| *action == self).map_or("replace", |(name, _)| name)
    }
}

/// A rule as it is written, with the defaults filled in.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RuleFields {
    pub source_labels: Vec<String>,
    pub separator: String,
    pub regex: String,
    /// 0: none.
    pub modulus: u64,
    pub target_label: String,
    pub replacement: String,
    pub action: Action,
}

impl Default for RuleFields {
    fn default() -> Self {
        RuleFields {
            source_labels: Vec::new(),
            separator: ";".to_owned(),
            regex: "(.*)".to_owned(),
            modulus: 0,
            target_label: String::new(),
            replacement: "$1".to_owned(),
            action: Action::Replace,
        }
    }
}

/// Why a rule is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleProblem {
    #[error("action {0} needs a target_label")]
    NoTargetLabel(&'static str),
    #[error("action hashmod needs a modulus above 0")]
    NoModulus,
    #[error("action {action} allows only {allowed}; delete the other fields")]
    OnlyAllowed { action: &'static str, allowed: &'static str },
    #[error("replacement cannot be set for action {0}; delete it")]
    NoReplacement(&'static str),
    #[error("{0:?} is no label name, which target_label must be")]
    BadTargetLabel(String),
    #[error("replacement {0:?} gives no label name, which action labelmap needs")]
    BadReplacement(String),
    #[error("regex {expression:?} does not compile: {reason}")]
    BadRegex { expression: String, reason: String },
}

/// A rule that was checked and compiled.
#[derive(Clone, Debug)]
pub struct Rule {
    fields: RuleFields,
    regex: AnchoredRegex,
    names: NameValidation,
}

impl PartialEq for Rule {
    fn eq(&self, other: &Self) -> bool {
        (&self.fields, self.names) == (&other.fields, other.names)
    }
}

/// One rule and its output labels, for `/api/v1/targets/relabel_steps`.
#[derive(Clone, Debug, PartialEq)]
pub struct Step<'r> {
    pub rule: &'r Rule,
    /// Empty after a drop.
    pub output: LabelSet,
    pub keep: bool,
}

/// Limit on the size of a label set during relabelling. Each rule can double it, and no stored series has a sixteenth of this.
pub(crate) const LABELS_BYTES_MAX: usize = 1 << 20;

/// A rule would have made the labels too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("relabelling makes more than {LABELS_BYTES_MAX} bytes of labels; look for a replacement or labelmap that repeats them")]
pub struct LabelsTooLarge;

/// Applies the rules to the labels. Returns false if they drop the label set; the labels are then unspecified, as after an error.
pub fn try_relabel(rules: &[Rule], labels: &mut LabelSet) -> Result<bool, LabelsTooLarge> {
    for rule in rules {
        if !rule.apply(labels)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// [`try_relabel`] for callers that cannot report errors: labels that become too large are dropped.
pub fn relabel(rules: &[Rule], labels: &mut LabelSet) -> bool {
    try_relabel(rules, labels) == Ok(true)
}

/// The same, rule by rule. After a drop every step has no labels.
pub fn relabel_steps<'r>(rules: &'r [Rule], labels: &LabelSet) -> impl Iterator<Item = Step<'r>> + use<'r> {
    let (mut labels, mut keep) = (labels.clone(), true);
    let step = move |rule: &'r Rule| {
        keep = keep && rule.apply(&mut labels) == Ok(true);
        if !keep {
            labels.clear();
        }
        Step { rule, output: labels.clone(), keep }
    };
    rules.iter().map(step)
}

impl Rule {
    /// Checks a rule as Prometheus does when it reads its configuration.
    pub fn new(fields: RuleFields, names: NameValidation) -> Result<Self, RuleProblem> {
        let bad = |reason: go_regex::RegexError| RuleProblem::BadRegex { expression: fields.regex.clone(), reason: reason.0 };
        let regex = AnchoredRegex::new(&fields.regex).map_err(bad)?;
        check(&fields, names)?;
        Ok(Rule { fields, regex, names })
    }

    /// As it was written.
    pub fn fields(&self) -> &RuleFields {
        &self.fields
    }

    /// Rewrites the labels. Returns false if they are to be dropped.
    fn apply(&self, labels: &mut LabelSet) -> Result<bool, LabelsTooLarge> {
        let RuleFields { target_label, action, .. } = &self.fields;
        let value = self.value(labels)?;
        match action {
            Action::Replace => self.replace(&value, labels)?,
            Action::Keep => return Ok(self.regex.is_match(&value)),
            Action::Drop => return Ok(!self.regex.is_match(&value)),
            Action::KeepEqual => return Ok(labels.get(target_label) == value),
            Action::DropEqual => return Ok(labels.get(target_label) != value),
            Action::HashMod => labels.set(target_label, (md5_tail(&value) % self.fields.modulus.max(1)).to_string()),
            Action::Lowercase | Action::Uppercase => {
                check_size(labels.bytes() + value.len())?;
                labels.set(target_label, if *action == Action::Lowercase { value.to_lowercase() } else { value.to_uppercase() });
            }
            Action::LabelMap => self.map_names(labels)?,
            Action::LabelDrop => labels.retain(|name, _| !self.regex.is_match(name)),
            Action::LabelKeep => labels.retain(|name, _| self.regex.is_match(name)),
        }
        Ok(true)
    }

    /// The values of the source labels, joined.
    fn value(&self, labels: &LabelSet) -> Result<String, LabelsTooLarge> {
        let mut value = String::new();
        for (place, name) in self.fields.source_labels.iter().enumerate() {
            if place > 0 {
                value.push_str(&self.fields.separator);
            }
            value.push_str(labels.get(name));
            check_size(value.len())?;
        }
        Ok(value)
    }

    fn replace(&self, value: &str, labels: &mut LabelSet) -> Result<(), LabelsTooLarge> {
        let target_label = match self.fields.target_label.contains('$') {
            true => self.regex.try_replace(value, &self.fields.target_label, check_size)?,
            // Finding the groups takes many times as long.
            false => self.regex.is_match(value).then(|| self.fields.target_label.clone()),
        };
        let Some(target_label) = target_label else { return Ok(()) };
        if self.names.allows_label(&target_label) {
            let fits = |bytes: usize| check_size(bytes.saturating_add(labels.bytes() + target_label.len()));
            let replaced = self.regex.try_replace(value, &self.fields.replacement, fits)?;
            labels.set(&target_label, replaced.unwrap_or_default());
        }
        Ok(())
    }

    /// Copies labels whose names match. All are read before one is written.
    fn map_names(&self, labels: &mut LabelSet) -> Result<(), LabelsTooLarge> {
        let (mut copies, mut bytes) = (Vec::new(), labels.bytes());
        for (name, value) in labels.iter() {
            let fits = |name_bytes: usize| {
                bytes = bytes.saturating_add(name_bytes).saturating_add(size_of::<(String, String)>() + value.len());
                check_size(bytes)
            };
            copies.extend(self.regex.try_replace(name, &self.fields.replacement, fits)?.map(|name| (name, value.to_owned())));
        }
        for (name, value) in copies.into_iter().filter(|(name, _)| !name.is_empty()) {
            labels.set(&name, value);
        }
        Ok(())
    }
}

fn check_size(bytes: usize) -> Result<(), LabelsTooLarge> {
    if bytes > LABELS_BYTES_MAX { Err(LabelsTooLarge) } else { Ok(()) }
}

/// The last 8 bytes of the MD5, big-endian.
fn md5_tail(value: &str) -> u64 {
    let digest: [u8; 16] = Md5::digest(value.as_bytes()).into();
    u128::from_be_bytes(digest) as u64
}

fn check(fields: &RuleFields, names: NameValidation) -> Result<(), RuleProblem> {
    use Action::*;
    let (action, name) = (fields.action, fields.action.as_str());
    let default = RuleFields::default();
    let has_other = |allowed: RuleFields| *fields != RuleFields { action, ..allowed };
    if action == HashMod && fields.modulus == 0 {
        return Err(RuleProblem::NoModulus);
    }
    if matches!(action, Replace | KeepEqual | DropEqual | HashMod | Lowercase | Uppercase) && fields.target_label.is_empty() {
        return Err(RuleProblem::NoTargetLabel(name));
    }
    if matches!(action, KeepEqual | DropEqual) {
        let (source_labels, target_label) = (fields.source_labels.clone(), fields.target_label.clone());
        if has_other(RuleFields { source_labels, target_label, ..default.clone() }) {
            return Err(RuleProblem::OnlyAllowed { action: name, allowed: "source_labels and target_label" });
        }
    }
    if matches!(action, LabelDrop | LabelKeep) && has_other(RuleFields { regex: fields.regex.clone(), ..default.clone() }) {
        return Err(RuleProblem::OnlyAllowed { action: name, allowed: "regex" });
    }
    if matches!(action, Lowercase | Uppercase) && fields.replacement != default.replacement {
        return Err(RuleProblem::NoReplacement(name));
    }
    let is_fixed = matches!(action, KeepEqual | DropEqual | HashMod | Lowercase | Uppercase);
    let is_name = if is_fixed { names.allows_label(&fields.target_label) } else { can_be_name(&fields.target_label, names) };
    if (is_fixed || action == Replace) && !is_name {
        return Err(RuleProblem::BadTargetLabel(fields.target_label.clone()));
    }
    if action == LabelMap && !can_be_name(&fields.replacement, names) {
        return Err(RuleProblem::BadReplacement(fields.replacement.clone()));
    }
    Ok(())
}

/// Whether a template can expand to a valid label name, assuming that each group expands to a letter.
fn can_be_name(template: &str, names: NameValidation) -> bool {
    if names == NameValidation::Utf8 {
        return !template.is_empty();
    }
    let mut name = String::new();
    let mut rest = template;
    while let Some(dollar) = rest.find('$') {
        name.push_str(&rest[..dollar]);
        rest = &rest[dollar + 1..];
        let inner = rest.strip_prefix('{').unwrap_or(rest);
        let end = inner.find(|character: char| !(character.is_ascii_alphanumeric() || character == '_')).unwrap_or(inner.len());
        let behind = if inner.len() == rest.len() { Some(&inner[end..]) } else { inner[end..].strip_prefix('}') };
        let Some(behind) = behind.filter(|_| end > 0) else { return false };
        name.push('g');
        rest = behind;
    }
    name.push_str(rest);
    names.allows_label(&name)
}
