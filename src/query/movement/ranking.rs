//! Groups the series that moved by metric and direction, and keeps the groups that moved most, in bounded memory.

use std::collections::HashMap;
use std::sync::Arc;

use model::labels::{Label, Labels, METRIC_NAME};

use super::compare::{Direction, Movement};

/// The most groups that an answer has. Twice as many are held before the weaker half is dropped.
pub const GROUPS_MAX: usize = 500;
/// Further and longer labels are left out, so that all groups together hold at most about 16 MiB.
const LABELS_MAX: usize = 32;
const LABEL_BYTES_MAX: usize = 256;

/// The series of one metric that moved in one direction.
#[derive(Debug)]
pub struct Group {
    pub metric: Arc<str>,
    /// A lower bound when more than [`GROUPS_MAX`] groups moved.
    pub series: u64,
    /// Of the series that moved most; its labels lack the metric name.
    pub movement: Movement,
    pub labels: Vec<Label>,
    /// For each label name the value that leads, and its lead over all others (Boyer and Moore's majority vote).
    votes: Vec<(Label, u64)>,
}

impl Group {
    /// The common labels: includes those on at least 80% of the series, and excludes those on fewer than 60%.
    pub fn shared(&self) -> impl Iterator<Item = &Label> {
        self.votes.iter().filter(|(_, lead)| lead * 5 >= self.series * 3).map(|(label, _)| label)
    }

    fn vote(&mut self, label: &Label) {
        let has_room = self.votes.len() < LABELS_MAX;
        match self.votes.iter_mut().find(|(leader, _)| leader.name == label.name) {
            Some((leader, lead)) if leader.value == label.value => *lead += 1,
            Some(vote) if vote.1 == 0 => *vote = (label.clone(), 1),
            Some((_, lead)) => *lead -= 1,
            None if has_room => self.votes.push((label.clone(), 1)),
            None => {}
        }
    }
}

#[derive(Default)]
pub struct Ranking {
    groups: HashMap<(Arc<str>, Direction), Group>,
}

impl Ranking {
    pub fn add(&mut self, labels: &Labels, movement: Movement) {
        let Some(metric) = labels.get_shared(METRIC_NAME).filter(|metric| metric.len() <= LABEL_BYTES_MAX) else { return };
        if self.groups.len() >= 2 * GROUPS_MAX {
            let kept = std::mem::take(self).into_strongest(GROUPS_MAX);
            self.groups = kept.into_iter().map(|group| ((Arc::clone(&group.metric), group.movement.direction), group)).collect();
        }
        let is_kept = |label: &&Label| &*label.name != METRIC_NAME && label.name.len() + label.value.len() <= LABEL_BYTES_MAX;
        let kept = || labels.iter().filter(is_kept).take(LABELS_MAX);
        let new = || Group { metric: Arc::clone(metric), series: 0, movement, labels: Vec::new(), votes: Vec::new() };
        let group = self.groups.entry((Arc::clone(metric), movement.direction)).or_insert_with(new);
        if group.series == 0 || movement.score > group.movement.score {
            (group.movement, group.labels) = (movement, kept().cloned().collect());
        }
        group.series += 1;
        kept().for_each(|label| group.vote(label));
    }

    /// The highest score first.
    pub fn into_strongest(self, limit: usize) -> Vec<Group> {
        let mut groups: Vec<Group> = self.groups.into_values().collect();
        groups.sort_by(|one, other| {
            let by_name = || (&one.metric, one.movement.direction).cmp(&(&other.metric, other.movement.direction));
            other.movement.score.total_cmp(&one.movement.score).then_with(by_name)
        });
        groups.truncate(limit);
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rose(score: f64) -> Movement {
        Movement { direction: Direction::Rose, score, is_rate: false, before: None, after: None }
    }

    #[test]
    fn one_stray_series_does_not_hide_what_the_others_share() {
        let mut ranking = Ranking::default();
        for at in 0..10 {
            let (zone, pod) = (if at == 0 { "a" } else { "b" }, at.to_string());
            ranking.add(&Labels::from_pairs([(METRIC_NAME, "m"), ("zone", zone), ("pod", &pod)]), rose(if at == 4 { 0.9 } else { 0.5 }));
        }
        let groups = ranking.into_strongest(10);
        assert_eq!(groups[0].shared().collect::<Vec<_>>(), [&Label::new("zone", "b")]);
        assert_eq!((groups[0].series, &groups[0].labels[0]), (10, &Label::new("pod", "4")));
    }

    #[test]
    fn the_strongest_of_very_many_metrics_stay() {
        let mut ranking = Ranking::default();
        for at in 0..5000 {
            ranking.add(&Labels::from_pairs([(METRIC_NAME, format!("m{at}"))]), rose(if at == 7 { 0.9 } else { 0.2 }));
            assert!(ranking.groups.len() <= 2 * GROUPS_MAX);
        }
        assert_eq!(&*ranking.into_strongest(1)[0].metric, "m7");
    }
}
