//! Parses and validates a history in JSON Lines format.
//!
//! Invariants:
//!
//! - Any deviation from the format is rejected with its line number.
//! - Memory use per line is bounded.
//! - No input causes a panic.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Read as _};

use bytes::Bytes;
use hstore_core::id::Revision;

use super::json::Json;
use super::line::{LeaseLine, Line};
use super::{
    Call, ClientId, History, Lease, Lock, LogEntry, Moment, Operation, OperationId, Outcome, Watch,
    WatchId, WatchMessage,
};

/// The format version that is written.
pub(super) const VERSION: u32 = 5;

/// The oldest readable version. Later versions only add to it.
const VERSION_OLDEST: u32 = 1;

/// The first version with watches.
const VERSION_WATCHES: u32 = 2;

/// The first version in which a watch can be canceled for lack of permission.
const VERSION_DENIED: u32 = 3;

/// The first version with locks.
const VERSION_LOCKS: u32 = 4;

/// The first version with leases and the `max_delay` field.
const VERSION_LEASES: u32 = 5;

/// Maximum line length in bytes, excluding the newline.
pub const LINE_BYTES_MAX: u64 = 64 << 20;

/// Operations are indexed by `u32`.
const OPERATIONS_MAX: usize = u32::MAX as usize;

/// Leaves headroom so that revision arithmetic cannot overflow.
const REVISION_MAX: i64 = i64::MAX >> 1;

/// An error from reading a history.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// An I/O error occurred.
    #[error("read failed: {0}")]
    Io(#[from] io::Error),
    /// A line is invalid.
    #[error("line {line}: {cause}")]
    Line {
        /// The line number, starting at 1.
        line: u64,
        /// The reason.
        cause: BadLine,
    },
}

