//! String functions that rules and notifications share.

use super::call::{Call, text};
use crate::template::value::{SafeKind, Value};

/// Go maps one character to one, so `ß` stays.
pub fn to_upper(call: &Call<'_>) -> Result<Value, String> {
    let upper = |character: char| Some(character.to_uppercase()).filter(|upper| upper.len() == 1).and_then(|mut upper| upper.next());
    Ok(text(&call.exactly::<1>()?[0])?.chars().map(|character| upper(character).unwrap_or(character)).collect::<String>().into())
}

pub fn to_lower(call: &Call<'_>) -> Result<Value, String> {
    Ok(text(&call.exactly::<1>()?[0])?.chars().filter_map(|character| character.to_lowercase().next()).collect::<String>().into())
}

/// The case of the letters after the first one of a word.
#[derive(Clone, Copy)]
pub enum Rest {
    Stays,
    Lower,
}

/// The first letter of every word in upper case. Apostrophes, points and underscores between letters end no
/// word, and digits begin none: `5xx` becomes `5Xx`, as in Go.
pub fn title(text: &str, rest: Rest) -> String {
    let characters: Vec<char> = text.chars().collect();
    let mut out = String::with_capacity(text.len());
    let mut in_word = false;
    for (at, &character) in characters.iter().enumerate() {
        let joins = "'\u{2019}.:_".contains(character) && in_word && characters.get(at + 1).is_some_and(|next| next.is_alphanumeric());
        if !character.is_alphanumeric() {
            in_word = joins;
            out.push(character);
            continue;
        }
        match (in_word, rest) {
            (false, _) => out.extend(character.to_uppercase()),
            (true, Rest::Stays) => out.push(character),
            (true, Rest::Lower) => out.extend(character.to_lowercase()),
        }
        in_word |= character.is_alphabetic();
    }
    out
}

/// `match "a*" "baa"`: not anchored.
pub fn matches(call: &Call<'_>) -> Result<Value, String> {
    let [pattern, value] = call.exactly()?;
    let value = text(value)?;
    Ok(call.expression(text(pattern)?, value)?.is_match(value).into())
}

/// `reReplaceAll "from:(.*)" "to:$1" TEXT`
pub fn replace_all(call: &Call<'_>) -> Result<Value, String> {
    let [pattern, template, value] = call.exactly()?;
    let value = text(value)?;
    Ok(call.expression(text(pattern)?, value)?.replace_all(value, text(template)?, |length, cost| call.work.replace(length, cost))?.into())
}

pub fn safe_html(call: &Call<'_>) -> Result<Value, String> {
    Ok(Value::Safe(SafeKind::Html, text(&call.exactly::<1>()?[0])?.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_begin_in_upper_case() {
        assert_eq!(title("aa bB don't a.b x_y a-b", Rest::Stays), "Aa BB Don't A.b X_y A-B");
        assert_eq!(title("HELLO wORLD", Rest::Lower), "Hello World");
    }
}
