//! The events of libyaml's parser, as safe values.
//!
//! Go's YAML library is a port of libyaml, and the files of Prometheus and Alertmanager rely on what it accepts beyond the specification: a
//! quoted string or a flow map may continue at any indentation. Parsers that keep to YAML 1.2 refuse those files. `unsafe-libyaml` is
//! libyaml translated to Rust and has a C interface; all `unsafe` of this crate is in this file.

use std::ffi::{CStr, c_char};
use std::mem::MaybeUninit;

use unsafe_libyaml as unsafe_yaml;

use super::error::{Position, YamlError};

/// A parser event. An anchor is empty if there is none.
pub enum Event {
    StreamStart,
    StreamEnd,
    DocumentStart,
    DocumentEnd,
    Alias(String),
    /// `tag` is in full (`tag:yaml.org,2002:str`), or empty.
    Scalar {
        text: String,
        style: Style,
        anchor: String,
        tag: String,
    },
    ListStart {
        anchor: String,
    },
    MapStart {
        anchor: String,
    },
    /// The end of a list or a map.
    End,
}

/// How a scalar is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Style {
    Plain,
    DoubleQuoted,
    /// In single quotes, or as a block.
    Other,
}

/// Reads one text.
pub struct Parser<'t> {
    /// From `Box::into_raw`, and initialised. It points to itself and into `text`, so it never moves.
    state: *mut unsafe_yaml::yaml_parser_t,
    text: &'t str,
}

impl<'t> Parser<'t> {
    pub fn new(text: &'t str) -> Parser<'t> {
        let state = Box::into_raw(Box::<unsafe_yaml::yaml_parser_t>::new_uninit()).cast::<unsafe_yaml::yaml_parser_t>();
        // SAFETY: `state` has room for a parser, which the first call fills. `text` outlives the parser.
        unsafe {
            assert!(unsafe_yaml::yaml_parser_initialize(state).ok, "initialising fails only by aborting for lack of memory");
            unsafe_yaml::yaml_parser_set_encoding(state, unsafe_yaml::YAML_UTF8_ENCODING);
            unsafe_yaml::yaml_parser_set_input_string(state, text.as_ptr(), text.len() as u64);
        }
        Parser { state, text }
    }

    /// The next event and where it begins. After the end of the text or an error, every call gives `StreamEnd`.
    pub fn next(&mut self) -> Result<(Event, Position), YamlError> {
        let mut event = MaybeUninit::<unsafe_yaml::yaml_event_t>::uninit();
        // SAFETY: the parser is initialised. On success it has filled `event`, which is copied and then freed once.
        unsafe {
            if !unsafe_yaml::yaml_parser_parse(self.state, event.as_mut_ptr()).ok {
                return Err(self.error());
            }
            let raw = event.assume_init_ref();
            let copied = (copy(raw), position(raw.start_mark));
            unsafe_yaml::yaml_event_delete(event.as_mut_ptr());
            Ok(copied)
        }
    }

    fn error(&self) -> YamlError {
        // SAFETY: the parser is initialised and not running; its messages are static C strings or null.
        let (state, problem, context) = unsafe {
            let state = &*self.state;
            (state, string(state.problem.cast()), string(state.context.cast()))
        };
        if state.error == unsafe_yaml::YAML_READER_ERROR {
            let place = Position::of_offset(self.text.as_bytes(), state.problem_offset as usize);
            return YamlError::new(place, format!("this is no valid YAML: {problem}"));
        }
        let begun = if context.is_empty() { context } else { format!(" {context} that begins in line {}", state.context_mark.line + 1) };
        YamlError::new(position(state.problem_mark), format!("this is no valid YAML: {problem}{begun}"))
    }
}

impl Drop for Parser<'_> {
    fn drop(&mut self) {
        // SAFETY: `state` is what `new` made, and is not used again.
        unsafe {
            unsafe_yaml::yaml_parser_delete(self.state);
            drop(Box::from_raw(self.state.cast::<MaybeUninit<unsafe_yaml::yaml_parser_t>>()));
        }
    }
}

fn position(mark: unsafe_yaml::yaml_mark_t) -> Position {
    Position { line: mark.line as usize + 1, column: mark.column as usize + 1 }
}

/// # Safety
/// `event` is as the parser has filled it.
unsafe fn copy(event: &unsafe_yaml::yaml_event_t) -> Event {
    // SAFETY: the type says which member of the union is set. A scalar's value is never null and has `length` bytes.
    unsafe {
        match event.type_ {
            unsafe_yaml::YAML_STREAM_START_EVENT => Event::StreamStart,
            unsafe_yaml::YAML_DOCUMENT_START_EVENT => Event::DocumentStart,
            unsafe_yaml::YAML_DOCUMENT_END_EVENT => Event::DocumentEnd,
            unsafe_yaml::YAML_ALIAS_EVENT => Event::Alias(string(event.data.alias.anchor.cast())),
            unsafe_yaml::YAML_SCALAR_EVENT => {
                let scalar = &event.data.scalar;
                let text = String::from_utf8_lossy(std::slice::from_raw_parts(scalar.value, scalar.length as usize)).into_owned();
                let style = match scalar.style {
                    unsafe_yaml::YAML_PLAIN_SCALAR_STYLE => Style::Plain,
                    unsafe_yaml::YAML_DOUBLE_QUOTED_SCALAR_STYLE => Style::DoubleQuoted,
                    _ => Style::Other,
                };
                Event::Scalar { text, style, anchor: string(scalar.anchor.cast()), tag: string(scalar.tag.cast()) }
            }
            unsafe_yaml::YAML_SEQUENCE_START_EVENT => Event::ListStart { anchor: string(event.data.sequence_start.anchor.cast()) },
            unsafe_yaml::YAML_MAPPING_START_EVENT => Event::MapStart { anchor: string(event.data.mapping_start.anchor.cast()) },
            unsafe_yaml::YAML_SEQUENCE_END_EVENT | unsafe_yaml::YAML_MAPPING_END_EVENT => Event::End,
            _ => Event::StreamEnd,
        }
    }
}

/// # Safety
/// `text` is null, which gives the empty text, or ends with a zero byte.
unsafe fn string(text: *const c_char) -> String {
    // SAFETY: as the caller promises.
    if text.is_null() { String::new() } else { unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned() }
}
