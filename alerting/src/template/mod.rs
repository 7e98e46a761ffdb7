//! Go's `text/template` as people use it in rules and notifications.
//!
//! [`Templates`] holds named templates and the functions they may call; a text is parsed once into a [`Template`] and rendered as often as
//! needed. Templates come from users: parsing and rendering are bounded, and nothing here panics on them.

mod layout;
mod time;
mod value;
mod tree;
mod error;
mod print;
mod escape;
mod html;
mod json;
mod context;
mod lexer;
mod parser;
mod functions;
mod methods;
mod templates;
mod evaluator;
mod render;

pub use context::{Checkpoint, Context, Escaping, Limits, PARSED_BYTES_PER_BYTE, Query, RouteLabels, SharedBudget, is_too_large};
pub use error::TemplateError;
pub use escape::{path_escape, url_query};
pub use functions::{Call, Function, FunctionTable, table_link};
pub use templates::{Template, Templates};
pub use time::{Named, Time};
pub use value::{List, Map, Record, SafeKind, TemplateAlert, TemplateSample, Value};

pub use crate::zone::Zone;