/// The reason a line is invalid.
#[derive(Debug, thiserror::Error)]
pub enum BadLine {
    /// The header is missing or appears after the first line.
    #[error("the header must appear exactly once, on the first line")]
    Header,
    /// The format version is not supported.
    #[error("unsupported format version {found}, expected {VERSION_OLDEST} to {VERSION}")]
    Version {
        /// The version of the file.
        found: u32,
    },
    /// The line is not valid JSON or does not match the schema.
    #[error("invalid line: {0}")]
    Json(serde_json::Error),
    /// The line exceeds [`LINE_BYTES_MAX`].
    #[error("exceeds the limit of {LINE_BYTES_MAX} bytes")]
    TooLong,
    /// The error code is not recognized.
    #[error("unknown error code `{0}`")]
    Code(String),
    /// A write is recorded as rejected, but its error code does not rule out that it was applied.
    #[error("a write that failed with `{0}` may have been applied; record it as `unknown`")]
    NotRefused(&'static str),
    /// A successful or rejected operation has no return time.
    #[error("an `answered` or `refused` operation requires `returned`")]
    NoReturn,
    /// An operation returned before it was invoked.
    #[error("the operation returned before it was invoked")]
    Backwards,
    /// Two operations have the same ID.
    #[error("duplicate operation ID {id} (client {client})")]
    Duplicate {
        /// The duplicate ID.
        id: OperationId,
        /// The client of the second operation.
        client: ClientId,
    },
    /// Two watches have the same ID.
    #[error("duplicate watch ID {0}")]
    DuplicateWatch(WatchId),
    /// The file's version predates watches.
    #[error("format version {0} does not support watches")]
    WatchTooEarly(u32),
    /// The file's version predates watches canceled for lack of permission.
    #[error("format version {0} does not support `denied`")]
    DeniedTooEarly(u32),
    /// The file's version predates locks.
    #[error("format version {0} does not support locks")]
    LockTooEarly(u32),
    /// Two leases have the same ID.
    #[error("duplicate lease ID {0}")]
    DuplicateLease(i64),
    /// The file's version predates leases and the `max_delay` field.
    #[error("format version {0} does not support leases or `lingers`")]
    LeaseTooEarly(u32),
    /// A watch's messages are not in chronological order, or precede its request.
    #[error("watch timestamps are out of order")]
    WatchBackwards,
    /// A revision is out of range.
    #[error("revision {0} is out of range")]
    Revision(i64),
    /// Log revisions are not strictly increasing.
    #[error("log revisions must be strictly increasing")]
    LogOrder,
    /// A key is empty.
    #[error("a key is empty")]
    EmptyKey,
    /// The file has more operations than this reader supports.
    #[error("more than {OPERATIONS_MAX} operations")]
    TooMany,
}

impl History {
    /// Reads a history in the format produced by [`History::write`].
    pub fn read(mut reader: impl BufRead) -> Result<History, ReadError> {
        let mut history = History::new();
        let mut ids: Vec<(OperationId, u64)> = Vec::new();
        let mut watches = BTreeSet::new();
        let mut bytes = Vec::new();
        let mut number = 0;
        let mut version = VERSION;
        loop {
            bytes.clear();
            number += 1;
            let invalid = |cause| ReadError::Line {
                line: number,
                cause,
            };
            let len = reader
                .by_ref()
                .take(LINE_BYTES_MAX + 1)
                .read_until(b'\n', &mut bytes)?;
            if len == 0 {
                break;
            }
            if bytes.last() == Some(&b'\n') {
                bytes.pop();
            }
            if bytes.len() as u64 > LINE_BYTES_MAX {
                return Err(invalid(BadLine::TooLong));
            }
            let line =
                serde_json::from_slice(&bytes).map_err(|error| invalid(BadLine::Json(error)))?;
            match &line {
                Line::Header(header)
                    if header.version < VERSION_LEASES && header.max_delay.is_some() =>
                {
                    return Err(invalid(BadLine::LeaseTooEarly(header.version)));
                }
                Line::Header(header) => version = header.version,
                Line::Watch(_) if version < VERSION_WATCHES => {
                    return Err(invalid(BadLine::WatchTooEarly(version)));
                }
                Line::Watch(watch) if version < VERSION_DENIED && watch.is_denied() => {
                    return Err(invalid(BadLine::DeniedTooEarly(version)));
                }
                Line::Lock(_) if version < VERSION_LOCKS => {
                    return Err(invalid(BadLine::LockTooEarly(version)));
                }
                Line::Lease(_) if version < VERSION_LEASES => {
                    return Err(invalid(BadLine::LeaseTooEarly(version)));
                }
                Line::Watch(_)
                | Line::Operation(_)
                | Line::Lock(_)
                | Line::Lease(_)
                | Line::Log(_) => {}
            }
            add_line(&mut history, line, number).map_err(invalid)?;
            if let Some(watch) = history.watches.get(watches.len())
                && !watches.insert(watch.id)
            {
                return Err(invalid(BadLine::DuplicateWatch(watch.id)));
            }
            if let Some(operation) = history.operations.get(ids.len()) {
                ids.push((operation.id, number));
            }
        }
        if number == 1 {
            let cause = BadLine::Header;
            return Err(ReadError::Line { line: 1, cause });
        }
        validate_unique_ids(&history, ids)?;
        Ok(history)
    }
}

fn add_line(history: &mut History, line: Line, number: u64) -> Result<(), BadLine> {
    match line {
        Line::Header(header) => {
            if number != 1 {
                return Err(BadLine::Header);
            }
            if !(VERSION_OLDEST..=VERSION).contains(&header.version) {
                return Err(BadLine::Version {
                    found: header.version,
                });
            }
            history.base = in_range(Revision(header.revision), Revision::EMPTY)?;
            history.max_delay = header.max_delay;
        }
        _ if number == 1 => return Err(BadLine::Header),
        Line::Operation(operation) => {
            if history.operations.len() >= OPERATIONS_MAX {
                return Err(BadLine::TooMany);
            }
            let operation = operation.into_operation().map_err(BadLine::Code)?;
            validate_operation(&operation)?;
            history.operations.push(operation);
        }
        Line::Watch(watch) => {
            let watch = Watch::from_line(*watch);
            validate_watch(&watch)?;
            history.watches.push(watch);
        }
        Line::Lock(lock) => {
            let lock = Lock::from_line(lock);
            validate_lock(&lock)?;
            history.locks.push(lock);
        }
        Line::Lease(LeaseLine { id, until, revoked }) => {
            let lease = Lease { until, revoked };
            if history.leases.insert(id, lease).is_some() {
                return Err(BadLine::DuplicateLease(id));
            }
        }
        Line::Log(entry) => {
            let entry = LogEntry::from_line(entry);
            in_range(entry.revision, Revision::EMPTY.next())?;
            if entry.records.iter().any(|record| record.key.is_empty()) {
                return Err(BadLine::EmptyKey);
            }
            let last = history.log.last().map(|entry| entry.revision);
            if last.is_some_and(|last| entry.revision <= last) {
                return Err(BadLine::LogOrder);
            }
            history.log.push(entry);
        }
    }
    Ok(())
}

fn validate_operation(operation: &Operation) -> Result<(), BadLine> {
    if let Call::Put(put) = &operation.call
        && put.key.is_empty()
    {
        return Err(BadLine::EmptyKey);
    }
    match operation.outcome {
        Outcome::Answered { revision, .. } => {
            in_range(revision, Revision::EMPTY)?;
        }
        Outcome::Refused { code } => {
            let is_read = matches!(operation.call, Call::Range { .. });
            if !is_read && !code.definitely_not_applied() {
                return Err(BadLine::NotRefused(code.as_str()));
            }
        }
        Outcome::Unknown => {}
    }
    match operation.returned {
        None if operation.is_unknown() => Ok(()),
        None => Err(BadLine::NoReturn),
        Some(returned) if returned < operation.invoked => Err(BadLine::Backwards),
        Some(_) => Ok(()),
    }
}

/// Validates that timestamps never decrease and that keys and revisions are well formed. The order
/// of events is left to the watch checker.
fn validate_watch(watch: &Watch) -> Result<(), BadLine> {
    let mut now = Moment(0);
    let mut advance = |at: Moment| {
        let in_order = at >= now;
        now = at;
        in_order.then_some(()).ok_or(BadLine::WatchBackwards)
    };
    for stream in &watch.streams {
        advance(stream.invoked)?;
        in_range(stream.start, Revision(0))?;
        if stream.ended.is_some_and(|ended| ended < stream.invoked) {
            return Err(BadLine::WatchBackwards);
        }
        for message in &stream.messages {
            advance(message.at())?;
            in_range(message.revision(), Revision(0))?;
            if let WatchMessage::Canceled { compacted, .. } = message {
                in_range(*compacted, Revision(0))?;
            }
            for event in message.events() {
                if event.record.key.is_empty() {
                    return Err(BadLine::EmptyKey);
                }
                in_range(event.record.meta.mod_revision, Revision(0))?;
            }
        }
    }
    Ok(())
}

/// Validates that keys and revisions are well formed. Ownership is left to the lock checker.
fn validate_lock(lock: &Lock) -> Result<(), BadLine> {
    let granted = lock.grants.iter().map(|grant| &grant.key);
    if granted.chain(&lock.protects).any(Bytes::is_empty) {
        return Err(BadLine::EmptyKey);
    }
    for grant in &lock.grants {
        in_range(grant.token, Revision::EMPTY.next())?;
        in_range(grant.at, Revision::EMPTY.next())?;
    }
    Ok(())
}

fn in_range(revision: Revision, min: Revision) -> Result<Revision, BadLine> {
    if (min..=Revision(REVISION_MAX)).contains(&revision) {
        Ok(revision)
    } else {
        Err(BadLine::Revision(revision.0))
    }
}

/// Rejects duplicate operation IDs. Sorting once at the end is cheap, because most files are
/// already in order.
fn validate_unique_ids(
    history: &History,
    mut ids: Vec<(OperationId, u64)>,
) -> Result<(), ReadError> {
    let lines: Vec<u64> = ids.iter().map(|(_, line)| *line).collect();
    ids.sort_unstable();
    let duplicate = ids.windows(2).find(|pair| pair[0].0 == pair[1].0);
    let Some(&[_, (id, line)]) = duplicate else {
        return Ok(());
    };
    let index = lines.binary_search(&line).unwrap_or_default();
    let client = history.operations[index].client;
    Err(ReadError::Line {
        line,
        cause: BadLine::Duplicate { id, client },
    })
}
