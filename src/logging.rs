//! The node's own log: `tracing` events on standard error, as text or one JSON object a line.

use std::io::IsTerminal;

use tracing_subscriber::EnvFilter;

use crate::config::LogSettings;

/// Called once, before anything is logged.
pub fn start(settings: &LogSettings) {
    let filter = EnvFilter::new(&settings.level);
    // A failed write would be reported on standard error as well, which panics when that is a closed pipe or a full disk.
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).log_internal_errors(false);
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
}
