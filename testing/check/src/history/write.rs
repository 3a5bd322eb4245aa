//! Serializes a history in JSON Lines format.

use std::io::{self, Write};

use super::json::Json;
use super::line::{HeaderLine, LeaseLine, Line, OperationLine};
use super::read::VERSION;
use super::{History, Lease, Operation};

impl History {
    /// Writes the header, operations, watches, locks, leases and log, in that order. Does not
    /// flush.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let header = HeaderLine {
            version: VERSION,
            revision: self.base.0,
            max_delay: self.max_delay,
        };
        write_line(out, &Line::Header(header))?;
        for operation in &self.operations {
            write_line(out, &operation_line(operation)?)?;
        }
        for watch in &self.watches {
            write_line(out, &Line::Watch(Box::new(watch.to_line())))?;
        }
        for lock in &self.locks {
            write_line(out, &Line::Lock(lock.to_line()))?;
        }
        for (&id, &Lease { until, revoked }) in &self.leases {
            write_line(out, &Line::Lease(LeaseLine { id, until, revoked }))?;
        }
        for entry in &self.log {
            write_line(out, &Line::Log(entry.to_line()))?;
        }
        Ok(())
    }
}

fn operation_line(operation: &Operation) -> io::Result<Line> {
    let line = OperationLine::new(operation).ok_or_else(|| {
        let text = format!("cannot serialize the reply of operation {}", operation.id);
        io::Error::new(io::ErrorKind::InvalidInput, text)
    })?;
    Ok(Line::Operation(Box::new(line)))
}

fn write_line(out: &mut impl Write, line: &Line) -> io::Result<()> {
    serde_json::to_writer(&mut *out, line).map_err(io::Error::from)?;
    out.write_all(b"\n")
}
