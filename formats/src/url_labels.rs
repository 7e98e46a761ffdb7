//! Labels that the URL of an import adds to every series in its body: `extra_label=region=eu`, and the push gateway's path
//! `/metrics/job/batch/instance/a`, whose values may be in base64 (`/job@base64/YmF0Y2g`) where a path could not hold them.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use model::labels::METRIC_NAME;

use crate::label_forms::LABELS_MAX;

/// Why the labels in a URL are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressProblem {
    #[error("extra_label {0:?} is not NAME=VALUE")]
    ExtraLabel(String),
    #[error("the path must be …/metrics/job/JOB, followed by any number of /NAME/VALUE")]
    Path,
    #[error("the value of {0:?} is not base64 of a text (URL alphabet)")]
    Base64(String),
    #[error("label {0:?} has no name, or is the metric name")]
    Name(String),
}

/// `region=eu`
pub fn extra_label(text: &str) -> Result<(String, String), AddressProblem> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() && name != METRIC_NAME => Ok((name.to_string(), value.to_string())),
        _ => Err(AddressProblem::ExtraLabel(text.to_string())),
    }
}

/// Parses `metrics/job/batch/instance/a`, with each part already percent-decoded. As in the Pushgateway, the first job counts, and the last
/// value of any other label.
pub fn grouping_labels(parts: &[String]) -> Result<Vec<(String, String)>, AddressProblem> {
    let Some(("metrics", rest)) = parts.split_first().map(|(first, rest)| (first.as_str(), rest)) else {
        return Err(AddressProblem::Path);
    };
    let (pairs, odd) = rest.as_chunks::<2>();
    let is_job = pairs.first().is_some_and(|[name, _]| name == "job" || name == "job@base64");
    if !odd.is_empty() || !is_job || pairs.len() > LABELS_MAX {
        return Err(AddressProblem::Path);
    }
    let mut labels: Vec<(String, String)> = Vec::new();
    for [name, value] in pairs {
        let (name, value) = match name.strip_suffix("@base64") {
            Some(name) => (name, base64_text(value).ok_or_else(|| AddressProblem::Base64(name.to_string()))?),
            None => (name.as_str(), value.clone()),
        };
        if name.is_empty() || name == METRIC_NAME {
            return Err(AddressProblem::Name(name.to_string()));
        }
        if labels.is_empty() && value.is_empty() {
            return Err(AddressProblem::Path);
        }
        match labels.iter_mut().find(|(given, _)| given == name) {
            None => labels.push((name.to_string(), value)),
            Some(_) if name == "job" => {}
            Some((_, earlier)) => *earlier = value,
        }
    }
    Ok(labels)
}

/// Base64 with `-` and `_`, with or without `=` at the end.
fn base64_text(text: &str) -> Option<String> {
    String::from_utf8(URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grouping(path: &str) -> Result<Vec<(String, String)>, AddressProblem> {
        grouping_labels(&path.split('/').map(str::to_string).collect::<Vec<_>>())
    }

    fn owned(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    }

    #[test]
    fn a_path_names_job_and_other_labels() {
        assert_eq!(grouping("metrics/job/a"), Ok(owned(&[("job", "a")])));
        assert_eq!(grouping("metrics/job/a/instance/b:1"), Ok(owned(&[("job", "a"), ("instance", "b:1")])));
        let encoded = "metrics/job@base64/ZGlyZWN0b3J5L2NsZWFuZXI/path@base64/L3Zhci90bXA=/empty@base64/=";
        assert_eq!(grouping(encoded), Ok(owned(&[("job", "directory/cleaner"), ("path", "/var/tmp"), ("empty", "")])));
        for wrong in ["metrics", "metrics/job", "metrics/instance/a", "other/job/a", "metrics/job/a/instance", "metrics/job@base64/="] {
            assert_eq!(grouping(wrong), Err(AddressProblem::Path), "{wrong}");
        }
        assert_eq!(grouping("metrics/job@base64/a+b"), Err(AddressProblem::Base64("job".to_string())));
        assert_eq!(grouping("metrics/job@base64/__8"), Err(AddressProblem::Base64("job".to_string())), "no UTF-8");
        assert_eq!(grouping("metrics/job/a/job/b/x/1/x/2"), Ok(owned(&[("job", "a"), ("x", "2")])));
        assert_eq!(grouping("metrics/job/a/__name__/b"), Err(AddressProblem::Name("__name__".to_string())));
    }

    #[test]
    fn an_extra_label_is_a_pair() {
        assert_eq!(extra_label("a=b=c"), Ok(("a".to_string(), "b=c".to_string())));
        for wrong in ["a", "=b", "__name__=x", ""] {
            assert!(extra_label(wrong).is_err(), "{wrong}");
        }
    }
}
