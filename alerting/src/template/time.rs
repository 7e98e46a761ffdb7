//! Times with a zone, written and read by Go's layouts.

use std::fmt;
use std::fmt::Write;

use jiff::civil::{Date, DateTime, Weekday};
use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};

use super::layout::{Form, Piece, pieces};
use crate::zone::Zone;

const WEEKDAYS: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
const MONTHS: [&str; 12] =
    ["January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November", "December"];

/// A moment and the zone in which it is shown.
#[derive(Clone, Debug, PartialEq)]
pub struct Time {
    moment: Timestamp,
    zone: Zone,
}

/// A month or a day of the week: a number that is printed as its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Named {
    pub number: i8,
    pub name: &'static str,
    pub is_month: bool,
}

impl Time {
    /// Go's zero time, 0001-01-01T00:00:00Z: "not yet".
    pub const ZERO: Time = Time { moment: Timestamp::constant(-62_135_596_800, 0), zone: Zone::UTC };

    /// A Unix time in milliseconds, in UTC. Clamped to the years -9999 to 9999.
    pub fn from_millis(unix_ms: i64) -> Time {
        let nearest = if unix_ms < 0 { Timestamp::MIN } else { Timestamp::MAX };
        Time { moment: Timestamp::from_millisecond(unix_ms).unwrap_or(nearest), zone: Zone::UTC }
    }

    pub fn moment(&self) -> Timestamp {
        self.moment
    }

    pub fn zone(&self) -> &Zone {
        &self.zone
    }

    /// The same moment in another zone.
    pub fn shown_in(&self, zone: Zone) -> Time {
        Time { moment: self.moment, zone }
    }

    /// The same moment in the zone of this name, see [`Zone::named`].
    pub fn in_zone(&self, name: &str) -> Result<Time, String> {
        Zone::named(name).map(|zone| self.shown_in(zone))
    }

    /// Go's `AddDate`: the same time of day at another date. A day that the month lacks runs over into the next month. `None` beyond the
    /// years -9999 to 9999.
    pub fn plus_date(&self, years: i64, months: i64, days: i64) -> Option<Time> {
        let civil = self.civil().datetime();
        let months = jiff::Span::new().try_months(years.checked_mul(12)?.checked_add(months)?).ok()?;
        let days = jiff::Span::new().try_days(days.checked_add(i64::from(civil.day()) - 1)?).ok()?;
        let wall = civil.first_of_month().checked_add(months).ok()?.checked_add(days).ok()?;
        // Around a DST change, Go looks up the offset at the same wall time in UTC, applies it, and uses the offset of the resulting
        // moment.
        let near = self.zone.rules.to_offset(Offset::UTC.to_timestamp(wall).ok()?);
        let offset = self.zone.rules.to_offset(near.to_timestamp(wall).ok()?);
        Some(Time { moment: offset.to_timestamp(wall).ok()?, zone: self.zone.clone() })
    }

    /// Nanoseconds since the last multiple of `unit` nanoseconds, counted from [`Time::ZERO`]; 0 unless the unit is positive.
    pub fn remainder(&self, unit: i64) -> i64 {
        let nanos = self.moment.as_nanosecond() - Time::ZERO.moment.as_nanosecond();
        if unit <= 0 { 0 } else { i64::try_from(nanos.rem_euclid(unit.into())).unwrap_or(0) }
    }

    /// Whether its zone has daylight saving time at this moment.
    pub fn is_summer_time(&self) -> bool {
        self.zone.rules.to_offset_info(self.moment).dst().is_dst()
    }

    /// Adds nanoseconds, saturating.
    pub fn plus(&self, nanos: i64) -> Time {
        let moment = self.moment.saturating_add(jiff::SignedDuration::from_nanos(nanos)).unwrap_or(Timestamp::MAX);
        Time { moment, zone: self.zone.clone() }
    }

    /// Nanoseconds from `earlier` to this time, saturating.
    pub fn since(&self, earlier: &Time) -> i64 {
        let nanos = self.moment.as_nanosecond() - earlier.moment.as_nanosecond();
        i64::try_from(nanos).unwrap_or(if nanos < 0 { i64::MIN } else { i64::MAX })
    }

    /// The time as its zone's clocks and calendars show it.
    pub fn civil(&self) -> ZonedDateTime {
        self.moment.to_zoned_datetime(self.zone.rules.clone())
    }

    /// From 1, January.
    pub fn month(&self) -> Named {
        let month = self.civil().month();
        Named { number: month, name: month_name(month), is_month: true }
    }

    /// From 0, Sunday.
    pub fn weekday(&self) -> Named {
        let day = self.civil().weekday();
        Named { number: day.to_sunday_zero_offset(), name: weekday_name(day), is_month: false }
    }

