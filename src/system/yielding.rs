//! Keeps an outgoing connection from taking its thread, whatever its server sends.
//!
//! Tokio gives every task one poll in a round, however long that takes, and what a byte costs in TLS or HTTP is up to the server. So a poll
//! reads only a few bytes ([`in_pieces`]), and a task whose poll was slow all the same sits out as many rounds ([`by_cpu_time`]).

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::cpu_time::CpuTimer;

/// This much counts as one operation, so that other tasks run after 16 KiB.
const OPERATION_BYTES: usize = 128;
/// A task's CPU time in one round. An ordinary piece takes a tenth of it.
const QUANTUM: Duration = Duration::from_micros(500);

struct Pieces<R>(R);

/// The same socket, with reads that yield after each piece. It belongs below TLS, not all of whose bytes reach the protocol above.
pub fn in_pieces(socket: impl AsyncRead + AsyncWrite) -> impl AsyncRead + AsyncWrite + Unpin {
    let (reader, writer) = tokio::io::split(socket);
    tokio::io::join(Pieces(reader), writer)
}

impl<R: AsyncRead + Unpin> AsyncRead for Pieces<R> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(context, buffer))?;
        tls::spend_budget(context, (buffer.filled().len() - before) / OPERATION_BYTES);
        Poll::Ready(Ok(()))
    }
}

/// Runs `task`, which skips a round of its runtime for each [`QUANTUM`] of a poll (deficit round robin). On an idle thread a round takes
/// microseconds.
pub async fn by_cpu_time<F: Future + Unpin>(mut task: F) -> F::Output {
    let mut rounds = 0;
    let polling = poll_fn(|context| {
        if rounds > 0 {
            rounds -= 1;
            // Unlike a plain wake-up, this lets the runtime look at its sockets and timers.
            ready!(pin!(tokio::task::yield_now()).poll(context));
        }
        let timer = CpuTimer::start();
        let poll = Pin::new(&mut task).poll(context);
        rounds = timer.elapsed().as_micros() / QUANTUM.as_micros();
        poll
    });
    polling.await
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn a_socket_that_always_has_bytes_is_pending_until_its_task_yields() {
        let mut stream = in_pieces(tokio::io::join(tokio::io::repeat(2), tokio::io::sink()));
        for _ in 0..2 {
            assert_eq!((0..100).filter(|_| stream.read(&mut [0; 4096]).now_or_never().is_some()).count(), 4);
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn other_tasks_get_a_round_for_each_quantum_of_a_slow_poll() {
        let slow = tokio::spawn(by_cpu_time(Box::pin(async {
            let compute = |timer: CpuTimer| while !timer.exceeds(40 * QUANTUM) {};
            compute(CpuTimer::start());
            tokio::task::yield_now().await;
        })));
        let mut rounds = 0;
        while !slow.is_finished() {
            rounds += 1;
            tokio::task::yield_now().await;
        }
        assert!(rounds >= 40, "{rounds}");
    }
}
