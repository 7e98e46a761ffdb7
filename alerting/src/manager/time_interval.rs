//! Time intervals: when a route is muted or active.

use std::fmt;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use crate::zone::Zone;

const WEEKDAYS: [&str; 7] = ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];
const MONTHS: [&str; 12] =
    ["january", "february", "march", "april", "may", "june", "july", "august", "september", "october", "november", "december"];

/// One element of a time interval. All fields that are given must match; each is a list in which any one element may match.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TimeInterval {
    pub times: Vec<MinuteRange>,
    /// From 0, Sunday.
    pub weekdays: Vec<InclusiveRange>,
    /// From 1, or from the month's end: -1 is its last day.
    pub days_of_month: Vec<InclusiveRange>,
    /// From 1. Numbers above 12 are accepted and never match.
    pub months: Vec<InclusiveRange>,
    pub years: Vec<InclusiveRange>,
    pub location: Option<Location>,
}

/// Minutes of a day; the end is exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MinuteRange {
    pub start: i32,
    pub end: i32,
}

/// A range; both ends are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InclusiveRange {
    pub begin: i32,
    pub end: i32,
}

/// A time zone with the name it was given by.
#[derive(Clone, Debug, PartialEq)]
pub struct Location {
    pub name: String,
    zone: TimeZone,
}

impl Location {
    /// An IANA name such as `Europe/Berlin`, or `Local` for the zone of this process; "" is UTC.
    pub fn new(name: &str) -> Result<Self, String> {
        Zone::named(name).map(|zone| Location { name: name.to_owned(), zone: zone.rules })
    }
}

impl TimeInterval {
    /// How many ranges [`Self::holds`] may check. One without any counts as one.
    pub(super) fn ranges(&self) -> usize {
        (self.times.len() + self.weekdays.len() + self.days_of_month.len() + self.months.len() + self.years.len()).max(1)
    }

    /// Whether the interval contains a Unix time in milliseconds.
    pub fn holds(&self, now_ms: i64) -> bool {
        let zone = self.location.as_ref().map_or(TimeZone::UTC, |location| location.zone.clone());
        let Ok(timestamp) = Timestamp::from_millisecond(now_ms) else { return false };
        let time = zone.to_datetime(timestamp);
        let minute = i32::from(time.hour()) * 60 + i32::from(time.minute());
        let holds =
            |spans: &[InclusiveRange], value: i32| spans.is_empty() || spans.iter().any(|span| span.begin <= value && value <= span.end);
        (self.times.is_empty() || self.times.iter().any(|range| range.start <= minute && minute < range.end))
            && holds(&self.weekdays, i32::from(time.weekday().to_sunday_zero_offset()))
            && (self.days_of_month.is_empty() || self.days_of_month.iter().any(|span| holds_day(*span, time)))
            && holds(&self.months, i32::from(time.month()))
            && holds(&self.years, i32::from(time.year()))
    }
}

/// The range is clamped to the days of the month; a range that starts after its end never matches.
fn holds_day(span: InclusiveRange, time: DateTime) -> bool {
    let last = i32::from(time.days_in_month());
    let from_start = |day: i32| if day < 0 { last + day + 1 } else { day };
    let day = i32::from(time.day());
    from_start(span.begin) <= day && day <= from_start(span.end)
}

impl MinuteRange {
    /// Both as `HH:MM`; `24:00` ends a day.
    pub fn new(start: &str, end: &str) -> Result<Self, String> {
        if start.is_empty() || end.is_empty() {
            return Err("both start and end times must be provided".to_owned());
        }
        let range = MinuteRange { start: minute_of_day(start)?, end: minute_of_day(end)? };
        if range.start < range.end { Ok(range) } else { Err("start time cannot be equal or greater than end time".to_owned()) }
    }
}

fn minute_of_day(text: &str) -> Result<i32, String> {
    let parse = || {
        let (hour, minute) = text.split_once(':')?;
        let number = |part: &str| (part.len() == 2 && part.bytes().all(|byte| byte.is_ascii_digit())).then(|| part.parse::<i32>().ok())?;
        let (hour, minute) = (number(hour)?, number(minute)?);
        ((hour < 24 && minute < 60) || (hour, minute) == (24, 0)).then_some(hour * 60 + minute)
    };
    parse().ok_or_else(|| format!("couldn't parse timestamp {text}, invalid format"))
}

/// Text for the start and end of a [`MinuteRange`].
pub fn minute_text(minute: i32) -> String {
    format!("{:02}:{:02}", minute / 60, minute % 60)
}

impl InclusiveRange {
    /// `monday:friday` or `sunday`. The week begins on Sunday and does not wrap.
    pub fn weekdays(text: &str) -> Result<Self, String> {
        let position = |name: &str| WEEKDAYS.iter().position(|day| *day == name);
        let span =
            InclusiveRange::parse(text, |name| position(name).and_then(number).ok_or_else(|| format!("{name} is not a valid weekday")))?;
        if span.begin <= span.end { Ok(span) } else { Err("start day cannot be before end day".to_owned()) }
    }

    /// `1:5`, `-3:-1` or `15`.
    pub fn days_of_month(text: &str) -> Result<Self, String> {
        let span = InclusiveRange::parse(text, plain_number)?;
        for day in [span.begin, span.end] {
            if day == 0 || !(-31..=31).contains(&day) {
                return Err(format!("{day} is not a valid day of the month: out of range"));
            }
        }
        if span.begin < 0 && span.end > 0 {
            return Err("end day must be negative if start day is negative".to_owned());
        }
        let in_shortest = |day: i32| if day < 0 { 28 + day } else { day };
        if in_shortest(span.begin) > in_shortest(span.end) {
            return Err(format!("end day {} is always before start day {}", span.end, span.begin));
        }
        Ok(span)
    }

