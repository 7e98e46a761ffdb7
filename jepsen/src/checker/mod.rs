//! Checkers for recorded histories. Each file checks one guarantee; [`judge`] runs them all.

pub mod sample_set;
pub mod streams;
pub mod linearizable;
pub mod register;
pub mod sessions;
pub mod prune;
pub mod alerts;
pub mod logs;
pub mod scraping;
pub mod forwarding;

use std::fmt;

use crate::history::Operation;
use sample_set::Verdict;

/// The reports of all checkers.
#[derive(Debug)]
pub struct Judgement {
    pub sample_set: sample_set::Report,
    pub streams: sample_set::Report,
    pub register: register::Report,
    pub sessions: sessions::Report,
    pub prune: prune::Report,
    pub alerts: alerts::Report,
    pub scraping: scraping::Report,
    pub forwarding: forwarding::Report,
}

/// Judges a history that may hold operations of all workloads.
pub fn judge(operations: &[Operation]) -> Judgement {
    Judgement {
        sample_set: sample_set::check(operations),
        streams: streams::check(operations),
        register: register::check(operations),
        sessions: sessions::check(operations),
        prune: prune::check(operations),
        alerts: alerts::check(operations),
        scraping: scraping::check(operations),
        forwarding: forwarding::check(operations),
    }
}

impl Judgement {
    pub fn verdict(&self) -> Verdict {
        let verdicts = [
            self.sample_set.verdict(),
            self.streams.verdict(),
            self.register.verdict(),
            self.sessions.verdict(),
            self.prune.verdict(),
            self.alerts.verdict(),
            self.scraping.verdict(),
            self.forwarding.verdict(),
        ];
        verdicts.into_iter().max().unwrap_or(Verdict::Unknown)
    }

    /// How much each checker covered.
    pub fn checked(&self) -> impl Iterator<Item = (String, u64)> {
        let counts = [
            ("stream reads", self.streams.reads),
            ("expired samples asked for", self.streams.expired),
            ("register operations", self.register.operations),
            ("strong session reads", self.sessions.strong_reads),
            ("eventual session reads", self.sessions.eventual_reads),
            ("deleted samples", self.prune.deleted),
            ("reads after deletions", self.prune.reads),
            ("alert episodes", self.alerts.episodes),
            ("notifications", self.alerts.told),
            ("notifications repeated", self.alerts.repeated),
            ("scrapes that were due", self.scraping.slots),
            ("targets taken over", self.scraping.taken_over),
            ("targets that were down", self.scraping.down),
            ("stale markers", self.scraping.markers),
        ];
        counts.into_iter().filter(|(_, count)| *count > 0).map(|(name, count)| (name.to_owned(), count)).chain(self.forwarding.checked())
    }

    /// Acknowledged samples of all workloads.
    pub fn acknowledged(&self) -> u64 {
        self.sample_set.acknowledged + self.streams.acknowledged + self.prune.acknowledged
    }
}

impl fmt::Display for Judgement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.sample_set.attempted > 0 {
            write!(formatter, "sample set  {}", self.sample_set)?;
        }
        write!(formatter, "streams     {}", self.streams)?;
        write!(formatter, "register    {}", self.register)?;
        write!(formatter, "sessions    {}", self.sessions)?;
        write!(formatter, "prune       {}", self.prune)?;
        write!(formatter, "alerts      {}", self.alerts)?;
        if self.scraping.targets > 0 {
            write!(formatter, "scraping    {}", self.scraping)?;
        }
        if !self.forwarding.stores.is_empty() {
            write!(formatter, "forwarding  {}", self.forwarding)?;
        }
        Ok(())
    }
}
