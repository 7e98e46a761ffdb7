//! RE2's syntax, as Go's `regexp/syntax` reads it with the flags that `regexp.Compile` uses.

mod bracket_class;
mod merging;

use std::cell::Cell;

use regex_syntax::hir::{Capture, ClassUnicode, Hir, Look, Repetition};

use super::{PATTERN_BYTES_MAX, RegexError, class};

/// The greatest count in `{n,m}`, and the greatest product of nested ones.
const REPEAT_MAX: u32 = 1000;
/// Limit on nested groups: the compiler recurses over them.
const NESTING_MAX: usize = 250;
/// Limit on the height of what is repeated, in repetitions and groups. Repetitions can nest without parentheses, as in `a*(?i)*`.
const HEIGHT_MAX: usize = 2 * NESTING_MAX + 1;
/// Limit on the character ranges in all named classes of a pattern. The three bytes of `\pL` expand to about 700 ranges.
const CLASS_RANGES_MAX: usize = 1 << 20;

/// Limit on the work that the length of a pattern does not bound, in steps of about ten nanoseconds. Case folding visits each character of
/// a class, and a range can have a million.
const STEPS_MAX: usize = 16 << 20;

/// A pattern that was read.
pub(super) struct Parsed {
    pub(super) hir: Hir,
    /// The names of groups with their numbers, from the left.
    pub(super) names: Vec<(String, usize)>,
    /// See [`STEPS_MAX`].
    pub(super) steps: usize,
}

/// Reads `pattern`; the dot matches newlines unless the pattern switches that off.
pub(super) fn parse(pattern: &str) -> Result<Parsed, RegexError> {
    parse_with(pattern, Flags { fold_case: false, multi_line: false, dot_newline: true, ungreedy: false }, STEPS_MAX)
}

/// Reads `pattern` as `regexp.Compile` does: the dot matches no newline unless the pattern switches that on. It fails before it takes
/// more than `steps_max`, or [`STEPS_MAX`].
pub(super) fn parse_plain(pattern: &str, steps_max: usize) -> Result<Parsed, RegexError> {
    parse_with(pattern, Flags { fold_case: false, multi_line: false, dot_newline: false, ungreedy: false }, steps_max.min(STEPS_MAX))
}

fn parse_with(pattern: &str, flags: Flags, steps_max: usize) -> Result<Parsed, RegexError> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(RegexError::too_large());
    }
    let (names, steps) = Default::default();
    let mut parser = Parser { pattern, position: 0, flags, groups: 0, names, nesting: 0, class_ranges: 0, steps, steps_max };
    let piece = parser.alternation()?;
    parser.spend(0)?;
    if !parser.rest().is_empty() {
        return Err(refused("unexpected )", pattern));
    }
    Ok(Parsed { hir: piece.hir, names: parser.names, steps: parser.steps.get() })
}

#[derive(Clone, Copy)]
struct Flags {
    /// `i`
    fold_case: bool,
    /// `m`: `^` and `$` match at lines
    multi_line: bool,
    /// `s`
    dot_newline: bool,
    /// `U`: swaps lazy and greedy
    ungreedy: bool,
}

/// A part of the pattern.
struct Piece {
    hir: Hir,
    /// The greatest product of nested counts in it.
    repeats: u32,
    /// The most repetitions and groups that it has inside one another.
    height: usize,
}

impl Piece {
    fn plain(hir: Hir) -> Self {
        Self { hir, repeats: 1, height: 0 }
    }
}

/// What an opening parenthesis is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Grouping {
    /// `(…)` or `(?P<name>…)`
    Capture,
    /// `(?i:…)`
    Plain,
    /// `(?i)`
    FlagsOnly,
}

/// A repetition operator.
struct Repeat {
    min: u32,
    max: Option<u32>,
    /// Whether it was written with braces, which bounds nested counts.
    counted: bool,
}

struct Parser<'a> {
    pattern: &'a str,
    position: usize,
    flags: Flags,
    /// How many capture groups were opened.
    groups: u32,
    names: Vec<(String, usize)>,
    nesting: usize,
    class_ranges: usize,
    steps: Cell<usize>,
    steps_max: usize,
}

impl<'a> Parser<'a> {
    /// Alternatives up to a closing parenthesis or the end.
    fn alternation(&mut self) -> Result<Piece, RegexError> {
        let mut alternatives = Vec::new();
        let (mut repeats, mut height) = (1, 0);
        loop {
            let piece = self.concatenation()?;
            (repeats, height) = (repeats.max(piece.repeats), height.max(piece.height));
            alternatives.push(piece.hir);
            if !self.accept('|') {
                self.spend(merging::steps(&alternatives))?;
                return Ok(Piece { hir: Hir::alternation(alternatives), repeats, height });
            }
        }
    }

