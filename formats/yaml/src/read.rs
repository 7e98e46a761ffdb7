//! From text to tree.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use base64::Engine;

use super::dialect::{restored, with_stand_ins};
use super::error::{Position, YamlError};
use super::events::{Event, Parser, Style};
use super::node::{Key, Kind, Node};

/// Limit on the size of the input.
const TEXT_BYTES_MAX: usize = 64 << 20;
/// How deep lists and maps may be nested, aliases counted in full: whoever reads the tree recurses.
const DEPTH_MAX: usize = 64;
/// Limit on the values of a document. An alias counts each time it is used, so that a few lines cannot expand to billions.
const NODES_MAX: usize = 2_000_000;
/// A short document has a lower limit: this base plus an allowance per byte.
const NODES_MIN: usize = 100_000;
const NODES_PER_BYTE: usize = 4;
/// A long string counts as one value per this many bytes, because aliases repeat strings too.
const BYTES_PER_NODE: usize = 64;

/// What a text holds.
#[derive(Clone, Debug)]
pub struct Documents {
    /// The first document; null when the text is empty.
    pub first: Node,
    /// Where the second one begins. Prometheus and Alertmanager read only the first, which is worth a
    /// warning.
    pub second: Option<Position>,
}

/// Reads the first document of a text; an empty text is null.
pub fn parse(text: &str) -> Result<Node, YamlError> {
    load(text).map(|documents| documents.first)
}

/// Like [`parse`], and fails as soon as there are more than `nodes_max` values. Keys and aliases count, and so does every 64th byte of
/// a string. `advice` is added to that error.
pub fn parse_at_most(text: &str, nodes_max: usize, advice: &'static str) -> Result<Node, YamlError> {
    load_at_most(text, nodes_max.min(NODES_MAX), advice).map(|documents| documents.first)
}

/// Reads a text. What follows the first document is not looked at.
pub fn load(text: &str) -> Result<Documents, YamlError> {
    load_at_most(text, NODES_MAX, "use fewer")
}

fn load_at_most(text: &str, nodes_max: usize, advice: &'static str) -> Result<Documents, YamlError> {
    let begin = Position { line: 1, column: 1 };
    if text.len() > TEXT_BYTES_MAX {
        return Err(YamlError::new(begin, format!("the text is longer than {TEXT_BYTES_MAX} bytes")));
    }
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if has_costly_tags(text) {
        return Err(YamlError::new(begin, "the text has too many or too long %TAG directives; leave them out"));
    }
    let builder = || Builder { nodes_max: nodes_max.min(NODES_MIN + NODES_PER_BYTE * text.len()), advice, ..Builder::default() };
    build(text, builder()).or_else(|error| build(&with_stand_ins(text).ok_or(error)?, Builder { has_stand_ins: true, ..builder() }))
}

fn build(text: &str, mut builder: Builder) -> Result<Documents, YamlError> {
    let empty = || Node { position: Position { line: 1, column: 1 }, kind: Kind::Null };
    let mut first = None;
    let mut parser = Parser::new(text);
    loop {
        match parser.next() {
            Ok((Event::DocumentStart, position)) if first.is_some() => {
                return Ok(Documents { first: first.unwrap_or_else(empty), second: Some(position) });
            }
            Ok((Event::DocumentEnd, _)) => first = Some(builder.root.take().unwrap_or_else(empty)),
            Ok((Event::StreamEnd, _)) => break,
            Ok((event, position)) => builder.take(event, position)?,
            Err(_) if first.is_some() => break,
            Err(error) => return Err(error),
        }
    }
    Ok(Documents { first: first.unwrap_or_else(empty), second: None })
}

/// Whether there are many or long `%TAG` directives. No configuration needs them, and the parser does not limit them.
fn has_costly_tags(text: &str) -> bool {
    let mut directives = text.split(['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}']).filter(|line| line.starts_with("%TAG"));
    directives.by_ref().take(8).any(|line| line.len() > 256) || directives.next().is_some()
}

/// A list or map that is not complete. The values of a map alternate between key and value.
struct Open {
    position: Position,
    is_map: bool,
    anchor: String,
    /// How many nodes there were before it.
    nodes_before: usize,
    values: Vec<Node>,
    /// The most lists and maps that one of the values has inside each other.
    height: usize,
}

#[derive(Default)]
struct Builder {
    open: Vec<Open>,
    /// Anchors by name, each with the number of nodes that it expands to, and its height.
    anchors: HashMap<String, (Node, usize, usize)>,
    root: Option<Node>,
    nodes: usize,
    nodes_max: usize,
    advice: &'static str,
    has_stand_ins: bool,
}

