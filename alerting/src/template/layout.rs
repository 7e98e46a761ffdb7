//! Go's time layouts: a layout shows how the reference time `Mon Jan 2 15:04:05 MST 2006` is written.

/// A piece of a layout.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Piece<'l> {
    /// Stands for itself.
    Literal(&'l str),
    Year {
        digits: usize,
    },
    Month(Form),
    Weekday {
        long: bool,
    },
    Day(Form),
    YearDay(Form),
    /// 0 to 23
    Hour,
    Hour12(Form),
    Minute(Form),
    Second(Form),
    /// A point or comma and digits; `trimmed` leaves out zeros at the end, and the point when nothing is
    /// left.
    Fraction {
        separator: char,
        digits: usize,
        trimmed: bool,
    },
    /// AM or PM
    HalfDay {
        upper: bool,
    },
    ZoneName,
    Offset {
        zulu: bool,
        colon: bool,
        minutes: bool,
        seconds: bool,
    },
}

/// How a number or month is written.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Form {
    /// `1`
    Plain,
    /// `01`
    Zero,
    /// ` 1`
    Space,
    /// `Jan`
    Short,
    /// `January`
    Long,
}

/// Longer strings come before their prefixes.
const PIECES: [(&str, Piece<'static>); 38] = [
    ("January", Piece::Month(Form::Long)),
    ("Jan", Piece::Month(Form::Short)),
    ("Monday", Piece::Weekday { long: true }),
    ("Mon", Piece::Weekday { long: false }),
    ("MST", Piece::ZoneName),
    ("2006", Piece::Year { digits: 4 }),
    // An underscore and a year.
    ("_2006", Piece::Literal("_")),
    ("__2", Piece::YearDay(Form::Space)),
    ("_2", Piece::Day(Form::Space)),
    ("002", Piece::YearDay(Form::Zero)),
    ("01", Piece::Month(Form::Zero)),
    ("02", Piece::Day(Form::Zero)),
    ("03", Piece::Hour12(Form::Zero)),
    ("04", Piece::Minute(Form::Zero)),
    ("05", Piece::Second(Form::Zero)),
    ("06", Piece::Year { digits: 2 }),
    ("15", Piece::Hour),
    ("1", Piece::Month(Form::Plain)),
    ("2", Piece::Day(Form::Plain)),
    ("3", Piece::Hour12(Form::Plain)),
    ("4", Piece::Minute(Form::Plain)),
    ("5", Piece::Second(Form::Plain)),
    ("PM", Piece::HalfDay { upper: true }),
    ("pm", Piece::HalfDay { upper: false }),
    ("-07:00:00", Piece::Offset { zulu: false, colon: true, minutes: true, seconds: true }),
    ("-070000", Piece::Offset { zulu: false, colon: false, minutes: true, seconds: true }),
    ("-07:00", Piece::Offset { zulu: false, colon: true, minutes: true, seconds: false }),
    ("-0700", Piece::Offset { zulu: false, colon: false, minutes: true, seconds: false }),
    ("-07", Piece::Offset { zulu: false, colon: false, minutes: false, seconds: false }),
    ("Z07:00:00", Piece::Offset { zulu: true, colon: true, minutes: true, seconds: true }),
    ("Z070000", Piece::Offset { zulu: true, colon: false, minutes: true, seconds: true }),
    ("Z07:00", Piece::Offset { zulu: true, colon: true, minutes: true, seconds: false }),
    ("Z0700", Piece::Offset { zulu: true, colon: false, minutes: true, seconds: false }),
    ("Z07", Piece::Offset { zulu: true, colon: false, minutes: false, seconds: false }),
    (".0", Piece::Fraction { separator: '.', digits: 0, trimmed: false }),
    (",0", Piece::Fraction { separator: ',', digits: 0, trimmed: false }),
    (".9", Piece::Fraction { separator: '.', digits: 0, trimmed: true }),
    (",9", Piece::Fraction { separator: ',', digits: 0, trimmed: true }),
];

/// Splits a layout into its pieces.
pub fn pieces(layout: &str) -> impl Iterator<Item = Piece<'_>> {
    let mut rest = layout;
    std::iter::from_fn(move || {
        let (length, piece) = piece_at(rest).or_else(|| {
            let length = rest.char_indices().find(|(at, _)| piece_at(&rest[*at..]).is_some()).map_or(rest.len(), |(at, _)| at);
            (length > 0).then(|| (length, Piece::Literal(&rest[..length])))
        })?;
        rest = &rest[length..];
        Some(piece)
    })
}

fn piece_at(rest: &str) -> Option<(usize, Piece<'static>)> {
    let first = *rest.as_bytes().first()?;
    let (text, piece) = PIECES.iter().find(|(text, _)| text.as_bytes()[0] == first && rest.starts_with(text))?;
    let behind = &rest[text.len()..];
    match *piece {
        Piece::Literal(literal) => Some((literal.len(), *piece)),
        // `Mont` and `Janu` are words.
        Piece::Month(Form::Short) | Piece::Weekday { long: false } if behind.starts_with(|next: char| next.is_ascii_lowercase()) => None,
        Piece::Fraction { separator, trimmed, .. } => {
            let digit = if trimmed { '9' } else { '0' };
            let digits = 1 + behind.len() - behind.trim_start_matches(digit).len();
            let ends = !rest[1 + digits..].starts_with(|next: char| next.is_ascii_digit());
            ends.then_some((1 + digits, Piece::Fraction { separator, digits: digits.min(9), trimmed }))
        }
        piece => Some((text.len(), piece)),
    }
}