    fn concatenation(&mut self) -> Result<Piece, RegexError> {
        let mut pieces: Vec<Piece> = Vec::new();
        // The start of the repetition operator that was applied to the last piece.
        let mut last_repeat: Option<usize> = None;
        while let Some(character) = self.peek().filter(|character| !matches!(character, '|' | ')')) {
            let start = self.position;
            if let Some(repeat) = self.repeat_operator(character)? {
                let lazy = self.accept('?') != self.flags.ungreedy;
                let written = &self.pattern[start..self.position];
                if let Some(from) = last_repeat {
                    let stacked = &self.pattern[from..self.position];
                    return Err(refused("invalid nested repetition operator", stacked));
                }
                let piece = pieces.pop().ok_or_else(|| refused("missing argument to repetition operator", written))?;
                if piece.height >= HEIGHT_MAX {
                    return Err(refused("expression nests too deeply", self.pattern));
                }
                pieces.push(repeated(piece, &repeat, !lazy, written)?);
                last_repeat = Some(start);
                continue;
            }
            last_repeat = None;
            self.next();
            self.atom(character, start, &mut pieces)?;
        }
        let repeats = pieces.iter().map(|piece| piece.repeats).max().unwrap_or(1);
        let height = pieces.iter().map(|piece| piece.height).max().unwrap_or(0);
        Ok(Piece { hir: Hir::concat(pieces.into_iter().map(|piece| piece.hir).collect()), repeats, height })
    }

    /// `*`, `+`, `?`, `{n}`, `{n,}`, `{n,m}`. A brace that is none of these is a literal.
    fn repeat_operator(&mut self, character: char) -> Result<Option<Repeat>, RegexError> {
        let (min, max) = match character {
            '*' => (0, None),
            '+' => (1, None),
            '?' => (0, Some(1)),
            '{' => return self.counted_repeat(),
            _ => return Ok(None),
        };
        self.next();
        Ok(Some(Repeat { min, max, counted: false }))
    }

    fn counted_repeat(&mut self) -> Result<Option<Repeat>, RegexError> {
        let rest = &self.rest()[1..];
        let (inside, behind) = rest.split_at(rest.bytes().take_while(|byte| matches!(byte, b'0'..=b'9' | b',')).count());
        if !behind.starts_with('}') {
            return Ok(None);
        }
        let (first, second) = inside.split_once(',').map_or((inside, None), |(first, second)| (first, Some(second)));
        let Some(min) = repeat_count(first) else {
            return Ok(None);
        };
        let max = match second {
            None => Some(min),
            Some("") => None,
            Some(digits) => match repeat_count(digits) {
                Some(max) => Some(max),
                None => return Ok(None),
            },
        };
        let written = &self.rest()[..inside.len() + 2];
        if min > REPEAT_MAX || max.is_some_and(|max| max > REPEAT_MAX || max < min) {
            return Err(refused("invalid repeat count", written));
        }
        self.position += written.len();
        Ok(Some(Repeat { min, max, counted: true }))
    }

    /// What begins with `character`, which was taken at `start`.
    fn atom(&mut self, character: char, start: usize, pieces: &mut Vec<Piece>) -> Result<(), RegexError> {
        let hir = match character {
            '(' => {
                pieces.extend(self.group(start)?);
                return Ok(());
            }
            '[' => class::node(&self.class(start)?),
            '.' => class::node(&class::dot(self.flags.dot_newline)),
            '^' if self.flags.multi_line => Hir::look(Look::StartLF),
            '^' => Hir::look(Look::Start),
            '$' if self.flags.multi_line => Hir::look(Look::EndLF),
            '$' => Hir::look(Look::End),
            '\\' if self.accept('Q') => {
                self.quoted(pieces);
                return Ok(());
            }
            '\\' => self.escape(start)?,
            _ => self.literal(character),
        };
        pieces.push(Piece::plain(hir));
        Ok(())
    }

    /// `\Q…\E`, in which every character is a literal.
    fn quoted(&mut self, pieces: &mut Vec<Piece>) {
        let rest = self.rest();
        let (text, behind) = rest.split_once(r"\E").unwrap_or((rest, ""));
        pieces.extend(text.chars().map(|character| Piece::plain(self.literal(character))));
        self.position += rest.len() - behind.len();
    }

