//! Work that goes on when its caller is cancelled, without the cost of a task while the caller waits.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tokio::runtime::Handle;

/// Runs its work when it is polled. If it is dropped before the end, the work continues as a task.
pub struct Uncancellable<T: Send + 'static>(Option<BoxFuture<'static, T>>);

impl<T: Send + 'static> Uncancellable<T> {
    pub fn new(work: impl Future<Output = T> + Send + 'static) -> Uncancellable<T> {
        Uncancellable(Some(Box::pin(work)))
    }
}

impl<T: Send + 'static> Future for Uncancellable<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // Taken out, so that work that panics is not continued.
        let Some(mut work) = self.0.take() else { return Poll::Pending };
        let polled = work.as_mut().poll(context);
        if polled.is_pending() {
            self.0 = Some(work);
        }
        polled
    }
}

impl<T: Send + 'static> Drop for Uncancellable<T> {
    fn drop(&mut self) {
        if let Some(work) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(work);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn work_goes_on_when_its_caller_is_cancelled() {
        assert_eq!(Uncancellable::new(async { 7 }).await, 7);
        let ((go_on, may_go_on), (done, is_done)) = (oneshot::channel::<u32>(), oneshot::channel::<Option<u32>>());
        assert!(Uncancellable::new(async move { done.send(may_go_on.await.ok()) }).now_or_never().is_none());
        assert_eq!(go_on.send(7), Ok(()));
        assert_eq!(is_done.await, Ok(Some(7)));
    }
}
