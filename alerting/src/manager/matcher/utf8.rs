//! The UTF-8 syntax of matchers: any name and value, in double quotes as Go has them, or bare without reserved characters.

use promql::literal::unquote;

use super::{MatchOp, PlainMatcher};

/// Characters that a bare name or value cannot contain.
pub fn is_reserved(character: char) -> bool {
    character.is_whitespace() || "{}!=~,\\\"'`".contains(character)
}

/// A list of matchers, in braces or not. Errors give the column, counted from 0.
pub fn parse(input: &str) -> Result<Vec<PlainMatcher>, String> {
    let mut scanner = Scanner { input, at: 0 };
    let braces = scanner.take("{");
    let mut matchers = Vec::new();
    while !scanner.is_at_end() && !scanner.sees("}") {
        matchers.push(scanner.matcher()?);
        if !scanner.take(",") {
            break;
        }
    }
    if scanner.take("}") != braces {
        return Err(scanner.error(if braces { "expected close brace" } else { "expected open brace" }));
    }
    if scanner.is_at_end() { Ok(matchers) } else { Err(scanner.error("expected end of input")) }
}

struct Scanner<'a> {
    input: &'a str,
    at: usize,
}

impl<'a> Scanner<'a> {
    fn rest(&mut self) -> &'a str {
        let rest = self.input[self.at..].trim_start();
        self.at = self.input.len() - rest.len();
        rest
    }

    fn is_at_end(&mut self) -> bool {
        self.rest().is_empty()
    }

    fn sees(&mut self, sign: &str) -> bool {
        self.rest().starts_with(sign)
    }

    fn take(&mut self, sign: &str) -> bool {
        let seen = self.sees(sign);
        self.at += if seen { sign.len() } else { 0 };
        seen
    }

    fn error(&self, cause: &str) -> String {
        format!("0:{}: {cause}", self.input[..self.at].chars().count())
    }

    fn matcher(&mut self) -> Result<PlainMatcher, String> {
        let name = self.word("expected label name")?;
        let operators = [("=~", MatchOp::Regex), ("!~", MatchOp::NotRegex), ("!=", MatchOp::NotEqual), ("=", MatchOp::Equal)];
        let operator = operators.iter().find(|(sign, _)| self.take(sign)).map(|(_, operator)| *operator);
        let operator = operator.ok_or_else(|| self.error("expected an operator such as '=', '!=', '=~' or '!~'"))?;
        let value = self.word("expected label value")?;
        Ok(PlainMatcher::new(name, operator, value))
    }

    fn word(&mut self, expected: &str) -> Result<String, String> {
        let rest = self.rest();
        if rest.starts_with('"') {
            let length = quoted_length(rest).ok_or_else(|| self.error("missing end \""))?;
            let text = unquote(&rest[..length]).map_err(|_| self.error("invalid input"))?;
            self.at += length;
            return Ok(text);
        }
        let length = rest.find(is_reserved).unwrap_or(rest.len());
        if length == 0 {
            return Err(self.error(expected));
        }
        self.at += length;
        Ok(rest[..length].to_owned())
    }
}

/// The length of the text in double quotes that `rest` begins with, its quotes included.
fn quoted_length(rest: &str) -> Option<usize> {
    let mut escaped = false;
    for (at, character) in rest.char_indices().skip(1) {
        match character {
            '"' if !escaped => return Some(at + 1),
            _ => escaped = character == '\\' && !escaped,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_of_errors_are_named() {
        let error = |input| parse(input).unwrap_err();
        assert_eq!(error("{a=b"), "0:4: expected close brace");
        assert_eq!(error("a=b}"), "0:4: expected open brace");
        assert_eq!(error("a=b c"), "0:4: expected end of input");
        assert_eq!(error("ä b"), "0:2: expected an operator such as '=', '!=', '=~' or '!~'");
        assert_eq!(error(r#"a="b"#), "0:2: missing end \"");
        assert_eq!(error(r#"a="\d""#), "0:2: invalid input");
    }

    #[test]
    fn escapes_are_those_of_go() {
        assert_eq!(unquote(r#""a\n\x41\u00e4\101\\""#).ok().as_deref(), Some("a\nAäA\\"));
        assert_eq!(unquote(r#""\xff""#).ok(), None);
        assert_eq!(unquote(r#""\777""#).ok(), None);
    }
}