    fn literal(&self, character: char) -> Hir {
        if !self.flags.fold_case {
            return Hir::literal(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
        class::node(&self.folded(class::of(&[(character, character)])))
    }

    fn spend(&self, steps: usize) -> Result<(), RegexError> {
        self.steps.update(|count| count + steps);
        if self.steps.get() > self.steps_max { Err(RegexError::too_large()) } else { Ok(()) }
    }

    fn folded(&self, mut class: ClassUnicode) -> ClassUnicode {
        if self.flags.fold_case && self.spend(class.iter().map(|range| range.len()).sum()).is_ok() {
            class.case_fold_simple();
        }
        class
    }

    /// An escape outside of classes, whose backslash was taken.
    fn escape(&mut self, start: usize) -> Result<Hir, RegexError> {
        let look = match self.peek() {
            Some('A') => Some(Look::Start),
            Some('z') => Some(Look::End),
            Some('b') => Some(Look::WordAscii),
            Some('B') => Some(Look::WordAsciiNegate),
            _ => None,
        };
        if let Some(look) = look {
            self.next();
            return Ok(Hir::look(look));
        }
        match self.named_class(start)? {
            Some(class) => Ok(class::node(&class)),
            None => self.escaped_character(start).map(|character| self.literal(character)),
        }
    }

    /// `\d`, `\pL`, `\p{Greek}` and their complements, whose backslash was taken.
    fn named_class(&mut self, start: usize) -> Result<Option<ClassUnicode>, RegexError> {
        let Some(letter) = self.peek() else {
            return Ok(None);
        };
        if let Some(class) = class::perl(letter) {
            self.next();
            return Ok(Some(class));
        }
        if !matches!(letter, 'p' | 'P') {
            return Ok(None);
        }
        self.next();
        let rest = self.rest();
        let (name, length) = match rest.strip_prefix('{') {
            Some(braced) => {
                let end = braced.find('}').ok_or_else(|| refused("invalid character class range", &self.pattern[start..]))?;
                (&braced[..end], end + 2)
            }
            None => {
                let length = rest.chars().next().map_or(0, char::len_utf8);
                (&rest[..length], length)
            }
        };
        self.position += length;
        let written = &self.pattern[start..self.position];
        let class = class::unicode(name).ok_or_else(|| refused("invalid character class range", written))?;
        self.class_ranges += class.ranges().len();
        if self.class_ranges > CLASS_RANGES_MAX {
            return Err(RegexError::too_large());
        }
        Ok(Some(class::complement_if(self.folded(class), letter == 'P')))
    }

    /// An escape that stands for one character, whose backslash was taken.
    fn escaped_character(&mut self, start: usize) -> Result<char, RegexError> {
        let Some(character) = self.next() else {
            return Err(refused("trailing backslash at end of expression", ""));
        };
        let value = match character {
            // A single digit from 1 to 7 would be a backreference, which is not supported.
            '1'..='7' if !self.peek().is_some_and(|next| next.is_digit(8)) => None,
            '0'..='7' => Some(self.octal(character)),
            'x' => return self.hexadecimal(start),
            'a' => Some('\u{7}'),
            'f' => Some('\u{c}'),
            'n' => Some('\n'),
            'r' => Some('\r'),
            't' => Some('\t'),
            'v' => Some('\u{b}'),
            _ if character.is_ascii() && !character.is_ascii_alphanumeric() => Some(character),
            _ => None,
        };
        value.ok_or_else(|| self.bad_escape(start))
    }

    /// Up to three octal digits, the first of which was taken: at most 0o777, always a character.
    fn octal(&mut self, first: char) -> char {
        let mut code = first.to_digit(8).unwrap_or(0);
        for _ in 0..2 {
            let Some(digit) = self.peek().and_then(|next| next.to_digit(8)) else {
                break;
            };
            self.next();
            code = code * 8 + digit;
        }
        char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER)
    }

    /// `\x7F` or `\x{10FFFF}`, whose `x` was taken.
    fn hexadecimal(&mut self, start: usize) -> Result<char, RegexError> {
        let braced = self.accept('{');
        let mut code = 0;
        let mut digits = 0;
        while let Some(digit) = self.next().and_then(|next| next.to_digit(16)) {
            (code, digits) = (code * 16 + digit, digits + 1);
            if code > u32::from(char::MAX) {
                return Err(self.bad_escape(start));
            }
            match (braced, digits) {
                (true, _) if self.accept('}') => {
                    return char::from_u32(code).ok_or_else(|| self.bad_escape(start));
                }
                (false, 2) => return char::from_u32(code).ok_or_else(|| self.bad_escape(start)),
                _ => {}
            }
        }
        Err(self.bad_escape(start))
    }

    fn bad_escape(&self, start: usize) -> RegexError {
        refused("invalid escape sequence", &self.pattern[start..self.position])
    }

    /// A group whose `(` was taken; nothing for one that only sets flags.
    fn group(&mut self, start: usize) -> Result<Option<Piece>, RegexError> {
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err(refused("expression nests too deeply", self.pattern));
        }
        let outside = self.flags;
        let capture = self.group_head(start)?;
        if capture == Grouping::FlagsOnly {
            self.nesting -= 1;
            return Ok(None);
        }
        let index = self.groups;
        let mut piece = self.alternation()?;
        if !self.accept(')') {
            return Err(refused("missing closing )", self.pattern));
        }
        self.flags = outside;
        self.nesting -= 1;
        piece.height += 1;
        if capture == Grouping::Capture {
            // Names stay outside of the automaton, where they would have to be unique.
            piece.hir = Hir::capture(Capture { index, name: None, sub: Box::new(piece.hir) });
        }
        Ok(Some(piece))
    }

