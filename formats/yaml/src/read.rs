//! From text to tree.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use base64::Engine;
use saphyr_parser::{Event, Marker, Parser, ScalarStyle, Span, Tag};

use super::error::{Position, YamlError};
use super::node::{Key, Kind, Node};

/// The longest text that is read.
const TEXT_BYTES_MAX: usize = 64 << 20;
/// How deep lists and maps may be nested.
const DEPTH_MAX: usize = 64;
/// The most values of a document. An alias counts as often as it is used, so that a few lines cannot stand
/// for billions.
const NODES_MAX: usize = 2_000_000;
/// A short document may have fewer: so many, and so many more for each of its bytes.
const NODES_MIN: usize = 100_000;
const NODES_PER_BYTE: usize = 4;
/// Bytes of a long text that count as a value, for aliases repeat texts too.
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

/// Reads a text. What follows the first document is not looked at.
pub fn load(text: &str) -> Result<Documents, YamlError> {
    let begin = Position { line: 1, column: 1 };
    if text.len() > TEXT_BYTES_MAX {
        return Err(YamlError::new(begin, format!("the text is longer than {TEXT_BYTES_MAX} bytes")));
    }
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let empty = || Node { position: begin, kind: Kind::Null };
    let mut builder = Builder { nodes_max: NODES_MAX.min(NODES_MIN + NODES_PER_BYTE * text.len()), ..Builder::default() };
    let mut first = None;
    for item in Parser::new_from_str(text) {
        let (event, span) = match item {
            Ok(item) => item,
            Err(_) if first.is_some() => break,
            Err(error) => return Err(YamlError::new(position_of(error.marker()), format!("this is no valid YAML: {}", error.info()))),
        };
        match event {
            Event::DocumentStart(_) if first.is_some() => {
                return Ok(Documents { first: first.unwrap_or_else(empty), second: Some(position(&span)) });
            }
            Event::DocumentEnd => first = first.or(Some(builder.root.take().unwrap_or_else(empty))),
            event => builder.take(event, position(&span))?,
        }
    }
    Ok(Documents { first: first.unwrap_or_else(empty), second: None })
}

fn position(span: &Span) -> Position {
    position_of(&span.start)
}

fn position_of(marker: &Marker) -> Position {
    Position { line: marker.line(), column: marker.col() + 1 }
}

/// A list or map that is not complete. The values of a map are keys and values by turns.
struct Open {
    position: Position,
    is_map: bool,
    anchor: usize,
    /// How many nodes there were before it.
    nodes_before: usize,
    values: Vec<Node>,
}

#[derive(Default)]
struct Builder {
    open: Vec<Open>,
    /// By the number that the parser gives to anchors (0 is none), with how many nodes they count for.
    anchors: HashMap<usize, (Node, usize)>,
    root: Option<Node>,
    nodes: usize,
    nodes_max: usize,
}

impl Builder {
    fn take(&mut self, event: Event<'_>, position: Position) -> Result<(), YamlError> {
        let nodes_before = self.nodes;
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let kind = scalar(&text, style, tag.as_deref()).map_err(|message| YamlError::new(position, message))?;
                self.count(1 + text.len() / BYTES_PER_NODE, position)?;
                self.add(Node { position, kind }, anchor, nodes_before);
            }
            Event::Alias(anchor) => {
                let Some((node, nodes)) = self.anchors.get(&anchor) else {
                    return Err(YamlError::new(position, "the alias names a value that is not complete; it cannot hold itself"));
                };
                let (node, nodes) = (Node { position, kind: node.kind.clone() }, *nodes);
                self.count(nodes, position)?;
                self.add(node, 0, nodes_before);
            }
            Event::SequenceStart(anchor, _) => self.begin(position, false, anchor)?,
            Event::MappingStart(anchor, _) => self.begin(position, true, anchor)?,
            Event::SequenceEnd | Event::MappingEnd => self.end()?,
            _ => {}
        }
        Ok(())
    }

    fn count(&mut self, nodes: usize, position: Position) -> Result<(), YamlError> {
        self.nodes = self.nodes.saturating_add(nodes);
        let message = || format!("the document has more than {} values, aliases counted in full", self.nodes_max);
        if self.nodes > self.nodes_max { Err(YamlError::new(position, message())) } else { Ok(()) }
    }

    fn begin(&mut self, position: Position, is_map: bool, anchor: usize) -> Result<(), YamlError> {
        if self.open.len() >= DEPTH_MAX {
            return Err(YamlError::new(position, format!("more than {DEPTH_MAX} lists and maps inside each other")));
        }
        let nodes_before = self.nodes;
        self.open.push(Open { position, is_map, anchor, nodes_before, values: Vec::new() });
        self.count(1, position)
    }

    fn end(&mut self) -> Result<(), YamlError> {
        let Some(open) = self.open.pop() else { return Ok(()) };
        let kind = if open.is_map { map(open.values)? } else { Kind::List(open.values.into()) };
        self.add(Node { position: open.position, kind }, open.anchor, open.nodes_before);
        Ok(())
    }

    fn add(&mut self, node: Node, anchor: usize, nodes_before: usize) {
        if anchor != 0 {
            self.anchors.insert(anchor, (node.clone(), self.nodes - nodes_before));
        }
        match self.open.last_mut() {
            Some(open) => open.values.push(node),
            None => self.root = Some(node),
        }
    }
}

fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Result<Kind, &'static str> {
    if tag.is_some_and(|tag| tag.is_yaml_core_schema() && tag.suffix == "binary") {
        let compact: String = text.split_ascii_whitespace().collect();
        let bytes = base64::engine::general_purpose::STANDARD.decode(compact).map_err(|_| "a value marked as !!binary must be base64")?;
        let text = String::from_utf8(bytes).map_err(|_| "a value marked as !!binary must be UTF-8 when it is decoded")?;
        return Ok(Kind::Scalar { text: text.into(), is_plain: false });
    }
    let is_plain = style == ScalarStyle::Plain && tag.is_none_or(|tag| tag.suffix != "str");
    let is_null = is_plain && matches!(text, "" | "~" | "null" | "Null" | "NULL");
    Ok(if is_null { Kind::Null } else { Kind::Scalar { text: Arc::from(text), is_plain } })
}

/// A map of keys and values by turns. Keys of its own win over merged ones, earlier merged ones over later
/// ones.
fn map(values: Vec<Node>) -> Result<Kind, YamlError> {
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
