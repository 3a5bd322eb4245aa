//! Polls futures of one type concurrently. A new future reuses the slot of a completed one, which
//! avoids an allocation.
//!
//! Invariants:
//! - A future is polled after it is added and after each wakeup.
//! - A stale waker causes one spurious poll of the slot's next future.
//! - An empty pool keeps its slots for at most [`TRIM_INTERVAL`], and a lone slot is freed
//!   immediately. At most [`FREE_SLOTS_MAX`] free slots keep their allocation.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use tokio::task::coop;
use tokio::time::{Sleep, sleep};

/// Maximum polling rounds per call to `poll`. Some futures wake themselves on every poll once the
/// task has used up its cooperative budget.
const ROUNDS_MAX: usize = 4;

/// Maximum number of free slots that keep their allocation. Sized for sustained load rather than
/// bursts.
const FREE_SLOTS_MAX: usize = 256;

/// The minimum time between two releases of all slots, which a busy pool must allocate again.
const TRIM_INTERVAL: Duration = Duration::from_secs(30);

/// Limits the size of a future, because `push` copies all of it into a slot.
const FUTURE_BYTES_MAX: usize = 4096;

pub(super) struct FuturePool<F> {
    slots: Vec<Slot<F>>,
    /// Unused slots that still have their allocation.
    free: Vec<usize>,
    deallocated: Vec<usize>,
    ready: Arc<ReadyQueue>,
    /// The slots to poll in the next round.
    batch: Vec<usize>,
    trim: Option<Pin<Box<Sleep>>>,
}

struct Slot<F> {
    future: Option<Pin<Box<Option<F>>>>,
    waker: Waker,
    wake_state: Arc<SlotWaker>,
}

/// The slots that were woken since their last poll.
#[derive(Default)]
struct ReadyQueue {
    state: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    slots: Vec<usize>,
    /// The waker of the task that polls the pool.
    driver: Option<Waker>,
}

struct SlotWaker {
    index: usize,
    is_queued: AtomicBool,
    ready: Arc<ReadyQueue>,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<SlotWaker>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<SlotWaker>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.ready.push(self.index);
        }
    }
}

impl ReadyQueue {
    fn push(&self, index: usize) {
        let driver = {
            let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
            state.slots.push(index);
            state.driver.take()
        };
        if let Some(driver) = driver {
            driver.wake();
        }
    }

    /// Moves the ready slots to `into`, or registers `waker` if there are none.
    fn take(&self, into: &mut Vec<usize>, waker: &Waker) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.slots.is_empty() {
            state.driver = Some(waker.clone());
        } else {
            std::mem::swap(into, &mut state.slots);
        }
    }
}