    /// Parses the group's prefix, between the parenthesis and the content.
    fn group_head(&mut self, start: usize) -> Result<Grouping, RegexError> {
        if self.accept('?') {
            if !self.rest().starts_with("P<") && !self.rest().starts_with('<') {
                return self.group_flags(start);
            }
            self.group_name(start)?;
        }
        self.groups += 1;
        Ok(Grouping::Capture)
    }

    /// `P<name>` or `<name>`, whose `(?` was taken.
    fn group_name(&mut self, start: usize) -> Result<(), RegexError> {
        self.accept('P');
        self.accept('<');
        let rest = self.rest();
        let end = rest.find('>').ok_or_else(|| refused("invalid named capture", &self.pattern[start..]))?;
        let name = &rest[..end];
        self.position += end + 1;
        let valid = !name.is_empty() && name.bytes().all(|byte| byte == b'_' || byte.is_ascii_alphanumeric());
        if !valid {
            return Err(refused("invalid named capture", &self.pattern[start..self.position]));
        }
        self.names.push((name.to_owned(), self.groups as usize + 1));
        Ok(())
    }

    /// `i-s:` or `i-s)`, whose `(?` was taken. The flags apply until the end of this group, or of the enclosing one.
    fn group_flags(&mut self, start: usize) -> Result<Grouping, RegexError> {
        let mut on = true;
        let mut any = false;
        let mut flags = self.flags;
        loop {
            let character = self.next();
            match character {
                Some('i') => flags.fold_case = on,
                Some('m') => flags.multi_line = on,
                Some('s') => flags.dot_newline = on,
                Some('U') => flags.ungreedy = on,
                Some('-') if on => {
                    (on, any) = (false, false);
                    continue;
                }
                Some(end @ (':' | ')')) if on || any => {
                    self.flags = flags;
                    return Ok(if end == ':' { Grouping::Plain } else { Grouping::FlagsOnly });
                }
                None => return Err(refused("missing closing )", self.pattern)),
                _ => {
                    let written = &self.pattern[start..self.position];
                    return Err(refused("invalid or unsupported Perl syntax", written));
                }
            }
            any = true;
        }
    }

    fn rest(&self) -> &'a str {
        &self.pattern[self.position..]
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    fn next(&mut self) -> Option<char> {
        let character = self.peek()?;
        self.position += character.len_utf8();
        Some(character)
    }

    fn accept(&mut self, wanted: char) -> bool {
        let found = self.peek() == Some(wanted);
        if found {
            self.position += wanted.len_utf8();
        }
        found
    }
}

fn repeated(piece: Piece, repeat: &Repeat, greedy: bool, written: &str) -> Result<Piece, RegexError> {
    let count = repeat.max.unwrap_or(repeat.min).max(1);
    let mut repeats = piece.repeats;
    if repeat.counted {
        repeats = repeats.saturating_mul(count);
        if count >= 2 && repeats > REPEAT_MAX {
            return Err(refused("invalid repeat count", written));
        }
    }
    let hir = Hir::repetition(Repetition { min: repeat.min, max: repeat.max, greedy, sub: Box::new(piece.hir) });
    Ok(Piece { hir, repeats, height: piece.height + 1 })
}

/// The digits of a count: no sign, no leading zero. Any huge number is over the limit all the same.
fn repeat_count(digits: &str) -> Option<u32> {
    let plain = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    if !plain || digits.len() > 1 && digits.starts_with('0') {
        return None;
    }
    Some(digits.parse().unwrap_or(u32::MAX))
}

fn refused(why: &str, what: &str) -> RegexError {
    RegexError(format!("{why}: `{what}`"))
}
