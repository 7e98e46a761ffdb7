//! Limits the memory of one request's regular expressions. A pattern of a few bytes can compile to megabytes.
//!
//! A query may be long because of its strings (Grafana's "All" lists every pod), but not because of its structure: the numbers of tokens
//! and patterns are limited too, because parsing and evaluation time grows with them.

use std::collections::HashMap;

use go_regex::AnchoredRegex;
use model::heap::{self, ReadMemory};
use model::matcher::{compile_for_request, compile_in_turn};
use promql::function_signatures::Function;
use promql::lexer::{Language, Lexer};
use promql::literal::unquote;
use promql::token::TokenKind;

use crate::query::failure::QueryFailure;

/// Bytes of compiled patterns.
pub const BYTES_MAX: usize = 32 << 20;
/// This many patterns are not measured: their individual size limits suffice.
const UNMEASURED: usize = 3;
/// The size charged for a pattern that fails to compile.
const REFUSED_BYTES: usize = BYTES_MAX / 2;
const PATTERNS_MAX: usize = 4096;
/// Token limits for one expression, and for all expressions of a request.
const TOKENS_MAX: usize = 64 << 10;
const REQUEST_TOKENS_MAX: usize = 512 << 10;
/// What a token may take in the parsed tree.
const TOKEN_BYTES: usize = 128;

/// The total memory of one request's patterns.
#[derive(Default)]
pub struct PatternBudget {
    tokens: usize,
    seen: usize,
    bytes: usize,
    /// Bytes of each pattern that was measured.
    known: HashMap<String, usize>,
}

/// An open parenthesis or brace.
enum Bracket {
    /// Holds the index of the current argument.
    LabelReplace {
        argument: usize,
    },
    AroundPattern,
    Other,
}

impl Bracket {
    fn is_at_pattern(&self) -> bool {
        matches!(self, Bracket::LabelReplace { argument: 4 } | Bracket::AroundPattern)
    }
}

impl PatternBudget {
    /// Charges the patterns of matchers and of `label_replace` before a query is parsed. They are compiled one at a time, so only one is in
    /// memory. Syntax errors are left to the parser.
    pub fn take(&mut self, text: &str) -> Result<(), QueryFailure> {
        let mut lexer = Lexer::new(text, Language::Expression);
        let mut open: Vec<Bracket> = Vec::new();
        let (mut follows_operator, mut follows_label_replace) = (false, false);
        let tokens_before = self.tokens;
        while let Ok(token) = lexer.next_token() {
            self.tokens += 1;
            if self.tokens > REQUEST_TOKENS_MAX {
                return Err(QueryFailure::BadQuery(format!(
                    "more than {REQUEST_TOKENS_MAX} tokens in all expressions; send fewer at a time"
                )));
            }
            if self.tokens - tokens_before > TOKENS_MAX {
                return Err(QueryFailure::BadQuery(format!("more than {TOKENS_MAX} tokens; name many values in one regular expression")));
            }
            let in_pattern = open.last().is_some_and(Bracket::is_at_pattern);
            match token.kind {
                TokenKind::EndOfInput => break,
                TokenKind::String if follows_operator || in_pattern => self.count(token.text)?,
                TokenKind::LeftParen if follows_label_replace => open.push(Bracket::LabelReplace { argument: 0 }),
                TokenKind::LeftParen if in_pattern => open.push(Bracket::AroundPattern),
                TokenKind::LeftParen | TokenKind::LeftBrace => open.push(Bracket::Other),
                TokenKind::RightParen | TokenKind::RightBrace => drop(open.pop()),
                TokenKind::Comma => {
                    if let Some(Bracket::LabelReplace { argument }) = open.last_mut() {
                        *argument += 1;
                    }
                }
                _ => {}
            }
            follows_operator = matches!(token.kind, TokenKind::EqualRegex | TokenKind::NotEqualRegex);
            follows_label_replace = token.text == Function::LabelReplace.name();
        }
        match heap::request_may_allocate((self.tokens - tokens_before) * TOKEN_BYTES + text.len()) {
            true => Ok(()),
            false => Err(QueryFailure::Unavailable(ReadMemory::REFUSAL.to_owned())),
        }
    }

