//! Runs all watch streams of a connection in one task.
//!
//! An event for many streams then wakes one task, and their responses share socket writes. With a
//! task each, every response costs a wakeup across threads and a write of its own.

use std::future::poll_fn;
use std::task::{Poll, ready};

use hstore_node::ClientId;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::task::TaskTracker;

use super::future_pool::FuturePool;

/// The task ends once this handle is dropped and its streams have ended.
pub(super) struct WatchTask<F>(mpsc::Sender<F>);

impl<F: Future<Output = ()> + Send + 'static> WatchTask<F> {
    pub(super) fn spawn(tasks: &TaskTracker) -> WatchTask<F> {
        // The connection's stream limit bounds the queue.
        let (sender, mut receiver) = mpsc::channel(Semaphore::MAX_PERMITS);
        let mut streams = FuturePool::new();
        let task = poll_fn(move |context| {
            loop {
                let next = receiver.poll_recv(context);
                if let Poll::Ready(Some(stream)) = next {
                    streams.push(stream);
                    continue;
                }
                ready!(streams.poll_until_empty(context));
                return next.map(drop);
            }
        });
        drop(tasks.spawn(ClientId::current().scope(task)));
        WatchTask(sender)
    }

    pub(super) fn push(&self, stream: F) {
        // This fails only if the task has panicked. Dropping the stream resets it.
        drop(self.0.try_send(stream));
    }
}
