//! The node's own log: `tracing` events on standard error, as text or one JSON object a line.

use std::io::{self, IsTerminal, Write};

use serde_json::{Map, Value};
use tracing_subscriber::EnvFilter;

use crate::config::LogSettings;

/// Events quote what clients, targets and discovery have sent, which must not fill the disk.
const LINE_BYTES_MAX: usize = 32 << 10;
/// In a longer line of JSON, each field keeps this much.
const FIELD_BYTES_MAX: usize = 4 << 10;

/// Called once, before anything is logged.
pub fn start(settings: &LogSettings) {
    let filter = EnvFilter::new(&settings.level);
    // A failed write would be reported on standard error as well, which panics when that is a closed pipe or a full disk.
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| ShortLines(io::stderr())).log_internal_errors(false);
    if settings.json {
        builder.json().flatten_event(true).init();
    } else {
        builder.with_ansi(std::io::stderr().is_terminal()).init();
    }
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !panic.payload_as_str().is_some_and(is_from_shutdown) {
            default_hook(panic);
            tracing::error!(%panic, "panic");
        }
    }));
}

/// Truncates long lines. Each write must be one event, as those of `tracing_subscriber` are.
struct ShortLines<W>(W);

impl<W: Write> Write for ShortLines<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match line.len() <= LINE_BYTES_MAX {
            true => self.0.write_all(line)?,
            false => self.0.write_all(truncated_event(&String::from_utf8_lossy(line)).as_bytes())?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// JSON stays valid.
fn truncated_event(line: &str) -> String {
    let Ok(mut fields) = serde_json::from_str::<Map<String, Value>>(line) else { return truncated(line, LINE_BYTES_MAX) };
    for field in fields.values_mut() {
        if let Some(text) = field.as_str().filter(|text| text.len() > FIELD_BYTES_MAX) {
            *field = truncated(text, FIELD_BYTES_MAX).into();
        }
    }
    format!("{}\n", Value::Object(fields))
}

/// Keeps the start and the end, where errors name their cause. `text` has at least `bytes_max`.
fn truncated(text: &str, bytes_max: usize) -> String {
    let (from, to) = (text.floor_char_boundary(bytes_max / 2), text.ceil_char_boundary(text.len() - bytes_max / 2));
    format!("{}[{} bytes truncated]{}", &text[..from], to - from, &text[to..])
}

/// Tokio ends a blocking thread with a panic if it waits for a timer while the runtime shuts down. That happens only when the process
/// exits, to requests that nobody waits for any more, so it is no fault to report.
fn is_from_shutdown(message: &str) -> bool {
    message == "A Tokio 1.x context was found, but it is being shutdown."
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_panic_of_a_timer_at_shutdown_is_recognized() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
        let handle = runtime.handle().clone();
        runtime.shutdown_timeout(Duration::from_secs(60));
        let waiting = std::thread::spawn(move || handle.block_on(async { tokio::time::sleep(Duration::from_secs(60)).await }));
        let panic = waiting.join().unwrap_err();
        let message = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
        assert!(message.is_some_and(is_from_shutdown), "{message:?}");
    }

    #[test]
    fn a_long_event_is_one_short_line_in_either_format() {
        for is_json in [false, true] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let builder = tracing_subscriber::fmt().with_writer(std::sync::Mutex::new(ShortLines(file.reopen().unwrap())));
            let log: tracing::Dispatch = if is_json { builder.json().flatten_event(true).into() } else { builder.into() };
            tracing::dispatcher::with_default(&log, || tracing::warn!(url = "€".repeat(500_000), error = "refused", "not sent"));
            let line = std::fs::read_to_string(file.path()).unwrap();
            assert!(line.len() < LINE_BYTES_MAX + 100 && line.find('\n') == Some(line.len() - 1), "{}", line.len());
            assert!(line.contains("not sent") && line.contains("refused"));
            assert_eq!(serde_json::from_str::<Value>(&line).is_ok(), is_json);
        }
    }
}
