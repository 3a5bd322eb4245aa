//! Waits that fail the test instead of hanging.

use std::panic::Location;
use std::time::Duration;

use tonic::Streaming;

/// A generous timeout that only a failing test reaches.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Awaits `future` for at most [`TEST_TIMEOUT`].
#[track_caller]
pub(crate) fn within<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let caller = Location::caller();
    let limited = Box::pin(tokio::time::timeout(TEST_TIMEOUT, future));
    async move {
        let result = limited.await;
        result.unwrap_or_else(|_| panic!("timed out at {caller}"))
    }
}

#[track_caller]
pub(crate) fn eventually(mut condition: impl FnMut() -> bool) -> impl Future<Output = ()> {
    within(async move {
        while !condition() {
            tokio::task::yield_now().await;
        }
    })
}

pub(crate) async fn next_message<T>(stream: &mut Streaming<T>) -> T {
    within(stream.message()).await.unwrap().unwrap()
}
