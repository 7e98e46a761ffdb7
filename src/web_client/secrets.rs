//! Secrets in files. They are read for every request, so that a new one takes effect at once.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use scraping::prometheus_config::{FilePath, Setting};
use tokio::sync::Semaphore;

use crate::system::blocking::spawn_blocking;
use crate::system::mutex::Mutex;

/// Size limit for a secret or a certificate bundle.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// How many threads may read the same file.
const READS_AT_ONCE: usize = 4;

/// The contents of `file` if it is set, otherwise `text`.
pub async fn text_or_file(text: &str, file: &FilePath) -> Result<String, String> {
    if file.is_zero() {
        return Ok(text.to_owned());
    }
    let path = file.0.clone();
    let content = with_files(vec![path.clone()], move || read_file(&path)).await??;
    // Blanks and line breaks around it do not count.
    Ok(String::from_utf8_lossy(&content).trim().to_owned())
}

/// Runs work that reads these files on a blocking thread. A file may block for ever, and every request that times out would leave one more
/// thread behind. So the same files have [`READS_AT_ONCE`] threads at most, and other files are not affected.
pub(super) async fn with_files<T: Send + 'static>(files: Vec<PathBuf>, work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    static IN_USE: Mutex<BTreeMap<Vec<PathBuf>, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());
    let slots = {
        let mut in_use = IN_USE.lock();
        if !in_use.contains_key(&files) {
            in_use.retain(|_, slots| Arc::strong_count(slots) > 1);
        }
        Arc::clone(in_use.entry(files).or_insert_with(|| Arc::new(Semaphore::new(READS_AT_ONCE))))
    };
    let permit = slots.acquire_owned().await;
    let reading = spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    reading.await.map_err(|error| error.to_string())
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
