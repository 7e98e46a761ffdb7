//! PromQL, compatible with Prometheus 3: lexer, parser, printer, engine.

pub mod position;
pub mod value_type;
pub mod operator;
pub mod token;
pub mod lexer;
pub mod literal;
pub mod function_signatures;
pub mod ast;
pub mod printer;
pub mod annotations;
pub mod parser;
pub mod value;
pub mod subplan;
pub mod source;
pub mod memory_source;
pub mod engine;
pub mod testlang;

pub use parser::{ParseErrors, ParserOptions, parse};
pub use printer::json::ast_json;
pub use printer::pretty::pretty;
