//! `info`: adding the labels of info series (`target_info` and the like) to the series they describe.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use model::labels::{Label, Labels, METRIC_NAME};
use model::matcher::{MatchOp, Matcher};

use super::super::budget::Budget;
use super::super::column::{Column, SAMPLE_BYTES, is_absent, series_bytes};
use super::super::error::{QueryError, shortened};
use super::super::grid::Grid;

/// The labels by which an info series finds the series it describes.
const IDENTIFYING_LABELS: [&str; 2] = ["instance", "job"];
const TARGET_INFO: &str = "target_info";

/// What a call of `info` looks for.
pub struct InfoQuery {
    /// Which info metrics.
    name_matchers: Vec<Matcher>,
    /// Which of their labels; all when empty.
    label_matchers: Vec<Matcher>,
    /// The names in `label_matchers`.
    label_names: BTreeSet<Arc<str>>,
}

impl InfoQuery {
    /// From the matchers of the second argument. Without one for the name, it is `target_info`; with negative ones only, every metric whose
    /// name ends in `_info` that they match.
    pub fn new(matchers: &[Matcher]) -> Result<InfoQuery, QueryError> {
        let (mut name_matchers, label_matchers): (Vec<Matcher>, Vec<Matcher>) =
            matchers.iter().cloned().partition(|matcher| &*matcher.name == METRIC_NAME);
        if name_matchers.is_empty() {
            name_matchers.push(Matcher::equal(METRIC_NAME, TARGET_INFO));
        } else if !name_matchers.iter().any(|matcher| matches!(matcher.op, MatchOp::Equal | MatchOp::Regex)) {
            name_matchers.insert(0, regex_matcher(METRIC_NAME, ".+_info")?);
        }
        let label_names = label_matchers.iter().map(|matcher| Arc::clone(&matcher.name)).collect();
        Ok(InfoQuery { name_matchers, label_matchers, label_names })
    }

