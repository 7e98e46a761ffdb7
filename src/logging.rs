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
        default_hook(panic);
        tracing::error!(%panic, "panic");
    }));
}