    /// Go's `GoString`: the call of `time.Date` that makes this time.
    pub fn as_go_source(&self) -> String {
        let zone = match self.zone.name() {
            name @ ("UTC" | "Local") => format!("time.{name}"),
            name => format!("time.Location({name:?})"),
        };
        let civil = self.civil();
        let clock = format!("{}, {}, {}, {}", civil.hour(), civil.minute(), civil.second(), civil.subsec_nanosecond());
        format!("time.Date({}, time.{}, {}, {clock}, {zone})", civil.year(), self.month().name, civil.day())
    }

    /// The zone's abbreviation at this moment, such as `CET`.
    fn zone_name(&self) -> String {
        self.zone.rules.to_offset_info(self.moment).abbreviation().to_owned()
    }

    /// Formats the time with a Go layout.
    pub fn format(&self, layout: &str) -> String {
        let civil = self.civil();
        let mut out = String::new();
        for piece in pieces(layout) {
            // Writing to a String cannot fail.
            let _ = self.write_piece(&mut out, piece, &civil);
        }
        out
    }

    fn write_piece(&self, out: &mut String, piece: Piece<'_>, civil: &ZonedDateTime) -> fmt::Result {
        match piece {
            Piece::Literal(text) => out.write_str(text),
            Piece::Year { digits: 2 } => write!(out, "{:02}", civil.year().rem_euclid(100)),
            Piece::Year { .. } => write!(out, "{:04}", civil.year()),
            Piece::Month(Form::Long) => out.write_str(month_name(civil.month())),
            Piece::Month(Form::Short) => out.write_str(&month_name(civil.month())[..3]),
            Piece::Month(form) => write_number(out, i64::from(civil.month()), form, 2),
            Piece::Weekday { long: true } => out.write_str(weekday_name(civil.weekday())),
            Piece::Weekday { long: false } => out.write_str(&weekday_name(civil.weekday())[..3]),
            Piece::Day(form) => write_number(out, i64::from(civil.day()), form, 2),
            Piece::YearDay(form) => write_number(out, i64::from(civil.day_of_year()), form, 3),
            Piece::Hour => write!(out, "{:02}", civil.hour()),
            Piece::Hour12(form) => write_number(out, i64::from((civil.hour() + 11) % 12 + 1), form, 2),
            Piece::Minute(form) => write_number(out, i64::from(civil.minute()), form, 2),
            Piece::Second(form) => write_number(out, i64::from(civil.second()), form, 2),
            Piece::Fraction { separator, digits, trimmed } => {
                let nanos = format!("{:09}", civil.subsec_nanosecond());
                let shown = if trimmed { nanos[..digits].trim_end_matches('0') } else { &nanos[..digits] };
                if shown.is_empty() { Ok(()) } else { write!(out, "{separator}{shown}") }
            }
            Piece::HalfDay { upper } => out.write_str(match (civil.hour() < 12, upper) {
                (true, true) => "AM",
                (true, false) => "am",
                (false, true) => "PM",
                (false, false) => "pm",
            }),
            Piece::ZoneName => out.write_str(&self.zone_name()),
            Piece::Offset { zulu: true, .. } if civil.offset().is_zero() => out.write_str("Z"),
            Piece::Offset { colon, minutes, seconds, .. } => write_offset(out, civil.offset(), colon, minutes, seconds),
        }
    }

    /// Reads a time. Without a zone in the text it is UTC.
    pub fn parse(layout: &str, text: &str) -> Result<Time, String> {
        let refusal = |why: &str| format!("parsing time {text:?} as {layout:?}: {why}");
        let mut parts = Parts::default();
        let mut rest = text;
        for piece in pieces(layout) {
            rest = parts.read(piece, rest).ok_or_else(|| refusal(&format!("cannot parse {rest:?}")))?;
        }
        if !rest.is_empty() {
            return Err(refusal(&format!("extra text: {rest:?}")));
        }
        parts.time().ok_or_else(|| refusal("a part is out of range"))
    }
}

/// Go's default format: `2022-01-25 12:36:43.5 +0000 UTC`.
impl fmt::Display for Time {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.format("2006-01-02 15:04:05.999999999 -0700 MST"))
    }
}

fn month_name(month: i8) -> &'static str {
    usize::try_from(month - 1).ok().and_then(|index| MONTHS.get(index)).copied().unwrap_or("January")
}

fn weekday_name(day: Weekday) -> &'static str {
    WEEKDAYS[usize::from(day.to_sunday_zero_offset().unsigned_abs())]
}

fn write_number(out: &mut String, number: i64, form: Form, width: usize) -> fmt::Result {
    match form {
        Form::Zero => write!(out, "{number:0width$}"),
        Form::Space => write!(out, "{number:width$}"),
        _ => write!(out, "{number}"),
    }
}

