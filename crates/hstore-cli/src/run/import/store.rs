//! Stores one batch of an import.

use bytes::Bytes;
use hstore_client::etcdserverpb::{PutRequest, TxnRequest};
use hstore_client::txn::{self, Relation, Target};
use hstore_client::{Client, ErrorCode, Revision};
use hstore_plan::{Leases, existing};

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
    pub(super) rejected: Vec<(u64, Failure)>,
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
            Err(error) if should_split(error.code()) && part.len() > 1 => {
                let tail = part.split_off(part.len() / 2);
                parts.push(tail);
                parts.push(part);
            }
            Err(error) if should_split(error.code()) => outcome.rejected.push((first.line, error)),
            Err(error) => {
                let remaining: usize = part.len() + parts.iter().map(Vec::len).sum::<usize>();
                let error = denied::explain(error, || {
                    let last = part.last().unwrap_or(first).line;
                    let needs = hstore_term::denial::permission("write", &first.key, false);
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
fn should_split(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::RequestTooLarge
            | ErrorCode::TooManyOperations
            | ErrorCode::KeyTooLarge
            | ErrorCode::EmptyKey
            | ErrorCode::InvalidArgument
    )
}

/// Stores pairs, and returns whether that removed a TTL.
async fn put_all(client: &Client, pairs: &[Pair], keeps_ttl: bool) -> Result<bool, Failure> {
    let (expiring, permanent): (Vec<_>, Vec<_>) = pairs.iter().partition(|it| it.ttl.is_some());
    if !expiring.is_empty() {
        put_keeping_leases(client, &expiring).await?;
    }
    if permanent.is_empty() {
        return Ok(false);
    }
    put_permanent(client, &permanent, keeps_ttl).await
}

async fn put_permanent(client: &Client, pairs: &[&Pair], keeps_ttl: bool) -> Result<bool, Failure> {
    let request = TxnRequest {
        compare: pairs
            .iter()
            .map(|pair| ttl::has_lease(&pair.key, 0))
            .collect(),
        success: pairs
            .iter()
            .map(|pair| pair.bytes())
            .map(|(key, value)| txn::put(key, value))
            .collect(),
        failure: Vec::new(),
    };
    let has_ttl = match client.txn(request).await {
        Ok(response) if response.succeeded => return Ok(false),
        Ok(_) => true,
        // The comparisons need the permission to read, and room in the request.
        Err(error) if error.code() == ErrorCode::PermissionDenied => false,
        Err(error) if should_split(error.code()) && pairs.len() == 1 => false,
        Err(error) => return Err(error.into()),
    };
    match pairs {
        _ if keeps_ttl => put_keeping_leases(client, pairs).await?,
        [only] => _ = client.put(only.key.clone(), only.value.clone()).await?,
        _ => _ = client.put_all(pairs.iter().map(|it| it.bytes())).await?,
    }
    Ok(has_ttl && !keeps_ttl)
}

/// Stores pairs. An existing key keeps its lease or stays permanent, and a new one gets its TTL.
async fn put_keeping_leases(client: &Client, pairs: &[&Pair]) -> Result<(), Failure> {
    let keys: Vec<_> = pairs.iter().map(|pair| pair.key.clone()).collect();
    let mut leases = Leases::default();
    loop {
        let found = existing(client, &keys, Revision(0)).await?;
        let mut request = TxnRequest::default();
        for pair in pairs {
            let exists = found.contains(&pair.key);
            let relation = if exists {
                Relation::Greater
            } else {
                Relation::Equal
            };
            request
                .compare
                .push(txn::compare(pair.key.clone(), relation, Target::Version(0)));
            let lease = match pair.ttl.filter(|_| !exists) {
                Some(ttl) => leases.of(client, ttl).await?,
                None => 0,
            };
            request.success.push(txn::write(PutRequest {
                key: pair.key.clone(),
                value: pair.value.clone(),
                lease,
                ignore_lease: exists,
                ..PutRequest::default()
            }));
        }
        match client.txn(request).await {
            Ok(response) if response.succeeded => return Ok(()),
            Ok(_) => {}
            // A short lease can end during a failover.
            Err(error) if error.code() == ErrorCode::LeaseNotFound => {
                leases = Leases::default();
            }
            Err(error) => return Err(error.into()),
        }
    }
}
