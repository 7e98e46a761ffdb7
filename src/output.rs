//! `print!`, `println!` and `eprintln!` for the whole crate, in place of the standard ones, which panic on a closed pipe.
//!
//! After `tern … | head`, a command does its work to the end and keeps its exit code. The default action of SIGPIPE would stop a backup or
//! a recovery halfway, and would also end a command whose connection to a node breaks.

use std::fmt::Arguments;
use std::io::{ErrorKind, Write};

/// Writes to standard output. Any failure other than a closed pipe, such as a full disk, ends the process with 1.
pub fn to_stdout(text: Arguments) {
    let mut stdout = std::io::stdout().lock();
    if let Err(error) = stdout.write_fmt(text).and_then(|()| stdout.flush())
        && error.kind() != ErrorKind::BrokenPipe
    {
        to_stderr(format_args!("tern: write to standard output: {error}\n"));
        crate::exit::leave(1);
    }
}

/// Writes to standard error. A failure is ignored, because it cannot be reported.
pub fn to_stderr(text: Arguments) {
    let _ = std::io::stderr().write_fmt(text);
}

macro_rules! print {
    ($($text:tt)+) => { $crate::output::to_stdout(format_args!($($text)+)) };
}

macro_rules! println {
    () => { print!("\n") };
    ($($text:tt)+) => { print!("{}\n", format_args!($($text)+)) };
}

macro_rules! eprintln {
    ($($text:tt)+) => { $crate::output::to_stderr(format_args!("{}\n", format_args!($($text)+))) };
}
