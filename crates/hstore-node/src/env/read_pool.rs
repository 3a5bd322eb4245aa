//! Bounded, cancelable disk reads.
//!
//! Invariants:
//! - The number of queued and running reads is bounded, including canceled ones.
//! - A read counts until its caller's thread has run again, so reads cannot outpace a busy thread.
//! - A read that is canceled before it starts is skipped.
//! - Long reads leave some threads free for short ones.
//! - One client leaves a thread for the long reads of others, and waiting clients take turns.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio_util::task::AbortOnDropHandle;

use super::executor::{ExecutorClosed, Executors, Job};
use crate::client::{ClientId, ClientSemaphores};

/// The maximum number of concurrent long reads: all but one of the server's read threads.
const ALL_LONG_READS_MAX: usize = 3;

/// The maximum numbers of one client's long and short reads.
const LONG_READS_MAX: usize = 2;
const SHORT_READS_MAX: usize = 16;

/// The number of large reads from memory that a connection may do in one round of the scheduler.
const INLINE_READS_MAX: usize = 1;

/// Admission control for the read threads. Clones share the same limits.
#[derive(Clone)]
pub(crate) struct ReadPool {
    executors: Arc<dyn Executors>,
    permits: Arc<Semaphore>,
    /// Additional permits that long reads acquire first.
    long: Arc<Semaphore>,
    clients: Arc<ClientLimits>,
}

struct ClientLimits {
    long: ClientSemaphores,
    short: ClientSemaphores,
    inline: ClientSemaphores,
}

impl ReadPool {
    /// Admits up to `reads_max` reads at a time. Further reads wait.
    pub(crate) fn new(executors: Arc<dyn Executors>, reads_max: usize) -> ReadPool {
        ReadPool {
            executors,
            permits: Arc::new(Semaphore::new(reads_max)),
            long: Arc::new(Semaphore::new(ALL_LONG_READS_MAX)),
            clients: Arc::new(ClientLimits {
                long: ClientSemaphores::new(LONG_READS_MAX),
                short: ClientSemaphores::new(SHORT_READS_MAX),
                inline: ClientSemaphores::new(INLINE_READS_MAX),
            }),
        }
    }

    /// Waits until the current connection may read a range on its thread.
    pub(crate) async fn inline_turn(&self) -> Option<OwnedSemaphorePermit> {
        self.clients
            .inline
            .get(ClientId::current())
            .acquire_owned()
            .await
            .ok()
    }

    /// Runs a short blocking read.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ExecutorClosed> {
        self.run_holding(None, read).await
    }

    async fn run_holding<T: Send + 'static>(
        &self,
        long: Option<[OwnedSemaphorePermit; 2]>,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ExecutorClosed> {
        let (tx, rx) = oneshot::channel();
        let job = Box::new(move || {
            if !tx.is_closed() {
                // The caller may cancel during the read.
                let _canceled = tx.send(read());
            }
        });
        let _waiter = self.submit(long, job).await?;
        rx.await.map_err(|_closed| ExecutorClosed)
    }

    /// Submits `job`, or returns the task that waits to do so. Tasks acquire and release the pool's
    /// permits, because a stream is not polled while its client is stalled.
    #[expect(clippy::disallowed_methods, reason = "the tasks end with the read")]
    async fn submit(
        &self,
        long: Option<[OwnedSemaphorePermit; 2]>,
        job: Job,
    ) -> Result<Option<AbortOnDropHandle<Result<(), ExecutorClosed>>>, ExecutorClosed> {
        let share = acquire(&self.clients.short.get(ClientId::current())).await?;
        let runtime = Handle::try_current();
        let with_permit = move |permit: OwnedSemaphorePermit| -> Job {
            Box::new(move || {
                job();
                // This usually runs after the caller's task, which has then taken the result.
                if let Ok(runtime) = runtime {
                    runtime.spawn(async move { drop((permit, share, long)) });
                }
            })
        };
        if let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() {
            return self.executors.read(with_permit(permit)).map(|()| None);
        }
        let ReadPool {
            executors, permits, ..
        } = self.clone();
        let wait = async move { executors.read(with_permit(acquire(&permits).await?)) };
        // This task is outside the node's group, but ends with the read that owns its handle. It
        // uses no randomness.
        Ok(Some(AbortOnDropHandle::new(tokio::spawn(wait))))
    }

    /// Runs a potentially long blocking read.
    pub(crate) async fn run_long<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ExecutorClosed> {
        let share = acquire(&self.clients.long.get(ClientId::current())).await?;
        let permits = [acquire(&self.long).await?, share];
        self.run_holding(Some(permits), read).await
    }
}

