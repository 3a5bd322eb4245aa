//! Stores one batch of an import.

use bytes::Bytes;
use hstore_client::etcdserverpb::TxnRequest;
use hstore_client::{Client, Error, ErrorCode, txn};

use super::sink::{Batch, Pair};
use crate::denied;
use crate::failure::Failure;
use crate::run::ttl;

pub(super) struct BatchOutcome {
    pub(super) keys: Vec<Bytes>,
    pub(super) bytes: usize,
    pub(super) count: u64,
    pub(super) has_removed_ttl: bool,
    pub(super) last_line: u64,
    pub(super) position: u64,
    /// Permanently rejected lines, by line number.
    pub(super) rejected: Vec<(u64, Error)>,
    /// The number of unacknowledged pairs, the first of their line numbers, and the error.
    pub(super) unacked: Option<(u64, u64, Failure)>,
}

/// Stores a batch, bisecting it if the server rejects it as too large or invalid.
pub(super) async fn store(client: Client, batch: Batch, keeps_ttl: bool) -> BatchOutcome {
    let mut outcome = BatchOutcome {
        keys: batch.pairs.iter().map(|pair| pair.key.clone()).collect(),
        bytes: batch.bytes,
        count: 0,
        has_removed_ttl: false,
        last_line: batch.pairs.last().map_or(0, |pair| pair.line),
        position: batch.position,
        rejected: Vec::new(),
        unacked: None,
    };
    let mut parts = vec![batch.pairs];
    while let Some(mut part) = parts.pop() {
        let Some(first) = part.first() else { continue };
        match put_all(&client, &part, keeps_ttl).await {
            Ok(has_removed_ttl) => {
                outcome.count += part.len() as u64;
                outcome.has_removed_ttl |= has_removed_ttl;
            }
            Err(error) if should_split(&error) && part.len() > 1 => {
                let tail = part.split_off(part.len() / 2);
                parts.push(tail);
                parts.push(part);
            }
            Err(error) if should_split(&error) => outcome.rejected.push((first.line, error)),
            Err(error) => {
                let remaining: usize = part.len() + parts.iter().map(Vec::len).sum::<usize>();
                let error = denied::explain(error.into(), || {
                    let last = part.last().unwrap_or(first).line;
                    let needs = denied::permission("write", &first.key, false);
                    Some(format!(
                        "{needs} and on any other key in lines {} to {last}",
                        first.line
                    ))
                });
                outcome.unacked = Some((remaining as u64, first.line, error));
                break;
            }
        }
    }
    outcome
}

/// Returns whether part of the batch might succeed despite this error.
fn should_split(error: &Error) -> bool {
    matches!(
        error.code(),
        ErrorCode::RequestTooLarge
            | ErrorCode::TooManyOperations
            | ErrorCode::KeyTooLarge
            | ErrorCode::EmptyKey
            | ErrorCode::InvalidArgument
    )
}

/// Stores pairs, and returns whether that removed a TTL.
async fn put_all(client: &Client, pairs: &[Pair], keeps_ttl: bool) -> Result<bool, Error> {
    let request = TxnRequest {
        compare: pairs
            .iter()
            .map(|pair| ttl::has_lease(&pair.key, 0))
            .collect(),
        success: pairs
            .iter()
            .map(Pair::bytes)
            .map(|(key, value)| txn::put(key, value))
            .collect(),
        failure: Vec::new(),
    };
    let has_ttl = match client.txn(request).await {
        Ok(response) if response.succeeded => return Ok(false),
        Ok(_) => true,
        // The comparisons need the permission to read, and room in the request.
        Err(error) if error.code() == ErrorCode::PermissionDenied => false,
        Err(error) if should_split(&error) && pairs.len() == 1 => false,
        Err(error) => return Err(error),
    };
    match pairs {
        _ if keeps_ttl => {
            for pair in pairs {
                ttl::put_keeping(client, None, pair.bytes()).await?;
            }
        }
        [only] => _ = client.put(only.key.clone(), only.value.clone()).await?,
        _ => _ = client.put_all(pairs.iter().map(Pair::bytes)).await?,
    }
    Ok(has_ttl && !keeps_ttl)
}