    /// `january:march` or `12`.
    pub fn months(text: &str) -> Result<Self, String> {
        let position = |name: &str| MONTHS.iter().position(|month| *month == name).and_then(|index| number(index + 1));
        let member = |name: &str| position(name).or_else(|| name.parse().ok()).ok_or_else(|| format!("{name} is not a valid month"));
        let span = InclusiveRange::parse(text, member)?;
        if span.begin <= span.end {
            return Ok(span);
        }
        Err(format!("end month {} is before start month {}", month_name(span.end), month_name(span.begin)))
    }

    /// `2026:2030` or `2026`.
    pub fn years(text: &str) -> Result<Self, String> {
        let span = InclusiveRange::parse(text, plain_number)?;
        if span.begin <= span.end {
            return Ok(span);
        }
        Err(format!("end year {} is before start year {}", span.end, span.begin))
    }

    fn parse(text: &str, member: impl Fn(&str) -> Result<i32, String>) -> Result<Self, String> {
        let text = text.to_lowercase();
        let (begin, end) = text.split_once(':').unwrap_or((&text, &text));
        if end.contains(':') && begin != end {
            return Err(format!("couldn't parse range {text}, invalid format"));
        }
        Ok(InclusiveRange { begin: member(begin)?, end: member(end)? })
    }

    /// The span as a configuration writes it, its members named by `name`.
    pub fn text(self, name: impl Fn(i32) -> String) -> String {
        if self.begin == self.end { name(self.begin) } else { format!("{}:{}", name(self.begin), name(self.end)) }
    }
}

impl fmt::Display for InclusiveRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text(|value| value.to_string()))
    }
}

fn number(index: usize) -> Option<i32> {
    i32::try_from(index).ok()
}

fn plain_number(text: &str) -> Result<i32, String> {
    text.parse().map_err(|_| format!("{text} is not a number"))
}

/// The name of a weekday from 0, Sunday.
pub fn weekday_name(day: i32) -> String {
    usize::try_from(day).ok().and_then(|day| WEEKDAYS.get(day)).map_or_else(|| day.to_string(), |name| (*name).to_owned())
}

fn month_name(month: i32) -> String {
    let name = usize::try_from(month).ok().and_then(|month| MONTHS.get(month.checked_sub(1)?));
    name.map_or_else(|| month.to_string(), |name| (*name).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> i64 {
        text.parse::<Timestamp>().unwrap().as_millisecond()
    }

    #[test]
    fn all_given_fields_must_hold() {
        let working_hours = TimeInterval {
            times: vec![MinuteRange::new("09:00", "17:00").unwrap()],
            weekdays: vec![InclusiveRange::weekdays("monday:friday").unwrap()],
            ..TimeInterval::default()
        };
        assert!(working_hours.holds(at("2026-12-17T09:00:00Z")), "a Thursday");
        assert!(!working_hours.holds(at("2026-12-17T17:00:00Z")), "the end is outside");
        assert!(!working_hours.holds(at("2026-12-20T12:00:00Z")), "a Sunday");
        assert!(TimeInterval::default().holds(0));
    }

    #[test]
    fn days_count_from_both_ends_of_the_month() {
        let on = |days: &str, time: &str| {
            let interval = TimeInterval { days_of_month: vec![InclusiveRange::days_of_month(days).unwrap()], ..TimeInterval::default() };
            interval.holds(at(time))
        };
        assert!(on("-3:-1", "2026-02-26T00:00:00Z") && !on("-3:-1", "2026-02-25T23:59:59Z"));
        assert!(on("25:31", "2026-02-28T12:00:00Z"), "days that the month lacks are cut off");
        assert!(!on("31", "2026-04-30T12:00:00Z"));
        assert!(on("1:-1", "2026-04-30T12:00:00Z"));
    }

    #[test]
    fn a_location_moves_the_clock() {
        let interval = TimeInterval {
            times: vec![MinuteRange::new("08:00", "24:00").unwrap()],
            location: Some(Location::new("Europe/Berlin").unwrap()),
            ..TimeInterval::default()
        };
        assert!(interval.holds(at("2026-07-01T06:00:00Z")) && !interval.holds(at("2026-01-01T06:00:00Z")));
        assert_eq!(Location::new("Nowhere/Land").unwrap_err(), "unknown time zone Nowhere/Land");
    }

    #[test]
    fn refusals_are_those_of_alertmanager() {
        let refused = [
            (InclusiveRange::weekdays("friday:monday"), "start day cannot be before end day"),
            (InclusiveRange::weekdays("caturday"), "caturday is not a valid weekday"),
            (InclusiveRange::days_of_month("0"), "0 is not a valid day of the month: out of range"),
            (InclusiveRange::days_of_month("-1:5"), "end day must be negative if start day is negative"),
            (InclusiveRange::days_of_month("7:-25"), "end day -25 is always before start day 7"),
            (InclusiveRange::months("march:february"), "end month february is before start month march"),
            (InclusiveRange::years("2030:2026"), "end year 2026 is before start year 2030"),
        ];
        for (result, message) in refused {
            assert_eq!(result.unwrap_err(), message);
        }
        assert_eq!(InclusiveRange::months("13").unwrap(), InclusiveRange { begin: 13, end: 13 });
        assert!(MinuteRange::new("9:00", "10:00").is_err_and(|error| error.contains("invalid format")));
        assert!(MinuteRange::new("24:00", "24:00").is_err());
    }
}
