//! Writes JSON to a response in pieces. Only the response's stream counts memory, and one series can be gigabytes of text.

use std::io::{self, Write};

use model::labels::Labels;

/// Bytes collected before they go to the stream.
const PIECE_BYTES: usize = 32 * 1024;

/// Collects JSON, and hands each full piece to a stream. All errors are the stream's.
pub struct JsonWriter<'a> {
    out: &'a mut dyn Write,
    /// For values of bounded size.
    pub buffer: Vec<u8>,
}

impl<'a> JsonWriter<'a> {
    pub fn new(out: &'a mut dyn Write) -> Self {
        Self { out, buffer: Vec::new() }
    }

    /// Appends a few bytes as they are.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// `[…]`
    pub fn list<T>(&mut self, items: impl IntoIterator<Item = T>, write: impl FnMut(&mut Self, T) -> io::Result<()>) -> io::Result<()> {
        self.between(*b"[]", items, write)
    }

    /// `[…]` of items of bounded size.
    pub fn plain_list<T>(&mut self, items: impl IntoIterator<Item = T>, mut push: impl FnMut(&mut Vec<u8>, T)) -> io::Result<()> {
        self.list(items, |json, item| {
            push(&mut json.buffer, item);
            Ok(())
        })
    }

    /// `{…}`; `write` writes a name, a colon and a value.
    pub fn object<T>(&mut self, items: impl IntoIterator<Item = T>, write: impl FnMut(&mut Self, T) -> io::Result<()>) -> io::Result<()> {
        self.between(*b"{}", items, write)
    }

    /// `{"__name__":"up","job":"x"}`
    pub fn labels(&mut self, labels: &Labels) -> io::Result<()> {
        self.object(labels.iter(), |json, label| json.pair(&label.name, &label.value))
    }

    /// `"job":"x"`
    pub fn pair(&mut self, name: &str, value: &str) -> io::Result<()> {
        self.text(name)?;
        self.buffer.push(b':');
        self.text(value)
    }

    /// A string of any length.
    pub fn text(&mut self, mut text: &str) -> io::Result<()> {
        self.buffer.push(b'"');
        while text.len() > PIECE_BYTES {
            let (piece, rest) = text.split_at(text.floor_char_boundary(PIECE_BYTES));
            push_escaped(&mut self.buffer, piece);
            self.flush_if_full()?;
            text = rest;
        }
        push_escaped(&mut self.buffer, text);
        self.buffer.push(b'"');
        Ok(())
    }

    /// Writes what is left.
    pub fn finish(self) -> io::Result<()> {
        self.out.write_all(&self.buffer)
    }

    fn between<T>(
        &mut self,
        [open, close]: [u8; 2],
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T) -> io::Result<()>,
    ) -> io::Result<()> {
        self.buffer.push(open);
        for (at, item) in items.into_iter().enumerate() {
            if at > 0 {
                self.buffer.push(b',');
            }
            write(self, item)?;
            self.flush_if_full()?;
        }
        self.buffer.push(close);
        Ok(())
    }

    #[inline]
    fn flush_if_full(&mut self) -> io::Result<()> {
        if self.buffer.len() >= PIECE_BYTES {
            self.out.write_all(&self.buffer)?;
            self.buffer.clear();
        }
        Ok(())
    }
}

/// Appends `"job":"x"` for a stored label, whose length is bounded.
pub fn push_pair(out: &mut Vec<u8>, name: &str, value: &str) {
    out.push(b'"');
    push_escaped(out, name);
    out.extend_from_slice(b"\":\"");
    push_escaped(out, value);
    out.push(b'"');
}

/// Appends the inside of a JSON string. Almost no label needs escaping, which one pass over the bytes detects.
fn push_escaped(out: &mut Vec<u8>, text: &str) {
    if text.bytes().all(|byte| byte >= 0x20 && byte != b'"' && byte != b'\\') {
        return out.extend_from_slice(text.as_bytes());
    }
    let quoted = serde_json::Value::from(text).to_string();
    out.extend_from_slice(&quoted.as_bytes()[1..quoted.len() - 1]);
}
