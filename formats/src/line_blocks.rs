//! Cuts a body that arrives in pieces into blocks of whole lines, so that a body of any length passes through bounded memory.

use std::borrow::Cow;

use crate::decode_error::{DecodeError, excerpt};

/// A block is emitted when it reaches this size.
const BLOCK_BYTES: usize = 2 << 20;
/// The longest line; VictoriaMetrics' own limit.
const LINE_BYTES_MAX: usize = 10 << 20;

/// Excel, PowerShell and .NET begin a text with a byte order mark.
pub fn without_byte_order_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

/// Converts a body whose lines end with a carriage return alone. Positions stay the same.
pub fn with_line_feeds(body: &[u8]) -> Cow<'_, [u8]> {
    // Otherwise a carriage return is rather a stray one within a single line.
    let has_lines = body.ends_with(b"\r") || without_byte_order_mark(body).starts_with(b"#");
    if !has_lines || body.trim_ascii_end().contains(&b'\n') {
        return Cow::Borrowed(body);
    }
    Cow::Owned(body.iter().map(|&byte| if byte == b'\r' { b'\n' } else { byte }).collect())
}

/// Some whole lines, and the number of the first one, from 1.
#[derive(Debug, PartialEq, Eq)]
pub struct Block {
    pub first_line: usize,
    pub bytes: Vec<u8>,
}

/// Whether quoted fields may contain line breaks, as in CSV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quotes {
    MeanNothing,
    HoldLineBreaks,
}

/// Buffers the input until it forms a block.
pub struct LineBlocks {
    quotes: Quotes,
    pending: Vec<u8>,
    /// How much of it has been searched for line breaks.
    searched: usize,
    is_quoted: bool,
    /// Whether the rest of a line that is too long is still to come.
    is_skipping: bool,
    /// The position after the last line break found.
    complete: usize,
    /// The number of line breaks, including quoted ones, for line numbers in errors.
    breaks_complete: usize,
    breaks: usize,
    first_line: usize,
}

impl LineBlocks {
    pub fn new(quotes: Quotes) -> LineBlocks {
        LineBlocks {
            quotes,
            pending: Vec::new(),
            searched: 0,
            is_quoted: false,
            is_skipping: false,
            complete: 0,
            breaks_complete: 0,
            breaks: 0,
            first_line: 1,
        }
    }

    /// Where the next plain bytes are appended.
    pub fn pending(&mut self) -> &mut Vec<u8> {
        &mut self.pending
    }

    /// The next block, if enough bytes are pending. A line that is too long is an error; later calls continue with the next line.
    pub fn next_block(&mut self) -> Result<Option<Block>, DecodeError> {
        self.skip_rest_of_line();
        if self.pending.len() < BLOCK_BYTES {
            return Ok(None);
        }
        self.search();
        if self.complete == 0 && self.pending.len() > LINE_BYTES_MAX {
            // No quoted field is that long: its closing quote is missing.
            self.is_quoted = false;
            let Some(last) = self.pending.iter().rposition(|&byte| byte == b'\n') else {
                let reason = format!("the line is longer than {LINE_BYTES_MAX} bytes; split it: {}", excerpt(&self.pending));
                (self.pending, self.searched, self.is_skipping) = (Vec::new(), 0, true);
                self.first_line += 1;
                return Err(DecodeError::Text { line: self.first_line - 1, reason });
            };
            (self.complete, self.breaks_complete) = (last + 1, self.breaks);
        }
        Ok((self.complete > 0).then(|| self.cut(self.complete)))
    }

    /// What is left when the body has ended.
    pub fn last_block(mut self) -> Option<Block> {
        self.skip_rest_of_line();
        let length = self.pending.len();
        (length > 0).then(|| self.cut(length))
    }

    fn skip_rest_of_line(&mut self) {
        if self.is_skipping {
            let end = self.pending.iter().position(|&byte| byte == b'\n');
            self.pending.drain(..end.map_or(self.pending.len(), |end| end + 1));
            self.is_skipping = end.is_none();
        }
    }

