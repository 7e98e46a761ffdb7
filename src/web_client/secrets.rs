//! Secrets in files. They are read for every request, so that a new one takes effect at once.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use scraping::prometheus_config::{FilePath, Setting};
use tokio::sync::Semaphore;

use crate::system::blocking::run_in_slot;

/// Size limit for a secret or a certificate bundle.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The contents of `file` if it is set, otherwise `text`.
pub async fn text_or_file(text: &str, file: &FilePath) -> Result<String, String> {
    if file.is_zero() {
        return Ok(text.to_owned());
    }
    let path = file.0.clone();
    let content = with_files(move || read_file(&path)).await??;
    // Blanks and line breaks around it do not count.
    Ok(String::from_utf8_lossy(&content).trim().to_owned())
}

/// Runs work that reads configured files on one of a few blocking threads. Such a file may block for ever, and every request that times out
/// would leave one more thread behind.
pub(super) async fn with_files<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    static SLOTS: Semaphore = Semaphore::const_new(64);
    run_in_slot(&SLOTS, work).await.map_err(|error| error.to_string())
}

/// Blocks. Errors name the file.
pub fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    let mut content = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content));
    match read.map_err(|error| format!("read {}: {error}", path.display()))? as u64 {
        ..=FILE_BYTES_MAX => Ok(content),
        _ => Err(format!("{} has more than {FILE_BYTES_MAX} bytes", path.display())),
    }
}
