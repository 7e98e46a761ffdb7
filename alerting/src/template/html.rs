//! Contextual HTML escaping, as in Go's `html/template`: a value's position in the page determines how it is escaped.
//!
//! [`Page`] parses the template's text as it is written, like a browser, and so always knows whether the next value lands in an element, an
//! attribute, a URL, a script or a style sheet. Escaped values cannot change that state.

use super::escape;
use super::value::{SafeKind, Value};

/// The replacement for an unsafe value: harmless and easy to search for. Go uses the same word.
const REFUSED: &str = "ZgotmplZ";

/// Where the next character of the page lands.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum HtmlContext {
    /// Text of an element.
    #[default]
    Text,
    Comment,
    /// The name of a tag; `closing` for `</a`.
    TagName {
        name: String,
        closing: bool,
    },
    /// Inside a tag, where an attribute can begin.
    Tag {
        element: String,
    },
    AttributeName {
        element: String,
        name: String,
    },
    /// Between an attribute's name and its value.
    BeforeValue {
        element: String,
        name: String,
    },
    Value {
        element: String,
        kind: AttributeKind,
        quote: Option<char>,
        before: String,
    },
    /// The text of `script`, `style`, `textarea` or `title`, which ends with its own end tag only.
    Raw {
        element: String,
        in_quotes: Option<char>,
        escaped: bool,
    },
}

/// What an attribute's value is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum AttributeKind {
    Plain,
    Url,
    Script,
    Style,
}

/// Follows a page while it is written.
#[derive(Debug, Default)]
pub struct Page {
    place: HtmlContext,
}

impl Page {
    /// Consumes template text, and returns it without comments.
    pub fn text(&mut self, text: &str) -> String {
        let mut out = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(character) = rest.chars().next() {
            let length = match &mut self.place {
                HtmlContext::Text if rest.starts_with("<!--") => {
                    self.place = HtmlContext::Comment;
                    rest = &rest[4..];
                    continue;
                }
                HtmlContext::Comment => {
                    let end = rest.find("-->");
                    rest = end.map_or("", |end| &rest[end + 3..]);
                    if end.is_some() {
                        self.place = HtmlContext::Text;
                    }
                    continue;
                }
                HtmlContext::Raw { element, .. } if ends_raw(rest, element) => {
                    self.place = HtmlContext::TagName { name: String::new(), closing: true };
                    2
                }
                _ => {
                    self.step(character, rest);
                    character.len_utf8()
                }
            };
            out.push_str(&rest[..length]);
            rest = &rest[length..];
        }
        out
    }

    fn step(&mut self, character: char, rest: &str) {
        let place = std::mem::take(&mut self.place);
        self.place = match place {
            HtmlContext::Text => match character {
                '<' if rest[1..].starts_with(|next: char| next == '/' || next.is_ascii_alphabetic()) => {
                    HtmlContext::TagName { name: String::new(), closing: rest[1..].starts_with('/') }
                }
                _ => HtmlContext::Text,
            },
            HtmlContext::TagName { mut name, closing } => match character {
                '>' => after_tag(name, closing),
                '/' => HtmlContext::TagName { name, closing },
                _ if character.is_whitespace() => HtmlContext::Tag { element: if closing { String::new() } else { name } },
                _ => {
                    name.push(character.to_ascii_lowercase());
                    HtmlContext::TagName { name, closing }
                }
            },
            HtmlContext::Tag { element } => match character {
                '>' => after_tag(element, false),
                '/' => HtmlContext::Tag { element },
                _ if character.is_whitespace() => HtmlContext::Tag { element },
                _ => HtmlContext::AttributeName { element, name: character.to_ascii_lowercase().to_string() },
            },
            HtmlContext::AttributeName { element, mut name } => match character {
                '>' => after_tag(element, false),
                '=' => HtmlContext::BeforeValue { element, name },
                _ if character.is_whitespace() => HtmlContext::Tag { element },
                _ => {
                    name.push(character.to_ascii_lowercase());
                    HtmlContext::AttributeName { element, name }
                }
            },
            HtmlContext::BeforeValue { element, name } => match character {
                '>' => after_tag(element, false),
                '"' | '\'' => HtmlContext::Value { element, kind: kind_of(&name), quote: Some(character), before: String::new() },
                _ if character.is_whitespace() => HtmlContext::BeforeValue { element, name },
                _ => HtmlContext::Value { element, kind: kind_of(&name), quote: None, before: character.to_string() },
            },
            HtmlContext::Value { element, quote: Some(quote), .. } if character == quote => HtmlContext::Tag { element },
            HtmlContext::Value { element, quote: None, .. } if character == '>' => after_tag(element, false),
            HtmlContext::Value { element, quote: None, .. } if character.is_whitespace() => HtmlContext::Tag { element },
            HtmlContext::Value { element, kind, quote, mut before } => {
                before.push(character);
                HtmlContext::Value { element, kind, quote, before }
            }
            HtmlContext::Raw { element, in_quotes, escaped } => {
                let in_quotes = match (in_quotes, character) {
                    (Some(quote), _) if quote == character && !escaped => None,
                    (None, '"' | '\'' | '`') => Some(character),
                    (in_quotes, _) => in_quotes,
                };
                HtmlContext::Raw { element, in_quotes, escaped: character == '\\' && !escaped }
            }
            HtmlContext::Comment => HtmlContext::Comment,
        };
    }