fn write_offset(out: &mut String, offset: Offset, colon: bool, minutes: bool, seconds: bool) -> fmt::Result {
    let total = offset.seconds();
    let separator = if colon { ":" } else { "" };
    let size = total.unsigned_abs();
    write!(out, "{}{:02}", if total < 0 { '-' } else { '+' }, size / 3600)?;
    if minutes {
        write!(out, "{separator}{:02}", size / 60 % 60)?;
    }
    if seconds {
        write!(out, "{separator}{:02}", size % 60)?;
    }
    Ok(())
}

/// What was read of a time.
#[derive(Default)]
struct Parts {
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    year_day: Option<i16>,
    hour: i8,
    afternoon: Option<bool>,
    minute: i8,
    second: i8,
    nanos: i32,
    offset: Option<Offset>,
}

impl Parts {
    /// Reads one piece at the start of `text` and returns what follows it.
    fn read<'t>(&mut self, piece: Piece<'_>, text: &'t str) -> Option<&'t str> {
        match piece {
            Piece::Literal(literal) => text.strip_prefix(literal),
            Piece::Year { digits: 2 } => {
                let (number, rest) = number(text, 2, 2)?;
                self.year = Some(i16::try_from(number).ok()? + if number >= 69 { 1900 } else { 2000 });
                Some(rest)
            }
            Piece::Year { .. } => store(&mut self.year, number(text, 4, 4)?),
            Piece::Month(Form::Long) => self.read_month(text, usize::MAX),
            Piece::Month(Form::Short) => self.read_month(text, 3),
            Piece::Month(form) => store(&mut self.month, formed(text, form, 2)?),
            Piece::Weekday { long } => {
                WEEKDAYS.into_iter().map(|name| if long { name } else { &name[..3] }).find_map(|name| strip_ignoring_case(text, name))
            }
            Piece::Day(form) => store(&mut self.day, formed(text, form, 2)?),
            Piece::YearDay(form) => store(&mut self.year_day, formed(text, form, 3)?),
            Piece::Hour => set(&mut self.hour, number(text, 1, 2)?),
            Piece::Hour12(form) => set(&mut self.hour, formed(text, form, 2)?),
            Piece::Minute(form) => set(&mut self.minute, formed(text, form, 2)?),
            Piece::Second(form) => {
                let rest = set(&mut self.second, formed(text, form, 2)?)?;
                // A fraction is accepted even if the layout has none.
                Some(self.read_fraction(rest).unwrap_or(rest))
            }
            // It was already consumed with the seconds.
            Piece::Fraction { .. } => Some(self.read_fraction(text).unwrap_or(text)),
            Piece::HalfDay { .. } => {
                let (half, rest) = text.split_at_checked(2)?;
                self.afternoon = Some(half.eq_ignore_ascii_case("pm"));
                matches!(&*half.to_ascii_lowercase(), "am" | "pm").then_some(rest)
            }
            Piece::ZoneName => {
                let letters = text.len() - text.trim_start_matches(|letter: char| letter.is_ascii_uppercase()).len();
                (3..=5).contains(&letters).then_some(&text[letters..])
            }
            Piece::Offset { zulu, colon, minutes, seconds } => match text.strip_prefix('Z') {
                Some(rest) if zulu => {
                    self.offset = Some(Offset::UTC);
                    Some(rest)
                }
                _ => self.read_offset(text, colon, minutes, seconds),
            },
        }
    }

    fn read_month<'t>(&mut self, text: &'t str, length: usize) -> Option<&'t str> {
        let mut names = (1..).zip(MONTHS).map(|(month, name)| (month, &name[..name.len().min(length)]));
        let (month, rest) = names.find_map(|(month, name)| Some((month, strip_ignoring_case(text, name)?)))?;
        self.month = Some(month);
        Some(rest)
    }

    fn read_fraction<'t>(&mut self, text: &'t str) -> Option<&'t str> {
        let digits = text.strip_prefix(['.', ','])?;
        let length = digits.len() - digits.trim_start_matches(|digit: char| digit.is_ascii_digit()).len();
        let shown = &digits[..length.min(9)];
        self.nanos = format!("{shown:0<9}").parse().ok().filter(|_| length > 0)?;
        Some(&digits[length..])
    }

    fn read_offset<'t>(&mut self, text: &'t str, colon: bool, minutes: bool, seconds: bool) -> Option<&'t str> {
        let negative = text.starts_with('-');
        let mut rest = text.strip_prefix(['-', '+'])?;
        let mut total = 0;
        for (unit, wanted) in [(3600, true), (60, minutes), (1, seconds)] {
            if wanted {
                let from = if colon && unit != 3600 { rest.strip_prefix(':')? } else { rest };
                let (count, behind) = number(from, 2, 2)?;
                total += i32::try_from(count).ok()? * unit;
                rest = behind;
            }
        }
        self.offset = Some(Offset::from_seconds(if negative { -total } else { total }).ok()?);
        Some(rest)
    }

    fn time(&self) -> Option<Time> {
        let hour = match self.afternoon {
            Some(true) if self.hour < 12 => self.hour + 12,
            Some(false) if self.hour == 12 => 0,
            _ => self.hour,
        };
        let year = self.year.unwrap_or(0);
        let date = match self.year_day {
            Some(day) if self.month.is_none() => Date::new(year, 1, 1).ok()?.with().day_of_year(day).build().ok()?,
            _ => Date::new(year, self.month.unwrap_or(1), self.day.unwrap_or(1)).ok()?,
        };
        let civil = DateTime::new(date.year(), date.month(), date.day(), hour, self.minute, self.second, self.nanos).ok()?;
        let offset = self.offset.unwrap_or(Offset::UTC);
        let zone = if offset.is_zero() { Zone::UTC } else { Zone::of(TimeZone::fixed(offset)) };
        Some(Time { moment: offset.to_timestamp(civil).ok()?, zone })
    }
}

