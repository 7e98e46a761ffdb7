//! The responses to a list and to a watch. Source: <https://kubernetes.io/docs/reference/using-api/api-concepts/>

use crate::discovery::json::{DiscoveryError, Nesting, raw_field, raw_text};
use crate::discovery::limits::DiscoveryBudget;

use super::object::Item;

/// Reads a list as it arrives. It holds one object at a time, so a list may have any length.
#[derive(Default)]
pub struct ListReader {
    nesting: Nesting,
    /// The response so far, without the content of `items`, which is its only field that is a list.
    envelope: Vec<u8>,
    is_in_items: bool,
    unfinished_item: Vec<u8>,
}

impl ListReader {
    /// Takes the next bytes of the response, and calls `each` with the objects that end in them.
    pub fn push(&mut self, piece: &[u8], budget: DiscoveryBudget, mut each: impl FnMut(Item)) {
        for &byte in piece {
            let before = self.nesting.depth;
            self.nesting.push(byte);
            let depth = self.nesting.depth;
            if !self.is_in_items || depth < 2 {
                self.envelope.push(byte);
                self.is_in_items = (before, byte, depth) == (1, b'[', 2);
            } else if before.max(depth) > 2 {
                self.unfinished_item.push(byte);
                if depth == 2 {
                    each(Item::read(&std::mem::take(&mut self.unfinished_item), budget));
                }
            }
        }
    }

    /// The bytes that it holds. The caller must limit them.
    pub fn bytes(&self) -> usize {
        self.envelope.len() + self.unfinished_item.len()
    }

    /// The resource version to watch from. Fails if the response was cut off, or was no list.
    pub fn finish(self) -> Result<String, DiscoveryError> {
        match raw_field(&self.envelope, "items").map(<[u8]>::trim_ascii) {
            _ if self.nesting.depth != 0 => Err(DiscoveryError("the list is cut off".to_owned())),
            Some(b"[]" | b"null") => Ok(raw_text(&self.envelope, &["metadata", "resourceVersion"])),
            _ => Err(DiscoveryError(format!("the API server answered no list: {:.1024}", raw_text(&self.envelope, &["message"])))),
        }
    }
}

/// A watch event.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// The object is new or different.
    Changed(Item),
    Deleted(Item),
    /// Only the resource version advanced.
    Bookmark,
    /// The version is too old: list again.
    Expired,
}

impl Event {
    /// Reads one line of a watch. Also returns the resource version to continue from.
    pub fn read(line: &[u8], budget: DiscoveryBudget) -> Result<(Event, String), DiscoveryError> {
        let object = raw_field(line, "object").ok_or_else(|| DiscoveryError("the line of the watch has no object".to_owned()))?;
        let event = match raw_text(line, &["type"]).as_str() {
            "ADDED" | "MODIFIED" => Event::Changed(Item::read(object, budget)),
            "DELETED" => Event::Deleted(Item::read(object, budget)),
            "BOOKMARK" => Event::Bookmark,
            "ERROR" if raw_field(object, "code").is_some_and(|code| code.trim_ascii() == b"410") => Event::Expired,
            "ERROR" => return Err(DiscoveryError(format!("the API server ended the watch: {:.1024}", raw_text(object, &["message"])))),
            other => return Err(DiscoveryError(format!("the API server sent the unknown event \"{other:.200}\""))),
        };
        Ok((event, raw_text(object, &["metadata", "resourceVersion"])))
    }
}
