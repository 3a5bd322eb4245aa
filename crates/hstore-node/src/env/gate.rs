//! Suspends all tasks of a node, like `SIGSTOP`. Only the simulator uses this.
//!
//! Invariants:
//! - Tasks woken while the gate is closed, including by timers, run only when it opens, in the
//!   order they were woken.
//! - Tasks spawned by a gated task inherit its gate.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::future::BoxFuture;

use crate::sync::Mutex;

tokio::task_local! {
    static CURRENT: Gate;
}

/// Suspends tasks while closed. Initially open; clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Gate {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    closed: bool,
    /// Tasks woken while the gate was closed.
    waiting: Vec<Waker>,
}

impl Gate {
    /// Suspends all gated tasks.
    pub fn close(&self) {
        self.state.lock().closed = true;
    }

    /// Resumes all gated tasks.
    pub fn open(&self) {
        let waiting = {
            let mut state = self.state.lock();
            state.closed = false;
            std::mem::take(&mut state.waiting)
        };
        for waker in waiting {
            waker.wake();
        }
    }

    /// Returns the current task's gate, if any.
    pub(crate) fn current() -> Option<Gate> {
        CURRENT.try_with(Gate::clone).ok()
    }

    /// Runs `future`, polling it only while the gate is open.
    pub(crate) async fn run<F: Future>(self, future: F) -> F::Output {
        let gate = self.clone();
        let gated = async move {
            let mut future = pin!(future);
            poll_fn(|context| {
                std::task::ready!(self.poll_open(context));
                future.as_mut().poll(context)
            })
            .await
        };
        CURRENT.scope(gate, gated).await
    }

    /// Puts `task` behind the gate, if there is one.
    pub(crate) fn wrap<T: 'static>(
        gate: Option<Gate>,
        task: BoxFuture<'static, T>,
    ) -> BoxFuture<'static, T> {
        match gate {
            Some(gate) => Box::pin(gate.run(task)),
            None => task,
        }
    }

    /// Runs `future` ungated, but gates the tasks that it spawns.
    pub(crate) async fn scope<F: Future>(self, future: F) -> F::Output {
        CURRENT.scope(self, future).await
    }

    fn poll_open(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if !state.closed {
            return Poll::Ready(());
        }
        let known = |waker: &Waker| waker.will_wake(context.waker());
        if !state.waiting.iter().any(known) {
            state.waiting.push(context.waker().clone());
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timer_is_delayed_only_while_the_gate_is_closed() {
        for (due, fired) in [(1, 5), (9, 9)] {
            let gate = Gate::default();
            let started_at = Instant::now();
            let task = gate.clone().run(async {
                assert!(Gate::current().is_some());
                sleep(Duration::from_secs(due)).await;
                started_at.elapsed()
            });
            let pause = async {
                gate.close();
                sleep(Duration::from_secs(5)).await;
                gate.open();
            };
            assert_eq!(tokio::join!(task, pause).0, Duration::from_secs(fired));
            assert!(Gate::current().is_none());
        }
    }
}
