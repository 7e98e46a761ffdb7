//! From the labels that a target exposes to those that are stored.

use model::labels::{LabelSet, METRIC_NAME};

use crate::prometheus_config::ScrapeConfig;
use crate::relabel::try_relabel;

/// Why a sample fails its scrape.
#[derive(Debug, thiserror::Error)]
pub enum LabelError {
    /// A name is missing or invalid. The other samples can be stored.
    #[error("{0}")]
    InvalidName(String),
    /// A limit is exceeded, so nothing of the scrape is stored.
    #[error("{0}")]
    Limit(String),
}

/// Merges the labels of the target with the exposed ones, applies `metric_relabel_configs`, and validates the result. `None`: the sample is
/// dropped.
///
/// Where both have a label the target's wins and the exposed one becomes `exported_NAME`; with `honor_labels` the exposed one wins, and an
/// exposed empty label removes the target's.
pub fn stored_labels(job: &ScrapeConfig, target: &LabelSet, exposed: &LabelSet) -> Result<Option<LabelSet>, LabelError> {
    let mut labels = exposed.clone();
    if job.honor_labels {
        for (name, value) in target.iter().filter(|(name, _)| !exposed.contains(name)) {
            labels.put(name, value);
        }
    } else {
        join(&mut labels, target);
    }
    labels.retain(|_, value| !value.is_empty());
    if !try_relabel(&job.metric_relabel_configs, &mut labels).map_err(|error| LabelError::Limit(error.to_string()))? || labels.is_empty() {
        return Ok(None);
    }
    check_names(job, &labels).map_err(LabelError::InvalidName)?;
    check_limits(job, &labels).map_err(LabelError::Limit)?;
    Ok(Some(labels))
}

fn join(labels: &mut LabelSet, target: &LabelSet) {
    let mut clashes = Vec::new();
    for (name, value) in target.iter() {
        let exposed = labels.get(name);
        if !exposed.is_empty() {
            clashes.push((name, exposed.to_owned()));
        }
        labels.set(name, value);
    }
    clashes.sort_by_key(|(name, _)| name.len());
    for (name, value) in clashes {
        let mut name = format!("exported_{name}");
        while !labels.get(&name).is_empty() {
            name.insert_str(0, "exported_");
        }
        labels.set(&name, value);
    }
}

fn check_names(job: &ScrapeConfig, labels: &LabelSet) -> Result<(), String> {
    let name = labels.get(METRIC_NAME);
    if name.is_empty() {
        return Err("a sample has no metric name after metric_relabel_configs; labelkeep may have taken __name__ away".to_owned());
    }
    let names = job.names();
    if !names.allows_metric(name) {
        return Err(format!("invalid metric name {name:?}: metric_name_validation_scheme is legacy"));
    }
    if let Some((label, _)) = labels.iter().find(|(label, _)| !names.allows_label(label)) {
        return Err(format!("invalid label name {label:?} of {name}: metric_name_validation_scheme is legacy"));
    }
    Ok(())
}

fn check_limits(job: &ScrapeConfig, labels: &LabelSet) -> Result<(), String> {
    let (name, limit) = (labels.get(METRIC_NAME), job.label_limit);
    if limit > 0 && labels.len() as u64 > limit {
        return Err(format!("{name} has {} labels with those of the target, label_limit is {limit}", labels.len()));
    }
    let is_over = |text: &str, limit: u64| limit > 0 && text.len() as u64 > limit;
    let (name_limit, value_limit) = (job.label_name_length_limit, job.label_value_length_limit);
    if let Some((label, _)) = labels.iter().find(|(label, _)| is_over(label, name_limit)) {
        return Err(format!("the label name {label:?} of {name} has {} bytes, label_name_length_limit is {name_limit}", label.len()));
    }
    match labels.iter().find(|(_, value)| is_over(value, value_limit)) {
        Some((label, value)) => {
            Err(format!("the label {label:?} of {name} has a value of {} bytes, label_value_length_limit is {value_limit}", value.len()))
        }
        None => Ok(()),
    }
}
