//! Records why a node stopped and notifies its tasks.
//!
//! The first reason wins and never changes. The node serves no requests once it is set.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use hstore_core::error::ErrorCode;
use hstore_storage::store::{Store, StoreFault};
use tokio::sync::watch;

use crate::error::{Halt, NodeError, StopReason};

/// A node's shutdown signal. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shutdown {
    reason: Arc<watch::Sender<Option<StopReason>>>,
    halt: Arc<OnceLock<Halt>>,
    is_draining: Arc<AtomicBool>,
    /// Whether damage that stops the node asks for a restart, at which startup repairs it.
    restarts_for_damage: bool,
    /// Set when a read finds damage outside the segments, which record their own.
    pub(crate) needs_scrub: Arc<AtomicBool>,
    /// Whether a segment is known to be damaged. Every write checks this.
    pub(crate) has_damaged_values: Arc<AtomicBool>,
}

impl Shutdown {
    pub(crate) fn new(restarts_for_damage: bool) -> Shutdown {
        Shutdown {
            restarts_for_damage,
            ..Shutdown::default()
        }
    }

    /// Fails if the node has stopped.
    pub(crate) fn check_alive(&self) -> Result<(), NodeError> {
        match self.reason() {
            None => Ok(()),
            Some(_reason) => Err(self.stop_error()),
        }
    }

    /// Fails if the node has stopped or is shutting down.
    pub(crate) fn check_serving(&self) -> Result<(), NodeError> {
        self.check_alive()?;
        if self.is_draining.load(Ordering::SeqCst) {
            return Err(NodeError::ShuttingDown);
        }
        Ok(())
    }

    /// Makes the node refuse new requests, ahead of a requested stop.
    pub(crate) fn begin_draining(&self) {
        self.is_draining.store(true, Ordering::SeqCst);
    }

    /// Stops the node, unless it has already stopped.
    pub(crate) fn trigger(&self, reason: StopReason) {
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
        if code == ErrorCode::DataUnusable {
            self.halt(Halt::OutOfDescriptors(message.to_string()));
        }
        let reason = match code {
            ErrorCode::DiskFull => StopReason::DiskFull,
            ErrorCode::DiskFailed => StopReason::DiskFailed,
            ErrorCode::DataCorrupt | ErrorCode::FormatTooNew => StopReason::DataCorrupt,
            _ => StopReason::Internal,
        };
        if code == ErrorCode::DataCorrupt && self.restarts_for_damage && self.reason().is_none() {
            self.halt.get_or_init(|| Halt::Rebuilding);
        }
        self.trigger(reason(message.to_string()));
        io_error(code, message)
    }

    /// Like `fail`, but reports the root cause of a store fault as the stop reason.
    pub(crate) fn store_failed(&self, store: &Store, fault: &StoreFault) -> io::Error {
        let (code, message) = store.root_cause(fault);
        let is_damage = fault.is_damage();
        self.fail(
            if is_damage {
                ErrorCode::DataCorrupt
            } else {
                code
            },
            &message,
        );
        io_error(fault.code(), fault)
    }

    /// Returns the error for a failed read. Damage fails only that read, with a retryable error,
    /// until it is repaired. Any other fault stops the node.
    pub(crate) fn read_failed(&self, store: &Store, fault: &StoreFault) -> NodeError {
        if !fault.is_damage() {
            self.store_failed(store, fault);
            return self.stop_error();
        }
        if matches!(fault, StoreFault::Snapshot(_)) {
            self.has_damaged_values.store(true, Ordering::Relaxed);
        } else {
            self.needs_scrub.store(true, Ordering::Relaxed);
        }
        let reason = format!("this node cannot read the data until it is repaired: {fault}");
        NodeError::refused(ErrorCode::Unreachable, reason)
    }

    /// Returns the error for a request that a stopping node does not serve.
    pub(crate) fn stop_error(&self) -> NodeError {
        match self.reason() {
            None | Some(StopReason::Requested) => NodeError::ShuttingDown,
            Some(_) if self.halted() == Some(Halt::Rebuilding) => NodeError::ShuttingDown,
            Some(reason) => NodeError::Stopped(reason),
        }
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
