//! Inhibition: alerts that mute others while they fire.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included};

use model::labels::LabelSet;

use super::config::route::InhibitRule;
use super::hash::secure_hash;
use super::matcher::{TooMuchWork, Work, all_match_within};

/// The steps of finding a label by its name.
const NAME_STEPS: usize = 16;
/// The most rules that one alert may match. A flush of each of its groups visits all of them.
const ROLES_MAX: usize = 4000;

/// An alert's role in one inhibition rule. It depends only on the labels, so it is computed once.
#[derive(Clone, Copy, Debug)]
pub struct Role {
    /// The number of the rule, and a hash of the values of its `equal` labels.
    scope: (usize, u64),
    is_source: bool,
    is_target: bool,
}

/// The roles of an alert. It is a source of the rules whose source matchers it matches, even if it is silenced or not routed. Adds
/// the cost of matching to `steps`.
pub fn roles(rules: &[InhibitRule], labels: &LabelSet, steps: &mut u64) -> Result<Vec<Role>, TooMuchWork> {
    Work::for_config(steps, |work| {
        let mut roles = Vec::new();
        for (number, rule) in rules.iter().enumerate() {
            work.spend(2)?;
            let is_source = all_match_within(&rule.source_matchers, labels, work)?;
            let is_target = all_match_within(&rule.target_matchers, labels, work)?;
            if is_source || is_target {
                // A label that is missing on both sides is equal.
                let equal = rule.equal.iter().map(|name| labels.get(name).as_bytes());
                equal.clone().try_for_each(|value| work.spend(NAME_STEPS + value.len()))?;
                roles.push(Role { scope: (number, secure_hash(equal)), is_source, is_target });
            }
        }
        if roles.len() > ROLES_MAX { Err(TooMuchWork) } else { Ok(roles) }
    })
}

/// The sources of all rules.
///
/// All sources are kept. Alertmanager since 0.29 keeps only one per combination of values, so that a source which may not mute a target
/// hides another which does (its issue 5162).
#[derive(Clone, Debug, Default)]
pub struct Inhibition {
    /// Scope, whether the source is also a target, its end, its fingerprint. In this order the firing sources form one range.
    sources: BTreeSet<((usize, u64), bool, i64, u64)>,
}

impl Inhibition {
    pub fn insert(&mut self, fingerprint: u64, roles: &[Role], ends_ms: i64) {
        self.sources.extend(roles.iter().filter(|role| role.is_source).map(|role| (role.scope, role.is_target, ends_ms, fingerprint)));
    }

    /// `ends_ms` is the end with which the alert was inserted.
    pub fn remove(&mut self, fingerprint: u64, roles: &[Role], ends_ms: i64) {
        for role in roles.iter().filter(|role| role.is_source) {
            self.sources.remove(&(role.scope, role.is_target, ends_ms, fingerprint));
        }
    }

    /// The alerts that fire at `at_ms` and inhibit an alert with these roles. One that does so by two rules is listed twice.
    ///
    /// An alert that matches both sides of a rule is not muted by another one that does, nor by itself.
    pub fn inhibited_by<'a>(&'a self, roles: &'a [Role], at_ms: i64) -> impl Iterator<Item = u64> + 'a {
        let firing = move |scope, is_target| {
            self.sources.range((Excluded((scope, is_target, at_ms, u64::MAX)), Included((scope, is_target, i64::MAX, u64::MAX))))
        };
        let of_role =
            move |role: &Role| firing(role.scope, false).chain((!role.is_source).then(|| firing(role.scope, true)).into_iter().flatten());
        roles.iter().filter(|role| role.is_target).flat_map(of_role).map(|(_, _, _, fingerprint)| *fingerprint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manager::matcher::parse_matchers;

    #[test]
    fn a_source_that_may_not_mute_hides_no_other() {
        let rules = [InhibitRule {
            source_matchers: parse_matchers("s=1").unwrap(),
            target_matchers: parse_matchers("t=1").unwrap(),
            equal: vec!["zone".to_owned()],
            ..InhibitRule::default()
        }];
        let of = |pairs: &[(&str, &str)]| roles(&rules, &pairs.iter().copied().collect(), &mut 0).unwrap();
        let (both, source, other) = (of(&[("s", "1"), ("t", "1")]), of(&[("s", "1")]), of(&[("s", "1"), ("zone", "b")]));
        let mut inhibition = Inhibition::default();
        [(1, &both), (2, &source), (3, &other)].iter().for_each(|(fingerprint, roles)| inhibition.insert(*fingerprint, roles, 100));
        let sources = |inhibition: &Inhibition, roles: &[Role], at_ms| inhibition.inhibited_by(roles, at_ms).collect::<Vec<_>>();

        assert_eq!(sources(&inhibition, &both, 99), [2], "not by itself, but by the one that is only a source");
        assert_eq!(sources(&inhibition, &of(&[("t", "1")]), 99), [2, 1]);
        assert_eq!(sources(&inhibition, &source, 99), [0; 0]);
        assert_eq!(sources(&inhibition, &of(&[("t", "1")]), 100), [0; 0], "resolved sources mute nobody");
        inhibition.remove(2, &source, 100);
        assert_eq!(sources(&inhibition, &both, 99), [0; 0]);
    }

    #[test]
    fn the_values_that_must_be_equal_count_as_work() {
        let rules = [InhibitRule { equal: vec!["long".to_owned(); 1000], ..InhibitRule::default() }];
        let count = |bytes: usize| roles(&rules, &[("long", "x".repeat(bytes).as_str())].into_iter().collect(), &mut 0).map(|it| it.len());
        assert_eq!((count(100), count(60_000)), (Ok(1), Err(TooMuchWork)));
    }
}