/// A number of `least` to `most` digits, and what follows it.
fn number(text: &str, least: usize, most: usize) -> Option<(u32, &str)> {
    let digits = text.bytes().take(most).take_while(u8::is_ascii_digit).count();
    let (digits, rest) = text.split_at((digits >= least).then_some(digits)?);
    Some((digits.parse().ok()?, rest))
}

fn formed(text: &str, form: Form, width: usize) -> Option<(u32, &str)> {
    match form {
        Form::Zero => number(text, width, width),
        Form::Space => number(text.trim_start_matches(' '), 1, width),
        _ => number(text, 1, width),
    }
}

fn store<'t, T: TryFrom<u32>>(place: &mut Option<T>, (number, rest): (u32, &'t str)) -> Option<&'t str> {
    *place = Some(T::try_from(number).ok()?);
    Some(rest)
}

fn set<'t>(place: &mut i8, (number, rest): (u32, &'t str)) -> Option<&'t str> {
    *place = i8::try_from(number).ok()?;
    Some(rest)
}

fn strip_ignoring_case<'t>(text: &'t str, prefix: &str) -> Option<&'t str> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layouts_write_what_go_writes() {
        let time = Time::from_millis(1_643_114_203_050);
        let paris = time.in_zone("Europe/Paris").unwrap();
        let cases = [
            (&time, "2006-01-02 15:04:05", "2022-01-25 12:36:43"),
            (&time, "Mon, 02 Jan 2006 15:04:05 MST", "Tue, 25 Jan 2022 12:36:43 UTC"),
            (&time, "2006-01-02T15:04:05.999Z07:00", "2022-01-25T12:36:43.05Z"),
            (&time, "Monday January _2 3:04PM .000 002 06", "Tuesday January 25 12:36PM .050 025 22"),
            (&paris, "2006-01-02T15:04:05Z07:00", "2022-01-25T13:36:43+01:00"),
            (&paris, "1/2/06 03:04 pm MST -0700 _2006", "1/25/22 01:36 pm CET +0100 _2022"),
            (&time, "Month Janus at 5.5", "Month Janus at 43.43"),
        ];
        for (time, layout, text) in cases {
            assert_eq!(time.format(layout), text, "{layout}");
        }
        assert_eq!(time.to_string(), "2022-01-25 12:36:43.05 +0000 UTC");
        assert_eq!(Time::ZERO.format("2006-01-02T15:04:05Z07:00"), "0001-01-01T00:00:00Z");
    }

    #[test]
    fn layouts_read_what_they_write() {
        let cases = [
            ("2006-01-02T15:04:05Z07:00", "2022-01-25T13:36:43+01:00", 1_643_114_203_000),
            ("2006-01-02 15:04:05", "2022-01-25 12:36:43.05", 1_643_114_203_050),
            ("Jan _2, 2006 3:04 PM", "Jan  5, 2022 1:30 PM", 1_641_389_400_000),
            ("Monday, 02-Jan-06 15:04:05 MST", "Tuesday, 25-Jan-22 12:36:43 UTC", 1_643_114_203_000),
            ("2006 002", "2022 025", 1_643_068_800_000),
        ];
        for (layout, text, unix_ms) in cases {
            assert_eq!(Time::parse(layout, text).unwrap().moment().as_millisecond(), unix_ms, "{text}");
        }
        for (layout, text) in [("2006-01-02", "2022-02-30"), ("2006", "22"), ("2006", "2022x"), ("15:04", "25:00")] {
            assert!(Time::parse(layout, text).is_err(), "{text}");
        }
    }
}
