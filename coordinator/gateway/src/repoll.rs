//! Polls a future again at once if it has woken itself.
//!
//! hyper wakes a connection's own task when it hands over a request's body. Tokio takes that for a
//! yield, and wakes another thread to continue the task, which would delay every request.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;

/// After this many polls in a row, other tasks get their turn.
const MAX_POLLS: usize = 3;

enum Phase {
    Polling,
    Woken,
    Waiting(Waker),
}

struct Signal(Mutex<Phase>);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        let before = std::mem::replace(&mut *self.0.lock(), Phase::Woken);
        if let Phase::Waiting(task) = before {
            task.wake();
        }
    }
}

pub(crate) async fn repoll<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let signal = Arc::new(Signal(Mutex::new(Phase::Polling)));
    let waker = Waker::from(Arc::clone(&signal));
    let poll = |context: &mut Context<'_>| {
        for _ in 0..MAX_POLLS {
            *signal.0.lock() = Phase::Polling;
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Poll::Ready(output);
            }
            let mut phase = signal.0.lock();
            if matches!(*phase, Phase::Polling) {
                *phase = Phase::Waiting(context.waker().clone());
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    };
    std::future::poll_fn(poll).await
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn waking_itself(mut times: usize) -> impl Future<Output = ()> {
        std::future::poll_fn(move |context| {
            let Some(left) = times.checked_sub(1) else { return Poll::Ready(()) };
            times = left;
            context.waker().wake_by_ref();
            Poll::Pending
        })
    }

    #[tokio::test]
    async fn a_future_yields_only_if_it_keeps_waking_itself_and_no_wake_is_lost() {
        assert!(repoll(waking_itself(MAX_POLLS - 1)).now_or_never().is_some());
        assert!(repoll(waking_itself(MAX_POLLS)).now_or_never().is_none());
        repoll(waking_itself(100)).await;
        repoll(tokio::time::sleep(std::time::Duration::from_millis(1))).await;
    }
}
