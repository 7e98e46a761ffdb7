//! Bytes that report their release. hyper does not say when it has sent a frame, but it drops the frame then.

use bytes::Bytes;

/// Returns the same bytes without a copy. `release` is called when their last clone or slice is dropped.
pub fn on_release(bytes: impl AsRef<[u8]> + Send + 'static, release: impl FnOnce() + Send + 'static) -> Bytes {
    Bytes::from_owner(Owner { bytes, release: Some(release) })
}

struct Owner<B, F: FnOnce()> {
    bytes: B,
    release: Option<F>,
}

impl<B: AsRef<[u8]>, F: FnOnce()> AsRef<[u8]> for Owner<B, F> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

impl<B, F: FnOnce()> Drop for Owner<B, F> {
    fn drop(&mut self) {
        if let Some(release) = self.release.take() {
            release();
        }
    }
}