    /// The length of the open attribute's value so far. [`Self::value`] may read it again.
    pub fn attribute_bytes(&self) -> usize {
        match &self.place {
            HtmlContext::Value { kind: AttributeKind::Url | AttributeKind::Script, before, .. } => before.len(),
            _ => 0,
        }
    }

    /// Escapes a value for the current context. `shown` is its printed form.
    pub fn value(&mut self, value: &Value, shown: &str) -> String {
        let safe = match value {
            Value::Safe(kind, _) => Some(*kind),
            _ => None,
        };
        let is_number = matches!(value, Value::Number(_) | Value::Integer(_) | Value::Boolean(_));
        match &mut self.place {
            HtmlContext::Text if safe == Some(SafeKind::Html) => shown.to_owned(),
            HtmlContext::Text => escape::html(shown),
            HtmlContext::Comment => String::new(),
            // A value in a name could turn the rest of the name into anything.
            HtmlContext::TagName { name, .. } | HtmlContext::AttributeName { name, .. } => {
                name.push_str(&REFUSED.to_ascii_lowercase());
                REFUSED.to_owned()
            }
            HtmlContext::Tag { element } => {
                let name = attribute_name(shown);
                self.place = HtmlContext::AttributeName { element: std::mem::take(element), name: name.to_ascii_lowercase() };
                name
            }
            HtmlContext::BeforeValue { element, name } => {
                let (element, kind) = (std::mem::take(element), kind_of(name));
                self.place = HtmlContext::Value { element, kind, quote: None, before: String::new() };
                self.value(value, shown)
            }
            HtmlContext::Value { kind, quote, before, .. } => {
                let text = match kind {
                    AttributeKind::Plain if safe == Some(SafeKind::Html) => without_tags(shown),
                    AttributeKind::Plain => shown.to_owned(),
                    AttributeKind::Url => url(before, shown, safe),
                    AttributeKind::Style => style(shown),
                    AttributeKind::Script => script(shown, before.matches(['"', '\'']).count() % 2 == 1, is_number),
                };
                before.push_str(&text);
                match quote {
                    Some(_) => escape::html(&text),
                    // With an empty value, the next attribute would be parsed as the value.
                    None if text.is_empty() => REFUSED.to_owned(),
                    None => escape::unquoted_attribute(&text),
                }
            }
            HtmlContext::Raw { element, in_quotes, .. } => match &**element {
                "script" => script(shown, in_quotes.is_some(), is_number),
                "style" => style(shown),
                _ => escape::html(shown),
            },
        }
    }
}

/// The context after the `>` of a tag.
fn after_tag(element: String, closing: bool) -> HtmlContext {
    let is_raw = matches!(&*element, "script" | "style" | "textarea" | "title");
    if is_raw && !closing { HtmlContext::Raw { element, in_quotes: None, escaped: false } } else { HtmlContext::Text }
}

fn ends_raw(rest: &str, element: &str) -> bool {
    let end = rest.strip_prefix("</").and_then(|rest| rest.split_at_checked(element.len()));
    end.is_some_and(|(name, _)| name.eq_ignore_ascii_case(element))
}

fn kind_of(attribute: &str) -> AttributeKind {
    const URLS: [&str; 14] = [
        "action",
        "archive",
        "background",
        "cite",
        "classid",
        "codebase",
        "data",
        "formaction",
        "href",
        "icon",
        "longdesc",
        "poster",
        "src",
        "usemap",
    ];
    match attribute.strip_prefix("data-").unwrap_or(attribute) {
        "style" => AttributeKind::Style,
        name if name.starts_with("on") => AttributeKind::Script,
        name if URLS.contains(&name) || name.contains("src") || name.contains("uri") || name.contains("url") => AttributeKind::Url,
        _ => AttributeKind::Plain,
    }
}

/// A value in a URL of which `before` is already written.
fn url(before: &str, shown: &str, safe: Option<SafeKind>) -> String {
    if before.contains(['?', '#']) {
        return if safe == Some(SafeKind::Url) { escape::url_parts(shown) } else { escape::url_component(shown) };
    }
    if before.is_empty() && safe != Some(SafeKind::Url) && !escape::is_harmless_url(shown) {
        return format!("#{REFUSED}");
    }
    escape::url_parts(shown)
}

/// A value in JavaScript: part of a string inside quotes, otherwise a string literal or a number.
fn script(shown: &str, in_quotes: bool, is_number: bool) -> String {
    // Backquotes delimit template literals, which can contain code.
    let text = || escape::js(shown).replace('`', "\\u0060").replace("${", "\\u0024{");
    match (in_quotes, is_number) {
        (true, _) => text(),
        (false, true) => format!(" {shown} "),
        (false, false) => format!("\"{}\"", text()),
    }
}

