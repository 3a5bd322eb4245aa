//! Forms one cluster from the members of etcd's command line, whether their directories are empty,
//! restored or etcd's own (ADR 0027).
//!
//! - `election` chooses the founder from the states that `probes` exchanges.
//! - `agreement` weighs the comparisons of etcd's data, also those with `etcd_peers`.
//! - `driver` repeats the election's steps, and `member` carries them out in the data directory.
//! - `monitor` continues the exchange once the node runs, and carries out a `dissolution`.
//!
//! Invariants:
//! - No data is changed before the settings and certificates are checked and the ports are bound.
//! - The cluster serves no client until a majority of the listed voters has joined it.

mod agreement;
mod conversion;
mod dissolution;
mod driver;
mod election;
mod etcd_data;
mod etcd_peers;
pub(super) mod fence;
mod member;
pub(super) mod monitor;
mod probes;
mod recent_writes;
mod report;
mod state;

use std::path::Path;

use hstore_term::CommandError;

pub(crate) use self::conversion::Conversion;
pub(super) use self::driver::{Formation, StartingNode};
pub(crate) use self::etcd_data::EtcdData;
pub(crate) use self::probes::Exchange;
use super::formation_record::Record;

/// Returns the number of voters that the cluster needs before it first serves clients.
pub(super) fn initial_majority(data: &Path) -> Result<Option<usize>, CommandError> {
    Ok(Record::read(data)?.map(|record| record.majority))
}
