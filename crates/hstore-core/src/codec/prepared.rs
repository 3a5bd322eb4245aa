//! The message of a prepared transaction.

use bytes::Bytes;
use prost::Message;

use super::command::txn_from_wire;
use super::{DecodeError, wire};
use crate::id::Revision;
use crate::limits::TXN_DEPTH_CEILING;
use crate::prepared::{PreparedTxn, Verified};

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PreparedTxnMessage {
    #[prost(message, required, tag = "1")]
    txn: wire::Txn,
    #[prost(int64, tag = "2")]
    revision: i64,
    #[prost(message, repeated, tag = "3")]
    verified: Vec<VerifiedMessage>,
    #[prost(bool, tag = "4")]
    defers_ranges: bool,
}

#[derive(Clone, PartialEq, Message)]
struct VerifiedMessage {
    #[prost(bool, tag = "1")]
    all: bool,
    #[prost(bytes = "bytes", tag = "2")]
    below: Bytes,
}

impl From<&PreparedTxn> for PreparedTxnMessage {
    fn from(prepared: &PreparedTxn) -> Self {
        let verified = prepared.verified.iter().map(|verified| {
            let (all, below) = match verified {
                Verified::All => (true, Bytes::new()),
                Verified::Below(key) => (false, key.clone()),
            };
            VerifiedMessage { all, below }
        });
        PreparedTxnMessage {
            txn: (&prepared.txn).into(),
            revision: prepared.revision.0,
            verified: verified.collect(),
            defers_ranges: prepared.defers_ranges,
        }
    }
}

impl TryFrom<PreparedTxnMessage> for PreparedTxn {
    type Error = DecodeError;

    fn try_from(message: PreparedTxnMessage) -> Result<Self, DecodeError> {
        let verified = message.verified.into_iter().map(|verified| {
            if verified.all {
                Verified::All
            } else {
                Verified::Below(verified.below)
            }
        });
        Ok(PreparedTxn {
            txn: txn_from_wire(message.txn, TXN_DEPTH_CEILING)?,
            revision: Revision(message.revision),
            verified: verified.collect(),
            defers_ranges: message.defers_ranges,
        })
    }
}