fn style(shown: &str) -> String {
    let harmless = |character: char| character.is_alphanumeric() || " #%.,-+_!".contains(character);
    if shown.chars().all(harmless) { shown.to_owned() } else { REFUSED.to_owned() }
}

/// A value that names an attribute must be a plain word that starts no script.
fn attribute_name(shown: &str) -> String {
    let is_word = !shown.is_empty() && shown.chars().all(|character| character.is_ascii_alphanumeric() || character == '-');
    if is_word && kind_of(&shown.to_ascii_lowercase()) == AttributeKind::Plain { shown.to_owned() } else { REFUSED.to_owned() }
}

fn without_tags(text: &str) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some((before, behind)) = rest.split_once('<') {
        out.push_str(before);
        rest = behind.split_once('>').map_or("", |(_, behind)| behind);
    }
    out.push_str(rest);
    out
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// `{}` stands for the value.
    fn render(template: &str, value: impl Into<Value>) -> String {
        let value = value.into();
        let shown = value.as_text().map_or_else(|| "5".to_owned(), ToString::to_string);
        let mut page = Page::default();
        let mut parts = template.split("{}");
        let mut out = page.text(parts.next().unwrap());
        for part in parts {
            out.push_str(&page.value(&value, &shown));
            out.push_str(&page.text(part));
        }
        out
    }

    #[test]
    fn the_place_decides() {
        let cases = [
            ("<b>{}</b>", "a<b>&'", "<b>a&lt;b&gt;&amp;&#39;</b>"),
            ("<a href=\"{}\">{}</a>", "javascript:x", "<a href=\"#ZgotmplZ\">javascript:x</a>"),
            ("<a href=\"{}\">", "http://x/?a=1&b=\"", "<a href=\"http://x/?a=1&amp;b=%22\">"),
            ("<a href=\"/s?q={}\">", "a b&c", "<a href=\"/s?q=a%20b%26c\">"),
            ("<a title='{}' class={}>", "a b'c", "<a title='a b&#39;c' class=a&#32;b&#39;c>"),
            ("<p style=\"color:{}\">", "red", "<p style=\"color:red\">"),
            ("<p style=\"color:{}\">", "red;x:url(y)", "<p style=\"color:ZgotmplZ\">"),
            ("<p onclick=\"f({})\">", "a'b", "<p onclick=\"f(&#34;a\\&#39;b&#34;)\">"),
            (
                "<script>f({}, '{}')</script>{}",
                "</script>",
                "<script>f(\"\\u003C/script\\u003E\", '\\u003C/script\\u003E')</script>&lt;/script&gt;",
            ),
            ("a<!-- {} -->b{}", "<", "ab&lt;"),
            ("<br/>1 < 2 {}", "<", "<br/>1 < 2 &lt;"),
            ("<title>{}</title><i>", "</title>", "<title>&lt;/title&gt;</title><i>"),
        ];
        for (template, value, expected) in cases {
            assert_eq!(render(template, value), expected, "{template}");
        }
        assert_eq!(render("<script>f({})</script>", 5), "<script>f( 5 )</script>");
    }

    #[test]
    fn safe_texts_stay_where_they_are_safe() {
        let html = |text: &str| Value::Safe(SafeKind::Html, text.into());
        assert_eq!(render("<p>{}</p>", html("<b>x</b>")), "<p><b>x</b></p>");
        assert_eq!(render("<p title=\"{}\">", html("<b>x</b>")), "<p title=\"x\">");
        assert_eq!(render("<a href=\"{}\">", Value::Safe(SafeKind::Url, "tel:5".into())), "<a href=\"tel:5\">");
    }

    /// The place without what values may have added to it.
    fn shape(page: &Page) -> String {
        match &page.place {
            HtmlContext::Value { element, quote, .. } => format!("value of {element} in {quote:?}"),
            HtmlContext::Raw { element, in_quotes, .. } => format!("text of {element} in {in_quotes:?}"),
            place => format!("{place:?}"),
        }
    }

    proptest! {
        /// No value escapes its context: parsing the output passes through the same contexts as the template did.
        #[test]
        fn values_change_no_place(
            pieces in prop::collection::vec(prop::sample::select(vec![
                "<a", " ", ">", "</a>", "href=", "title=", "onclick=", "style=", "\"", "'", "<script>", "</script>", "x", "/", "{}", "{}", "=", "?", "<b>",
            ]), 1..15),
            value in "[a-z<>\"'&=/ :;()\\\\-]{0,8}",
        ) {
            let template = pieces.concat();
            let value = Value::from(value);
            let shown = value.as_text().unwrap().to_string();
            let (mut page, mut reader) = (Page::default(), Page::default());
            for (index, part) in template.split("{}").enumerate() {
                if index > 0 {
                    let written = page.value(&value, &shown);
                    reader.text(&written);
                }
                let written = page.text(part);
                reader.text(&written);
                prop_assert_eq!(shape(&page), shape(&reader), "{} with {:?}", template, shown);
            }
        }
    }
}
