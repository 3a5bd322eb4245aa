//! Records why a node stopped and notifies its tasks.
//!
//! The first reason wins and never changes. The node serves no requests once it is set.

use std::io;
use std::sync::{Arc, OnceLock};

use hstore_core::error::ErrorCode;
use hstore_storage::disk::is_out_of_descriptors;
use hstore_storage::store::{Store, StoreFault};
use tokio::sync::watch;

use crate::error::{Halt, StopReason};

/// A node's shutdown signal. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shutdown {
    reason: Arc<watch::Sender<Option<StopReason>>>,
    halt: Arc<OnceLock<Halt>>,
}

impl Shutdown {
    /// Stops the node, unless it has already stopped.
    pub(crate) fn trigger(&self, reason: StopReason) {
        if let StopReason::DiskFailed(cause) | StopReason::Internal(cause) = &reason
            && is_out_of_descriptors(cause)
        {
            return self.halt(Halt::OutOfDescriptors(cause.clone()));
        }
        self.reason.send_if_modified(|current| {
            if current.is_some() {
                return false;
            }
            match &reason {
                StopReason::Requested => tracing::info!("stopping the node"),
                other => tracing::error!(code = %other.code(), "stopping the node: {other}"),
            }
            *current = Some(reason);
            true
        });
    }

    /// Stops the node because of a storage failure, and returns the error for openraft.
    pub(crate) fn fail(&self, code: ErrorCode, message: &(impl ToString + ?Sized)) -> io::Error {
        let reason = match code {
            ErrorCode::DiskFull => StopReason::DiskFull,
            ErrorCode::DiskFailed => StopReason::DiskFailed,
            ErrorCode::DataCorrupt | ErrorCode::FormatTooNew => StopReason::DataCorrupt,
            _ => StopReason::Internal,
        };
        self.trigger(reason(message.to_string()));
        io_error(code, message)
    }

    /// Like `fail`, but reports the root cause of a store fault as the stop reason.
    pub(crate) fn store_failed(&self, store: &Store, fault: &StoreFault) -> io::Error {
        let (code, message) = store.root_cause(fault);
        self.fail(code, &message);
        io_error(fault.code(), fault)
    }

    /// Stops the node for a cause that the host program must act on.
    pub(crate) fn halt(&self, halt: Halt) {
        self.reason.send_if_modified(|current| {
            if current.is_some() {
                return false;
            }
            tracing::warn!("stopping: {halt}");
            *current = Some(match self.halt.get_or_init(|| halt) {
                Halt::Duplicate(_) | Halt::Replaced(_) | Halt::Rebuilding => StopReason::Requested,
                halt @ (Halt::Outdated(_) | Halt::OutOfDescriptors(_)) => {
                    StopReason::Internal(halt.to_string())
                }
            });
            true
        });
    }

    /// Returns the cause passed to [`Shutdown::halt`], if that stopped the node.
    pub(crate) fn halted(&self) -> Option<Halt> {
        self.halt.get().cloned()
    }

    /// Returns the stop reason, or `None` while the node is running.
    pub(crate) fn reason(&self) -> Option<StopReason> {
        self.reason.borrow().clone()
    }

    /// Waits until shutdown is triggered.
    pub(crate) async fn wait(&self) -> StopReason {
        let mut reason = self.reason.subscribe();
        let ended = reason
            .wait_for(Option::is_some)
            .await
            .expect("self owns the sender");
        ended.clone().expect("the reason is set")
    }
}

/// Converts a failure to the `io::Error` that the Raft layer expects, preserving its kind.
pub(crate) fn io_error(code: ErrorCode, message: &(impl ToString + ?Sized)) -> io::Error {
    let kind = match code {
        ErrorCode::DiskFull => io::ErrorKind::StorageFull,
        ErrorCode::DataCorrupt => io::ErrorKind::InvalidData,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, message.to_string())
}
