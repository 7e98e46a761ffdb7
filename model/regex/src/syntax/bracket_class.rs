//! Classes in brackets: `[a-z]`, `[^[:alpha:]\d]`.

use regex_syntax::hir::{ClassUnicode, ClassUnicodeRange};

use super::super::RegexError;
use super::super::class;
use super::{Parser, refused};

impl Parser<'_> {
    /// A class whose `[` was taken.
    pub(super) fn class(&mut self, start: usize) -> Result<ClassUnicode, RegexError> {
        let complement = self.accept('^');
        let mut class = ClassUnicode::empty();
        let mut first = true;
        while first || self.peek() != Some(']') {
            // A `]` directly after the opening bracket or `^` is a literal.
            first = false;
            if self.peek().is_none() {
                return Err(refused("missing closing ]", &self.pattern[start..]));
            }
            match self.class_in_class()? {
                Some(named) => class.union(&named),
                None => self.class_range(start, &mut class)?,
            }
            // A union sorts all ranges again.
            self.spend(class.ranges().len())?;
        }
        self.next();
        Ok(class::complement_if(class, complement))
    }

    /// `[:alpha:]`, `\d`, `\pL` inside a class.
    fn class_in_class(&mut self) -> Result<Option<ClassUnicode>, RegexError> {
        let start = self.position;
        if let Some(named) = self.rest().strip_prefix("[:")
            && let Some(end) = named.find(":]")
        {
            let written = &self.rest()[..end + 4];
            let class = class::posix(&named[..end]).ok_or_else(|| refused("invalid character class range", written))?;
            self.position += written.len();
            return Ok(Some(self.folded(class)));
        }
        if self.rest().starts_with("[:") {
            self.spend(self.rest().len() / 4)?;
        }
        if !self.accept('\\') {
            return Ok(None);
        }
        let class = self.named_class(start)?;
        if class.is_none() {
            self.position = start;
        }
        Ok(class)
    }

    /// One character, or two with a minus between them.
    fn class_range(&mut self, start: usize, class: &mut ClassUnicode) -> Result<(), RegexError> {
        let from = self.position;
        let first = self.class_character(start)?;
        let mut last = first;
        let rest = self.rest();
        if rest.len() >= 2 && rest.starts_with('-') && !rest.starts_with("-]") {
            self.next();
            last = self.class_character(start)?;
            if last < first {
                return Err(refused("invalid character class range", &self.pattern[from..self.position]));
            }
        }
        class.union(&self.folded(ClassUnicode::new([ClassUnicodeRange::new(first, last)])));
        Ok(())
    }

    fn class_character(&mut self, start: usize) -> Result<char, RegexError> {
        let from = self.position;
        match self.next() {
            None => Err(refused("missing closing ]", &self.pattern[start..])),
            Some('\\') => self.escaped_character(from),
            Some(character) => Ok(character),
        }
    }
}
