//! Frames the parts of a snapshot: the applied state, then the blocks in position order or the list
//! of segments. A large part is split into several chunks. The final one has the part's kind, and
//! the others have the kind before it.
//!
//! Invariant: a reassembled part never exceeds `PART_BYTES_MAX`, apart from the leases in a state.
//!
//! See docs/formats.md for the chunk kinds.

use bytes::{Bytes, BytesMut};
use hstore_core::machine::{CHUNKS_BYTES_MAX, LEASES_BYTES_MAX, STATE_BYTES_MAX};

use super::StoreFault;
use crate::blocks;
use crate::snapshot::{CHUNK_BYTES_MAX, Chunk, SnapshotError, SnapshotReader, SnapshotWriter};

const KIND_BLOCK: u8 = 2;
const KIND_STATE: u8 = 4;
const KIND_SEGMENTS: u8 = 6;

/// Maximum size of a part: the state, or a block with one maximum-size record.
const PART_BYTES_MAX: usize = STATE_BYTES_MAX + CHUNKS_BYTES_MAX;
const _: () = assert!(PART_BYTES_MAX >= blocks::BODY_BYTES_MAX + 1024);

/// Why a part is refused where a block is expected.
pub(super) const UNEXPECTED_PART: &str = "a part is out of place, or the file is only a manifest";

/// A part of a snapshot, in the same encoding as in the engine.
pub(super) enum Part {
    Block(Bytes),
    State(Bytes),
    Segments(Bytes),
}

impl Part {
    /// Returns the kind and the payload of each chunk.
    pub(super) fn chunks(&self) -> impl Iterator<Item = (u8, &[u8])> {
        let (kind, bytes) = match self {
            Part::Block(bytes) => (KIND_BLOCK, bytes),
            Part::State(bytes) => (KIND_STATE, bytes),
            Part::Segments(bytes) => (KIND_SEGMENTS, bytes),
        };
        let from_end = bytes.chunks(CHUNK_BYTES_MAX).rev().enumerate();
        from_end
            .map(move |(later, payload)| (kind - u8::from(later > 0), payload))
            .rev()
    }
}

/// Reassembles parts from chunks.
#[derive(Default)]
pub(super) struct PartAssembler {
    part: BytesMut,
    pending_kind: Option<u8>,
}

impl PartAssembler {
    pub(super) fn push(&mut self, chunk: Chunk) -> Result<Option<Part>, &'static str> {
        let kind = chunk.kind.saturating_add(chunk.kind % 2);
        let (part, bytes_max): (fn(Bytes) -> Part, _) = match kind {
            KIND_BLOCK => (Part::Block, PART_BYTES_MAX),
            KIND_STATE => (Part::State, PART_BYTES_MAX + LEASES_BYTES_MAX),
            KIND_SEGMENTS => (Part::Segments, PART_BYTES_MAX),
            _ => return Err("unknown chunk kind"),
        };
        if self
            .pending_kind
            .take()
            .is_some_and(|pending| pending != kind)
            || self.part.len() + chunk.payload.len() > bytes_max
        {
            return Err("oversized or interleaved part");
        }
        if chunk.kind == kind && self.part.is_empty() {
            return Ok(Some(part(chunk.payload)));
        }
        self.part.extend_from_slice(&chunk.payload);
        if chunk.kind == kind {
            return Ok(Some(part(self.part.split().freeze())));
        }
        self.pending_kind = Some(kind);
        Ok(None)
    }

    pub(super) fn finish(&self) -> Result<(), &'static str> {
        self.pending_kind
            .map_or(Ok(()), |_| Err("the last part is truncated"))
    }
}

/// Reads the parts of a snapshot file.
pub(super) struct PartReader {
    pub(super) reader: SnapshotReader,
    assembler: PartAssembler,
}

impl PartReader {
    pub(super) fn new(reader: SnapshotReader) -> PartReader {
        let assembler = PartAssembler::default();
        PartReader { reader, assembler }
    }

    /// Returns the next part, or `None` once the entire file is read and verified.
    pub(super) fn next(&mut self) -> Result<Option<Part>, SnapshotError> {
        while let Some(chunk) = self.reader.next_chunk()? {
            let part = self.assembler.push(chunk);
            if let Some(part) = part.map_err(|reason| self.reader.damaged(reason))? {
                return Ok(Some(part));
            }
        }
        let finished = self.assembler.finish().map(|()| None);
        finished.map_err(|reason| self.reader.damaged(reason))
    }

    /// Like `next`, for the parts after the state of a full snapshot.
    pub(super) fn next_block(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        match self.next()? {
            None => Ok(None),
            Some(Part::Block(bytes)) => Ok(Some(bytes)),
            Some(_) => Err(self.reader.damaged(UNEXPECTED_PART)),
        }
    }
}

pub(super) fn write(writer: &mut SnapshotWriter, part: &Part) -> Result<(), SnapshotError> {
    part.chunks()
        .try_for_each(|(kind, payload)| writer.chunk(kind, payload))
}

pub(super) fn invalid_snapshot(reason: &str) -> StoreFault {
    StoreFault::damaged(format!("invalid snapshot: {reason}"))
}