async fn acquire(permits: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, ExecutorClosed> {
    let permit = Arc::clone(permits).acquire_owned().await;
    permit.map_err(|_closed| ExecutorClosed)
}

#[cfg(test)]
mod tests {

    use futures::FutureExt as _;
    use futures::future::BoxFuture;

    use super::*;
    use crate::sync::Mutex;
    use crate::testing::ManualExecutors;

    #[tokio::test(start_paused = true)]
    async fn canceled_read_is_skipped_but_holds_permit_until_dequeued() {
        let manual = Arc::new(ManualExecutors::default());
        let readers = ReadPool::new(manual.clone(), 1);
        let done = Arc::new(Mutex::new(Vec::new()));
        let read = |number: u32| {
            let done = Arc::clone(&done);
            readers.run(move || done.lock().push(number))
        };
        assert!(read(1).now_or_never().is_none());
        let mut second = Box::pin(read(2));
        assert!(second.as_mut().now_or_never().is_none());
        assert_eq!(manual.run_all(), 1, "the first read still holds the permit");
        // The second read gets the permit although its caller is stalled.
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        assert_eq!(manual.run_all(), 1);
        assert_eq!(second.now_or_never(), Some(Ok(())));
        assert_eq!(*done.lock(), [2]);
    }

    #[tokio::test]
    async fn finished_read_counts_until_its_thread_has_run() {
        for (is_long, limit) in [(false, SHORT_READS_MAX), (true, LONG_READS_MAX)] {
            let manual = Arc::new(ManualExecutors::default());
            let readers = ReadPool::new(manual.clone(), 64);
            let mut reads = [is_long; 20].map(|is_long| {
                if is_long {
                    readers.run_long(|| ()).boxed()
                } else {
                    readers.run(|| ()).boxed()
                }
            });
            let start = |read: &mut BoxFuture<'_, _>| {
                assert!(read.now_or_never().is_none());
                manual.run_all()
            };
            assert_eq!(reads.iter_mut().map(start).sum::<usize>(), limit);
            // No caller takes its result.
            tokio::task::yield_now().await;
            assert_eq!(start(&mut reads[limit]), 1);
        }
    }

    #[test]
    fn reads_do_not_wait_for_the_backlog_of_another_client() {
        for is_long in [false, true] {
            let manual = Arc::new(ManualExecutors::default());
            let readers = ReadPool::new(manual.clone(), 64);
            let start = |client| {
                let read = if is_long {
                    readers.run_long(|| ()).boxed()
                } else {
                    readers.run(|| ()).boxed()
                };
                let mut read = ClientId(client).scope(read).boxed();
                assert!(read.as_mut().now_or_never().is_none());
                read
            };
            let _backlog = [1; 100].map(start);
            let read = start(2);
            manual.run_all();
            assert_eq!(read.now_or_never(), Some(Ok(())));
        }
    }

    #[test]
    fn short_read_does_not_wait_for_long_reads() {
        let manual = Arc::new(ManualExecutors::default());
        let readers = ReadPool::new(manual.clone(), 64);
        let queued = || manual.0.lock().len();
        let mut long: Vec<_> = (0..5).map(|_| Box::pin(readers.run_long(|| ()))).collect();
        for read in &mut long {
            assert!(read.as_mut().now_or_never().is_none());
        }
        assert_eq!(queued(), LONG_READS_MAX);
        let mut short = Box::pin(readers.run(|| ()));
        assert!(short.as_mut().now_or_never().is_none());
        assert_eq!(queued(), LONG_READS_MAX + 1);
        let first = manual.0.lock().remove(0);
        first();
        assert!(long[LONG_READS_MAX].as_mut().now_or_never().is_none());
        assert_eq!(
            queued(),
            LONG_READS_MAX + 1,
            "the next long read is admitted"
        );
    }
}