    /// Info series themselves stay as they are.
    fn is_info_series(&self, labels: &Labels, budget: &Budget) -> Result<bool, QueryError> {
        let name = labels.metric_name();
        for matcher in &self.name_matchers {
            // `label_join` can make a name of megabytes.
            budget.check()?;
            let regex = matcher.regex().filter(|_| matcher.runs_pattern());
            let accepts = regex.map_or_else(|| Ok(matcher.accepts(name)), |regex| regex.try_match(name, || budget.check()))?;
            if accepts != matcher.op.is_equal() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The matchers that select the info series of `base`. None: no series of it has an identifying label.
    pub fn selection(&self, base: &[Column], budget: &Budget) -> Result<Option<Vec<Matcher>>, QueryError> {
        let (mut matchers, mut identified) = (Vec::new(), Vec::new());
        for column in base {
            if is_identified(&column.labels) && !self.is_info_series(&column.labels, budget)? {
                identified.push(column);
            }
        }
        for name in IDENTIFYING_LABELS {
            // With the empty value where a series has only the other label.
            let values: BTreeSet<&str> = identified.iter().map(|column| column.labels.get(name)).collect();
            if !values.is_empty() {
                if values.iter().map(|value| value.len()).sum::<usize>() > go_regex::PATTERN_BYTES_MAX {
                    let limit = go_regex::PATTERN_BYTES_MAX >> 10;
                    return Err(QueryError::execution(format!("the values of {name} in info() exceed {limit} KiB; select fewer series")));
                }
                let pattern = values.into_iter().map(regex::escape).collect::<Vec<_>>().join("|");
                let analyzed = |matcher: &Matcher| Matcher::analyze(std::slice::from_ref(matcher));
                matchers.push(budget.compile(&pattern, || regex_matcher(name, &pattern).inspect(analyzed))??);
            }
        }
        if matchers.is_empty() {
            return Ok(None);
        }
        matchers.extend(self.label_matchers.iter().chain(&self.name_matchers).cloned());
        Ok(Some(matchers))
    }

    /// The series of `base` with the labels of their info series. In `infos` each value is the timestamp of the sample selected at the
    /// step: of two info series for the same series, the newer one wins.
    pub fn combine(&self, base: &[Column], infos: &[Column], grid: &Grid, budget: &Budget) -> Result<Vec<Column>, QueryError> {
        let (mut ticker, mut charge) = (budget.ticker(), budget.charge());
        let infos_by_target = group_by_target(infos);
        let mut combined = Vec::new();
        let no_labels_demanded = self.label_matchers.iter().all(|matcher| matcher.matches(""));
        for step in 0..grid.steps {
            ticker.tick(base.len() + infos.len())?;
            self.check_conflicts(&infos_by_target, infos, base, step)?;
        }
        for column in base {
            ticker.tick(grid.steps)?;
            if self.is_info_series(&column.labels, budget)? {
                charge.add_bytes(column.bytes())?;
                combined.push(column.clone());
                continue;
            }
            let candidates = infos_by_target.get(&target_of(&column.labels));
            let positions = candidates.into_iter().flat_map(BTreeMap::values).flatten();
            let work: usize = positions.map(|at| infos[*at].labels.len()).sum();
            // Which info series apply may change from step to step, and with them the labels of the result.
            let mut results: Vec<Column> = Vec::new();
            for step in (0..grid.steps).filter(|step| column.is_present(*step)) {
                ticker.tick(work)?;
                let holding = candidates.map_or_else(Vec::new, |by_name| newest_of_each_name(by_name, infos, step));
                if holding.is_empty() && !no_labels_demanded {
                    continue;
                }
                let labels = self.enriched(&column.labels, &holding)?;
                ticker.tick(results.len() + series_bytes(&labels) / SAMPLE_BYTES)?;
                let at = results.iter().position(|result| result.labels == labels).unwrap_or(results.len());
                if at == results.len() {
                    charge.add_bytes(series_bytes(&labels) + grid.steps * size_of::<f64>())?;
                    results.push(Column { drop_name: column.drop_name, ..Column::empty(labels, grid.steps) });
                }
                results[at].set(step, column.value(step));
            }
            combined.append(&mut results);
        }
        Ok(combined)
    }

    fn enriched(&self, labels: &Labels, infos: &[&Labels]) -> Result<Labels, QueryError> {
        let mut added: BTreeMap<&str, &Label> = BTreeMap::new();
        for label in infos.iter().flat_map(|info| info.iter()).filter(|label| &*label.name != METRIC_NAME) {
            let wanted = self.label_names.is_empty() || self.label_names.contains(&label.name);
            if !wanted {
                continue;
            }
            if added.get(&*label.name).is_some_and(|known| known.value != label.value) {
                return Err(QueryError::execution(format!("conflicting label: {}", label.name)));
            }
            if !labels.has(&label.name) {
                added.insert(&label.name, label);
            }
        }
        Ok(labels.with_all(added.into_values().cloned()))
    }

    /// Two info series of the same name for the same target, with samples of the same time.
    fn check_conflicts(&self, by_target: &InfosByTarget, infos: &[Column], base: &[Column], step: usize) -> Result<(), QueryError> {
        if !base.iter().any(|column| column.is_present(step)) {
            return Ok(());
        }
        for same in by_target.values().flat_map(BTreeMap::values) {
            let mut newest: Option<&Column> = None;
            for info in same.iter().map(|at| &infos[*at]).filter(|info| !is_absent(info.floats[step])) {
                let time = info.floats[step];
                match newest {
                    Some(existing) if existing.floats[step] == time => {
                        let (existing, new) = (shortened(&existing.labels), shortened(&info.labels));
                        return Err(QueryError::execution(format!(
                            "found duplicate series for info metric: existing {existing} @ {time}, new {new} @ {time}"
                        )));
                    }
                    Some(existing) if existing.floats[step] > time => {}
                    _ => newest = Some(info),
                }
            }
        }
        Ok(())
    }
}

/// Positions of info series, by the values of the identifying labels and then by metric name.
type InfosByTarget = HashMap<[Arc<str>; 2], BTreeMap<Arc<str>, Vec<usize>>>;

fn is_identified(labels: &Labels) -> bool {
    IDENTIFYING_LABELS.iter().any(|name| labels.has(name))
}

fn target_of(labels: &Labels) -> [Arc<str>; 2] {
    IDENTIFYING_LABELS.map(|name| labels.get_shared(name).cloned().unwrap_or_default())
}

fn group_by_target(infos: &[Column]) -> InfosByTarget {
    let mut groups = InfosByTarget::new();
    for (at, info) in infos.iter().enumerate().filter(|(_, info)| is_identified(&info.labels)) {
        let name = info.labels.get_shared(METRIC_NAME).cloned().unwrap_or_default();
        groups.entry(target_of(&info.labels)).or_default().entry(name).or_default().push(at);
    }
    groups
}

fn newest_of_each_name<'a>(by_name: &BTreeMap<Arc<str>, Vec<usize>>, infos: &'a [Column], step: usize) -> Vec<&'a Labels> {
    let newest = |same: &Vec<usize>| {
        let present = same.iter().map(|at| &infos[*at]).filter(|info| !is_absent(info.floats[step]));
        present.max_by(|left, right| left.floats[step].total_cmp(&right.floats[step])).map(|info| &info.labels)
    };
    by_name.values().filter_map(newest).collect()
}

fn regex_matcher(name: &str, pattern: &str) -> Result<Matcher, QueryError> {
    Matcher::new(MatchOp::Regex, name, pattern).map_err(|error| QueryError::execution(error.to_string()))
}
