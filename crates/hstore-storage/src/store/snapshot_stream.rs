//! Presents segments as a full snapshot, which is generated as it is read and takes no disk space.
//!
//! Invariants:
//! - Every pass over the stream yields the same bytes, whatever the store does meanwhile.
//! - Reading in order costs one pass, and going back starts another.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::checkpoint::Checkpoint;
use super::snapshot_parts::Part;
use super::types::BLOCK_BYTES;
use super::{NOT_POISONED, StoreFault};
use crate::blocks::{Block, Packer};
use crate::segment::{Segment, SegmentReader};
use crate::snapshot::{SnapshotError, SnapshotReader, StreamEncoder, chunked_len};

pub(super) struct SnapshotStream {
    pub(super) checkpoint: Checkpoint,
    /// The encoded list of the earlier segments, which the receiver already has.
    pub(super) omitted: Option<Bytes>,
    /// The blocks that follow the segments.
    pub(super) tail: Vec<Bytes>,
    /// Compaction keeps the store near this size while the stream exists.
    pub(super) bytes_before: Option<Arc<u64>>,
    /// By the index of the segment. Those without a filter are included whole.
    filters: VecDeque<Option<Filter>>,
    /// The number of segments that have been removed from the start of the checkpoint.
    released: usize,
}

#[derive(Default)]
struct Filter {
    /// Whether each record of the segment is included.
    kept: Vec<bool>,
    snapshot_bytes: u64,
}

impl SnapshotStream {
    pub(super) fn new(checkpoint: Checkpoint) -> SnapshotStream {
        for segment in &checkpoint.segments {
            segment.file.streams.fetch_add(1, Ordering::Relaxed);
        }
        SnapshotStream {
            filters: checkpoint.segments.iter().map(|_| None).collect(),
            checkpoint,
            omitted: None,
            tail: Vec::new(),
            bytes_before: None,
            released: 0,
        }
    }

    pub(super) fn push_front(&mut self, segment: Segment) {
        segment.file.streams.fetch_add(1, Ordering::Relaxed);
        self.checkpoint.segments.insert(0, segment);
        self.filters.push_front(None);
    }

    /// Includes only the records of the first segment that `select` keeps. This reads it, because
    /// the length of the stream must be known in advance.
    pub(super) fn filter_front(
        &mut self,
        select: impl Fn(&Block) -> Result<Vec<bool>, StoreFault>,
    ) -> Result<(), StoreFault> {
        let mut blocks = self.checkpoint.segments[0].blocks();
        let mut packer = packer();
        let filter = self.filters[0].insert(Filter::default());
        while let Some(bytes) = blocks.next()? {
            let block = blocks.decode(&bytes)?;
            let kept = select(&block)?;
            for packed in packer.repack(bytes, &block, &kept) {
                filter.snapshot_bytes += chunked_len(packed.bytes.len());
            }
            filter.kept.extend(kept);
        }
        filter.snapshot_bytes += packer.finish().map_or(0, |it| chunked_len(it.bytes.len()));
        filter.kept.shrink_to_fit();
        Ok(())
    }

    /// Returns a reader whose errors refer to `path`.
    pub(super) fn into_reader(self, path: &Path) -> Result<SnapshotReader, SnapshotError> {
        let pass = Pass::new(&self);
        let segments = self.checkpoint.segments.iter().zip(&self.filters);
        let segments = segments.map(|(segment, filter)| match filter {
            Some(filter) => filter.snapshot_bytes,
            None => segment.info.snapshot_bytes,
        });
        let tail = self.tail.iter().map(|block| chunked_len(block.len()));
        let len = segments
            .chain(tail)
            .fold(pass.encoder.finished_len(), u64::saturating_add);
        let state = Mutex::new((self, pass));
        let name = path.to_owned();
        let read = move |offset, len, is_last_pass| {
            let (stream, pass) = &mut *state.lock().expect(NOT_POISONED);
            if offset < pass.start {
                if stream.released > 0 {
                    let error = io::Error::other("its first segments have been released");
                    return Err(SnapshotError::io("rewind", &name, error));
                }
                *pass = Pass::new(stream);
            }
            if is_last_pass {
                stream.release(pass.index - stream.released);
            }
            // After an error, the next read starts over.
            pass.read(stream, offset, len)
                .inspect_err(|_| pass.start = u64::MAX)
        };
        SnapshotReader::generated(path, len, Arc::new(read))
    }

    /// Lets compaction collect the next `count` segments.
    fn release(&mut self, count: usize) {
        for segment in self.checkpoint.segments.drain(..count) {
            segment.file.streams.fetch_sub(1, Ordering::Relaxed);
        }
        self.released += count;
    }
}

impl Drop for SnapshotStream {
    fn drop(&mut self) {
        self.release(self.checkpoint.segments.len());
    }
}

fn packer() -> Packer {
    Packer::new(BLOCK_BYTES)
}

struct Pass {
    encoder: StreamEncoder,
    /// The offset of the encoder's output in the stream.
    start: u64,
    /// The index of the current segment, with its reader and the number of records read.
    index: usize,
    segment: Option<(SegmentReader, usize)>,
    packer: Packer,
    is_finished: bool,
}

impl Pass {
    fn new(stream: &SnapshotStream) -> Pass {
        let checkpoint = &stream.checkpoint;
        let mut pass = Pass {
            encoder: StreamEncoder::new(&checkpoint.header),
            start: 0,
            index: 0,
            segment: None,
            packer: packer(),
            is_finished: false,
        };
        pass.emit(&Part::State(checkpoint.state.clone()));
        if let Some(list) = &stream.omitted {
            pass.emit(&Part::Segments(list.clone()));
        }
        pass
    }

    fn read(
        &mut self,
        stream: &SnapshotStream,
        offset: u64,
        len: usize,
    ) -> Result<Bytes, SnapshotError> {
        loop {
            let output = &mut self.encoder.output;
            let skipped = (offset - self.start).min(output.len() as u64) as usize;
            if skipped + len <= output.len() || self.is_finished {
                let end = output.len().min(skipped + len);
                return Ok(Bytes::copy_from_slice(&output[skipped..end]));
            }
            output.drain(..skipped);
            self.start += skipped as u64;
            for block in self.next_blocks(stream)? {
                self.emit(&Part::Block(block));
            }
            if self.is_finished {
                self.encoder.finish();
            }
        }
    }

    fn next_blocks(&mut self, stream: &SnapshotStream) -> Result<Vec<Bytes>, SnapshotError> {
        let Some(segment) = stream.checkpoint.segments.get(self.index - stream.released) else {
            self.is_finished = true;
            return Ok(stream.tail.clone());
        };
        let (blocks, records) = self.segment.get_or_insert_with(|| (segment.blocks(), 0));
        let Some(bytes) = blocks.next()? else {
            self.index += 1;
            self.segment = None;
            return Ok(Vec::from_iter(self.packer.finish().map(|it| it.bytes)));
        };
        let Some(filter) = &stream.filters[self.index] else {
            return Ok(vec![bytes]);
        };
        let block = blocks.decode(&bytes)?;
        let kept = filter.kept.get(*records..*records + block.entries().len());
        let kept = kept.ok_or_else(|| segment.file.damaged(0, "the segment has changed"))?;
        *records += kept.len();
        let packed = self.packer.repack(bytes, &block, kept);
        Ok(packed.into_iter().map(|it| it.bytes).collect())
    }

    fn emit(&mut self, part: &Part) {
        for (kind, payload) in part.chunks() {
            self.encoder.chunk(kind, payload);
        }
    }
}