    fn count(&mut self, literal: &str) -> Result<(), QueryFailure> {
        self.seen += 1;
        if self.seen <= UNMEASURED {
            return Ok(());
        }
        if self.seen > PATTERNS_MAX {
            return Err(QueryFailure::BadQuery(format!("more than {PATTERNS_MAX} regular expressions; join them with |")));
        }
        self.bytes += match self.known.get(literal) {
            Some(&bytes) => bytes,
            None => {
                let compile = |pattern: &str| AnchoredRegex::new(pattern).or_else(|_| AnchoredRegex::for_matching(pattern));
                let in_turn = |pattern: &str| compile_in_turn(pattern, heap::request_is_canceled, || compile_for_request(pattern, compile));
                let pattern = unquote(literal).ok().and_then(|pattern| in_turn(&pattern)?.ok());
                // Rejecting a pattern can take as long as compiling the largest one.
                let bytes = pattern.map_or(REFUSED_BYTES, |pattern| pattern.cost_bytes());
                self.known.insert(literal.to_owned(), bytes);
                bytes
            }
        };
        match self.bytes > BYTES_MAX {
            true => Err(QueryFailure::BadQuery(format!(
                "the regular expressions of this request take more than {} MiB of memory; use fewer or simpler ones",
                BYTES_MAX >> 20
            ))),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(matcher: &str, count: usize) -> Result<(), QueryFailure> {
        PatternBudget::default().take(&format!("{{{}}}", vec![matcher; count].join(",")))
    }

    #[test]
    fn many_large_patterns_are_refused_and_many_usual_ones_are_not() {
        assert!(take(r#"a=~"\\pL{200}""#, 4095).is_err());
        assert!(take(r#"a!~".{1000}""#, 1100).is_err());
        assert!(take(r#"instance=~"host-(1|2|3).*""#, 200).is_ok());
        assert!(take(r#"a=".{1000}""#, 1100).is_ok(), "no pattern");
    }

    #[test]
    fn a_text_may_be_long_by_its_strings_only() {
        assert!(take(&format!("a=\"{}\"", "x".repeat(100_000)), 10).is_ok());
        assert!(take(r#"a="b""#, 20_000).is_err());
        assert!(take(r#"a=~"""#, 5_000).is_err());
        assert!(take(r#"a=~"(""#, 20).is_err());
    }

    #[test]
    fn several_texts_count_together() {
        let mut budget = PatternBudget::default();
        let taken = (0..1100).map(|_| budget.take(r#"{a=~".{1000}"}"#)).take_while(Result::is_ok).count();
        assert!((3..100).contains(&taken), "{taken}");
        let (mut budget, long) = (PatternBudget::default(), format!("{{{}}}", r#"a="","#.repeat(10_000)));
        assert_eq!((0..20).take_while(|_| budget.take(&long).is_ok()).count(), 13, "their tokens too");
    }

    #[test]
    fn what_is_wrong_is_left_to_the_parser() {
        for text in ["", "{", r#"{a=~"("}"#, "up{a=~", "\u{0}", r#"{a=~"x"#] {
            assert!(PatternBudget::default().take(text).is_ok(), "{text}");
        }
    }

    #[test]
    fn patterns_of_label_replace_count() {
        let nested = |arguments: &str| {
            let query = (0..200).fold(r#"up{a="b",c="d"}"#.to_owned(), |inner, _| format!("label_replace # why\n({inner}, {arguments})"));
            PatternBudget::default().take(&query)
        };
        assert!(nested(r#""a", "b", "c", ".{1000}""#).is_err());
        assert!(nested(r#""a", ("b"), "c", ((".{1000}"))"#).is_err());
        assert!(nested(r#""a", ".{1000}", ".{1000}", "(.*)""#).is_ok());
    }

    #[test]
    fn parsing_and_search_caches_are_charged() {
        let query = |pattern: &str, count| format!("m{{{}}}", format!("a=~`{pattern}`,").repeat(count));
        assert!(PatternBudget::default().take(&query(r"(?i)[\x00-\x{10FFFF}]", 50)).is_err());
        assert!(PatternBudget::default().take(&query("[ab]*a", 2000)).is_err());
        assert!(PatternBudget::default().take(&query("api-.*", 2000)).is_ok());
    }
}