impl<F: Future<Output = ()>> FuturePool<F> {
    pub(super) fn new() -> FuturePool<F> {
        FuturePool {
            slots: Vec::new(),
            free: Vec::new(),
            deallocated: Vec::new(),
            ready: Arc::default(),
            batch: Vec::new(),
            trim: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.len() == self.free.len() + self.deallocated.len()
    }

    /// Inlining lets the compiler write only the part of the future that is initialized.
    #[inline]
    pub(super) fn push(&mut self, future: F) {
        const { assert!(size_of::<F>() <= FUTURE_BYTES_MAX) };
        self.queue_slot().set(Some(future));
    }

    /// Returns an empty slot that the next round polls.
    #[inline(never)]
    fn queue_slot(&mut self) -> Pin<&mut Option<F>> {
        let index = if let Some(index) = self.free.pop().or_else(|| self.deallocated.pop()) {
            index
        } else {
            let index = self.slots.len();
            let wake_state = Arc::new(SlotWaker {
                index,
                is_queued: AtomicBool::new(true),
                ready: Arc::clone(&self.ready),
            });
            self.slots.push(Slot {
                future: None,
                waker: Waker::from(Arc::clone(&wake_state)),
                wake_state,
            });
            index
        };
        self.batch.push(index);
        let storage = &mut self.slots[index].future;
        storage.get_or_insert_with(|| Box::pin(None)).as_mut()
    }

    /// Frees the slots of an empty pool when that is due, and otherwise arranges a wakeup for it.
    pub(super) fn poll_trim(&mut self, context: &mut Context<'_>) {
        if self.slots.is_empty() || !self.is_empty() {
            return;
        }
        let start = || Box::pin(sleep(TRIM_INTERVAL));
        let timer = self.trim.get_or_insert_with(start);
        if timer.as_mut().poll(context).is_ready() {
            self.trim = None;
            self.shrink();
        }
    }

    /// Frees all slots if the pool is empty.
    fn shrink(&mut self) {
        if self.is_empty() {
            self.slots = Vec::new();
            self.free = Vec::new();
            self.deallocated = Vec::new();
        }
    }

    /// Polls ready futures until none is left, or yields after [`ROUNDS_MAX`] rounds.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        for _ in 0..ROUNDS_MAX {
            if self.batch.is_empty() {
                self.ready.take(&mut self.batch, context.waker());
            }
            if self.batch.is_empty() {
                if self.slots.len() == 1 {
                    self.shrink();
                }
                return;
            }
            let mut batch = std::mem::take(&mut self.batch);
            for index in batch.drain(..) {
                self.poll_one(index);
            }
            self.batch = batch;
        }
        context.waker().wake_by_ref();
    }

    /// Polls ready futures within the task's cooperative budget. Completes when the pool is empty.
    pub(super) fn poll_until_empty(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while !self.is_empty() {
            if self.batch.is_empty() {
                self.ready.take(&mut self.batch, context.waker());
                self.batch.reverse();
            }
            ready!(coop::poll_proceed(context)).made_progress();
            let Some(index) = self.batch.pop() else {
                return Poll::Pending;
            };
            self.poll_one(index);
        }
        self.shrink();
        Poll::Ready(())
    }

    fn poll_one(&mut self, index: usize) {
        let Some(slot) = self.slots.get_mut(index) else {
            return;
        };
        // Later wakeups queue the slot again. The swap makes writes that preceded an earlier wakeup
        // visible to this poll, whereas a plain store could be reordered after the poll's reads.
        slot.wake_state.is_queued.swap(false, Ordering::AcqRel);
        let Some(storage) = &mut slot.future else {
            return;
        };
        let Some(future) = storage.as_mut().as_pin_mut() else {
            return;
        };
        if future
            .poll(&mut Context::from_waker(&slot.waker))
            .is_pending()
        {
            return;
        }
        if self.free.len() < FREE_SLOTS_MAX {
            storage.set(None);
            self.free.push(index);
        } else {
            slot.future = None;
            self.deallocated.push(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::future::poll_fn;
    use std::sync::atomic::AtomicUsize;
    use std::task::Poll;
    use std::{hint, thread};

    use super::*;

    type TestFuture<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

    #[derive(Default)]
    struct WakeCounter(Mutex<u32>);

    impl Wake for WakeCounter {
        fn wake(self: Arc<WakeCounter>) {
            *self.0.lock().unwrap() += 1;
        }
    }

    #[test]
    fn polls_new_and_woken_futures_and_reuses_slots() {
        let driver = Arc::new(WakeCounter::default());
        let waker = Waker::from(Arc::clone(&driver));
        let mut context = Context::from_waker(&waker);
        let wakers: RefCell<Vec<Waker>> = RefCell::default();
        let polls = Cell::new(0);
        let may_finish = Cell::new(false);
        let new_future = || -> TestFuture<'_> {
            Box::pin(poll_fn(|context| {
                polls.set(polls.get() + 1);
                wakers.borrow_mut().push(context.waker().clone());
                if may_finish.get() {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            }))
        };
        let mut pool = FuturePool::new();
        pool.push(new_future());
        pool.push(new_future());
        pool.poll(&mut context);
        assert_eq!((polls.get(), *driver.0.lock().unwrap()), (2, 0));
        pool.poll(&mut context);
        assert_eq!(polls.get(), 2, "no future was woken");

        let wake = |index: usize| wakers.borrow()[index].wake_by_ref();
        wake(1);
        wake(1);
        wake(0);
        assert_eq!(*driver.0.lock().unwrap(), 1, "wakeups are coalesced");
        pool.poll(&mut context);
        assert_eq!(polls.get(), 4);

        may_finish.set(true);
        wake(0);
        pool.poll(&mut context);
        assert_eq!((pool.slots.len(), pool.free.len()), (2, 1));
        may_finish.set(false);
        pool.push(new_future());
        assert_eq!(pool.slots.len(), 2, "the slot is reused");
        pool.poll(&mut context);
        // A stale waker wakes the slot's new future.
        wake(0);
        pool.poll(&mut context);
        assert_eq!(polls.get(), 7);

        may_finish.set(true);
        wake(0);
        wake(1);
        pool.poll(&mut context);
        assert_eq!((pool.is_empty(), pool.slots.len()), (true, 2));
        pool.shrink();
        assert!(pool.slots.is_empty());
        wake(1);
        pool.poll(&mut context);
        assert!(pool.is_empty());
        pool.push(new_future());
        pool.poll(&mut context);
        assert!(pool.slots.is_empty(), "a lone slot is freed");
    }

    #[test]
    fn burst_allocations_are_freed_while_pool_is_in_use() {
        let mut context = Context::from_waker(Waker::noop());
        let may_finish = Cell::new(false);
        let keep_alive = Cell::new(true);
        let new_future = |long_lived: bool| -> TestFuture<'_> {
            let may_finish = &may_finish;
            let keep_alive = &keep_alive;
            Box::pin(poll_fn(move |context| {
                context.waker().wake_by_ref();
                let is_done = may_finish.get() && !(long_lived && keep_alive.get());
                if is_done {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            }))
        };
        let mut pool = FuturePool::new();
        pool.push(new_future(true));
        for _ in 0..3 * FREE_SLOTS_MAX {
            pool.push(new_future(false));
        }
        pool.poll(&mut context);
        may_finish.set(true);
        pool.poll(&mut context);
        let allocated =
            |pool: &FuturePool<_>| pool.slots.iter().filter(|it| it.future.is_some()).count();
        assert_eq!(
            (pool.is_empty(), allocated(&pool)),
            (false, FREE_SLOTS_MAX + 1)
        );
        may_finish.set(false);
        for _ in 0..2 * FREE_SLOTS_MAX {
            pool.push(new_future(false));
        }
        assert_eq!(allocated(&pool), 2 * FREE_SLOTS_MAX + 1);
        may_finish.set(true);
        keep_alive.set(false);
        pool.poll(&mut context);
        assert!(pool.is_empty());
    }

    /// The race is timing-dependent, so a regression fails this test often but not always.
    #[test]
    fn wakeup_concurrent_with_poll_is_not_lost() {
        const UPDATES: usize = 20_000;
        let published = AtomicUsize::new(0);
        // The last update whose wakeup has completed, and the last one followed by a poll.
        let woken = AtomicUsize::new(0);
        let polled = AtomicUsize::new(0);
        let observed = Cell::new(0);
        let slot_waker = RefCell::new(None);
        let mut pool = FuturePool::new();
        pool.push(poll_fn(|context| {
            observed.set(published.load(Ordering::Acquire));
            slot_waker.replace(Some(context.waker().clone()));
            Poll::Pending
        }));
        let mut context = Context::from_waker(Waker::noop());
        pool.poll(&mut context);
        let slot_waker = slot_waker.take().unwrap();
        thread::scope(|threads| {
            threads.spawn(|| {
                for value in 1..=UPDATES {
                    published.store(value, Ordering::Release);
                    slot_waker.wake_by_ref();
                    (0..value % 64).for_each(|_| hint::spin_loop());
                    if value % 2 == 0 {
                        woken.store(value, Ordering::Release);
                        while polled.load(Ordering::Acquire) < value {
                            thread::yield_now();
                        }
                    }
                }
            });
            while polled.load(Ordering::Relaxed) < UPDATES {
                let woken = woken.load(Ordering::Acquire);
                (0..100).for_each(|_| pool.poll(&mut context));
                let is_lost = observed.get() < woken;
                // Unblock the waking thread if the assertion fails.
                polled.store(if is_lost { UPDATES } else { woken }, Ordering::Release);
                assert!(!is_lost, "lost wakeup");
                thread::yield_now();
            }
        });
    }

    #[test]
    fn self_waking_future_yields_to_other_tasks() {
        let driver = Arc::new(WakeCounter::default());
        let waker = Waker::from(Arc::clone(&driver));
        let polls = Cell::new(0);
        let mut pool = FuturePool::new();
        pool.push(poll_fn(|context| {
            polls.set(polls.get() + 1);
            context.waker().wake_by_ref();
            Poll::Pending
        }));
        pool.poll(&mut Context::from_waker(&waker));
        assert_eq!((polls.get(), *driver.0.lock().unwrap()), (ROUNDS_MAX, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn idle_pool_frees_its_slots() {
        let mut pool = FuturePool::new();
        let start = tokio::time::Instant::now();
        for _ in 0..3 {
            pool.push(std::future::ready(()));
        }
        let freed = std::future::poll_fn(|context| {
            pool.poll(context);
            pool.poll_trim(context);
            if pool.slots.is_empty() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        tokio::time::timeout(2 * TRIM_INTERVAL, freed)
            .await
            .unwrap();
        assert_eq!(start.elapsed().as_secs(), TRIM_INTERVAL.as_secs());
    }
}