    fn search(&mut self) {
        for (position, &byte) in self.pending.iter().enumerate().skip(self.searched) {
            // Within an unquoted field, as in `5" disk`, a quote is an ordinary character.
            let may_open = || matches!(self.pending[..position].last(), None | Some(b',' | b'\n' | b'"'));
            match byte {
                b'"' if self.quotes == Quotes::HoldLineBreaks && (self.is_quoted || may_open()) => self.is_quoted = !self.is_quoted,
                b'\n' => {
                    self.breaks += 1;
                    if !self.is_quoted {
                        self.complete = position + 1;
                        self.breaks_complete = self.breaks;
                    }
                }
                _ => {}
            }
        }
        self.searched = self.pending.len();
    }

    fn cut(&mut self, length: usize) -> Block {
        let rest = self.pending.split_off(length);
        let block = Block { first_line: self.first_line, bytes: std::mem::replace(&mut self.pending, rest) };
        self.first_line += self.breaks_complete;
        self.breaks -= self.breaks_complete;
        self.breaks_complete = 0;
        self.searched = self.searched.saturating_sub(length);
        self.complete = 0;
        block
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn blocks(body: &[u8], piece: usize, quotes: Quotes) -> Vec<Block> {
        let mut lines = LineBlocks::new(quotes);
        let mut blocks = Vec::new();
        for piece in body.chunks(piece) {
            lines.pending().extend_from_slice(piece);
            blocks.extend(lines.next_block().expect("short lines"));
        }
        blocks.extend(lines.last_block());
        blocks
    }

    #[test]
    fn a_long_body_is_cut_between_lines() {
        let line = [b"x".repeat(999), b"\n".to_vec()].concat();
        let body = line.repeat(7000);
        let blocks = blocks(&body, 100_000, Quotes::MeanNothing);
        assert!(blocks.len() > 2);
        let mut expected_line = 1;
        for block in &blocks {
            assert_eq!(block.first_line, expected_line);
            assert_eq!(block.bytes.len() % 1000, 0, "whole lines");
            expected_line += block.bytes.len() / 1000;
        }
        assert_eq!(blocks.iter().map(|block| block.bytes.len()).sum::<usize>(), body.len());
    }

    #[test]
    fn a_line_without_an_end_is_refused_before_it_fills_memory() {
        let mut lines = LineBlocks::new(Quotes::MeanNothing);
        let mut refused = None;
        for _ in 0..20 {
            lines.pending().extend_from_slice(&vec![b'x'; 1 << 20]);
            if let Err(error) = lines.next_block() {
                refused = Some(error);
                break;
            }
        }
        assert!(matches!(refused, Some(DecodeError::Text { line: 1, .. })), "{refused:?}");
        lines.pending().extend_from_slice(b"its rest\nnext\n");
        assert_eq!(lines.last_block(), Some(Block { first_line: 2, bytes: b"next\n".to_vec() }));
    }

    #[test]
    fn a_stray_quote_does_not_join_all_later_rows() {
        for (first_row, bytes_max) in [("5\" disk\n", 2 * BLOCK_BYTES), ("\"disk\n", 2 * LINE_BYTES_MAX)] {
            let body = [first_row.as_bytes().to_vec(), [b"x".repeat(999), b"\n".to_vec()].concat().repeat(14_000)].concat();
            let blocks = blocks(&body, 100_000, Quotes::HoldLineBreaks);
            assert!(blocks.len() > 2 && blocks.iter().all(|block| block.bytes.ends_with(b"\n") && block.bytes.len() < bytes_max));
            assert_eq!(blocks.iter().map(|block| block.bytes.len()).sum::<usize>(), body.len());
        }
    }

    proptest! {
        // Each case is megabytes.
        #![proptest_config(ProptestConfig::with_cases(8))]

        #[test]
        fn quoted_line_breaks_stay_inside_a_block(rows in prop::collection::vec("[a\n]{0,3}", 1..5), piece in 1000usize..300_000) {
            let row: String = rows.iter().map(|text| format!("\"{text}\",")).collect::<String>() + "\n";
            let body = row.repeat((5 << 20) / row.len());
            let blocks = blocks(body.as_bytes(), piece, Quotes::HoldLineBreaks);
            let mut line = 1;
            for block in &blocks {
                prop_assert_eq!(block.first_line, line);
                prop_assert!(block.bytes.len() % row.len() == 0);
                line += block.bytes.iter().filter(|&&byte| byte == b'\n').count();
            }
            prop_assert_eq!(blocks.iter().map(|block| block.bytes.len()).sum::<usize>(), body.len());
        }
    }
}
