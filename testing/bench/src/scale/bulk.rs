//! Bulk loads datasets that are too large for `Servers::load`, which keeps every response and has a
//! short timeout.
//!
//! Invariant: the loader's memory usage does not grow with the number of keys.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use hstore_proto::etcdserverpb::PutRequest;
use tokio::task::JoinSet;

use crate::etcd::{kv_client, txn};
use crate::generator::Servers;
use crate::operation::Dataset;
use crate::prepare::keys_per_txn;

/// Long, because the nodes may have a large backlog of earlier transactions.
const TXN_TIMEOUT: Duration = Duration::from_mins(5);

/// Writes the keys numbered `first` and above.
pub(crate) async fn fill(servers: &Servers, dataset: Dataset, first: u64) -> Result<()> {
    let put = move |number| dataset.put(number);
    write(servers, first..dataset.keys, dataset.value_bytes, put).await
}

/// Writes all keys in random order.
pub(super) async fn fill_shuffled(servers: &Servers, dataset: Dataset) -> Result<()> {
    let put = move |number| dataset.put(shuffle(number, dataset.keys));
    write(servers, 0..dataset.keys, dataset.value_bytes, put).await
}

/// A pseudorandom permutation of the numbers below `count`. Both steps of a round permute the
/// integers of a bit width, so repeating them returns to the range (cycle walking).
fn shuffle(mut number: u64, count: u64) -> u64 {
    let mask = count.next_power_of_two() - 1;
    loop {
        for _round in 0..3 {
            number = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) & mask;
            number ^= number >> (mask.count_ones() / 2 + 1);
        }
        if number < count {
            return number;
        }
    }
}

/// Sends `put(number)` for each of `numbers`.
pub(super) async fn write(
    servers: &Servers,
    numbers: Range<u64>,
    value_bytes: usize,
    put: impl Fn(u64) -> PutRequest + Clone + Send + 'static,
) -> Result<()> {
    let batch = keys_per_txn(value_bytes);
    let workers = servers.endpoints().count();
    let mut tasks = JoinSet::new();
    for (worker, address) in servers.endpoints().enumerate() {
        let mut kv = kv_client(address).await?;
        let put = put.clone();
        let end = numbers.end;
        let starts = numbers.clone().step_by(batch);
        tasks.spawn(async move {
            for first in starts.skip(worker).step_by(workers) {
                let last = end.min(first + batch as u64);
                let mut request = tonic::Request::new(txn(None, (first..last).map(&put)));
                request.set_timeout(TXN_TIMEOUT);
                kv.txn(request).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(result) = tasks.join_next().await {
        result??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use hstore_core::limits::Limits;
    use prost::Message as _;

    use super::*;

    #[test]
    fn shuffle_is_a_permutation() {
        for count in [1, 2, 3, 64, 1000] {
            let mut numbers: Vec<_> = (0..count).map(|it| shuffle(it, count)).collect();
            assert!(count < 64 || !numbers.is_sorted());
            numbers.sort_unstable();
            assert!(numbers.into_iter().eq(0..count));
        }
    }

    #[test]
    fn transactions_fit_default_limits() {
        let limits = Limits::default();
        for value_bytes in [0, 16, 256, 4096, 20_000, 600_000, 1 << 20] {
            let dataset = Dataset::new(u64::MAX, value_bytes);
            let first = 10_000_000;
            let last = first + keys_per_txn(value_bytes) as u64;
            let txn = txn(None, (first..last).map(|number| dataset.put(number)));
            assert!((1..=limits.txn_operations_max).contains(&txn.success.len()));
            let bytes = txn.encoded_len();
            assert!(bytes <= limits.request_bytes_max, "{value_bytes}: {bytes}");
        }
    }
}