impl Builder {
    fn take(&mut self, event: Event, position: Position) -> Result<(), YamlError> {
        let nodes_before = self.nodes;
        match event {
            Event::Scalar { text, style, anchor, tag } => {
                let text = if self.has_stand_ins { restored(&text, style) } else { text };
                let kind = scalar(&text, style == Style::Plain, &tag).map_err(|message| YamlError::new(position, message))?;
                self.count(1 + text.len() / BYTES_PER_NODE, position)?;
                self.add(Node { position, kind }, anchor, nodes_before, 0);
            }
            Event::Alias(anchor) => {
                let Some((node, nodes, height)) = self.anchors.get(&anchor) else {
                    return Err(YamlError::new(
                        position,
                        // It may be a password that begins with `*`, and readers see these errors.
                        "no complete value before this alias has its anchor; a value cannot hold itself, and a text that begins with * needs quotes",
                    ));
                };
                let (node, nodes, height) = (Node { position, kind: node.kind.clone() }, *nodes, *height);
                self.check_depth(height, position)?;
                self.count(nodes, position)?;
                self.add(node, String::new(), nodes_before, height);
            }
            Event::ListStart { anchor } => self.begin(position, false, anchor)?,
            Event::MapStart { anchor } => self.begin(position, true, anchor)?,
            Event::End => self.end()?,
            _ => {}
        }
        Ok(())
    }

    fn count(&mut self, nodes: usize, position: Position) -> Result<(), YamlError> {
        self.nodes = self.nodes.saturating_add(nodes);
        let message = || format!("the document has more than {} values, aliases counted in full; {}", self.nodes_max, self.advice);
        if self.nodes > self.nodes_max { Err(YamlError::new(position, message())) } else { Ok(()) }
    }

    fn check_depth(&self, height: usize, position: Position) -> Result<(), YamlError> {
        let message = || format!("more than {DEPTH_MAX} lists and maps inside each other");
        if self.open.len() + height > DEPTH_MAX { Err(YamlError::new(position, message())) } else { Ok(()) }
    }

    fn begin(&mut self, position: Position, is_map: bool, anchor: String) -> Result<(), YamlError> {
        self.check_depth(1, position)?;
        let nodes_before = self.nodes;
        self.open.push(Open { position, is_map, anchor, nodes_before, values: Vec::new(), height: 0 });
        self.count(1, position)
    }

    fn end(&mut self) -> Result<(), YamlError> {
        let Some(open) = self.open.pop() else { return Ok(()) };
        let mut copied = 0;
        let kind = if open.is_map { map(open.values, &mut copied)? } else { Kind::List(open.values.into()) };
        self.count(copied, open.position)?;
        self.add(Node { position: open.position, kind }, open.anchor, open.nodes_before, open.height + 1);
        Ok(())
    }

    fn add(&mut self, node: Node, anchor: String, nodes_before: usize, height: usize) {
        if !anchor.is_empty() {
            self.anchors.insert(anchor, (node.clone(), self.nodes - nodes_before, height));
        }
        match self.open.last_mut() {
            Some(open) => {
                open.values.push(node);
                open.height = open.height.max(height);
            }
            None => self.root = Some(node),
        }
    }
}

fn scalar(text: &str, is_plain: bool, tag: &str) -> Result<Kind, &'static str> {
    if tag == "tag:yaml.org,2002:binary" {
        let compact: String = text.split_ascii_whitespace().collect();
        let bytes = base64::engine::general_purpose::STANDARD.decode(compact).map_err(|_| "a value marked as !!binary must be base64")?;
        let text = String::from_utf8(bytes).map_err(|_| "a value marked as !!binary must be UTF-8 when it is decoded")?;
        return Ok(Kind::Scalar { text: text.into(), is_plain: false });
    }
    let is_plain = is_plain && tag != "tag:yaml.org,2002:str";
    let is_null = is_plain && matches!(text, "" | "~" | "null" | "Null" | "NULL");
    Ok(if is_null { Kind::Null } else { Kind::Scalar { text: Arc::from(text), is_plain } })
}

/// Builds a map from alternating keys and values. Its own keys override merged ones, and earlier merged ones override later ones.
/// Merged entries are copies, at every level of merging: `copied` gets their size in nodes.
fn map(values: Vec<Node>, copied: &mut usize) -> Result<Kind, YamlError> {
    let mut entries: Vec<(Key, Node)> = Vec::with_capacity(values.len() / 2);
    let mut merged = Vec::new();
    let mut lines = HashMap::new();
    let mut values = values.into_iter();
    while let (Some(key), Some(value)) = (values.next(), values.next()) {
        if matches!(&key.kind, Kind::Scalar { text, is_plain: true } if &**text == "<<") {
            collect_merged(&value, &mut merged)?;
            continue;
        }
        let name = key.text().map_err(|_| key.error(format!("a key must be a text, not {}", key.describe())))?.to_owned();
        if let Some(line) = lines.insert(name.clone(), key.position.line) {
            return Err(key.error(format!("mapping key {name:?} already defined at line {line}; join the two or delete one")));
        }
        entries.push((Key { position: key.position, name }, value));
    }
    *copied = merged.iter().map(|(key, _)| 2 + key.name.len() / BYTES_PER_NODE).sum();
    let mut known: HashSet<String> = lines.into_keys().collect();
    entries.extend(merged.into_iter().filter(|(key, _)| known.insert(key.name.clone())));
    Ok(Kind::Map(entries.into()))
}

fn collect_merged(value: &Node, merged: &mut Vec<(Key, Node)>) -> Result<(), YamlError> {
    let maps = if let Kind::List(maps) = &value.kind { &maps[..] } else { std::slice::from_ref(value) };
    for map in maps {
        let Kind::Map(entries) = &map.kind else { return Err(value.error("map merge requires map or sequence of maps as the value")) };
        merged.extend(entries.iter().cloned());
    }
    Ok(())
}
