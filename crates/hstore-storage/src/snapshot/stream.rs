//! Encodes and decodes a full snapshot that is never stored as one file.

use std::path::Path;

use bytes::BytesMut;
use crc32c::{crc32c, crc32c_append};

use super::format::{
    self, FOOTER_BYTES, FOOTER_KIND, FRAME_BYTES, Footer, HEADER_BYTES_MAX, PREAMBLE_BYTES,
    Preamble,
};
use super::reader::too_new;
use super::{CHUNK_BYTES_MAX, Chunk, SnapshotError, SnapshotHeader};

/// Returns the encoded size of a payload that is split into chunks.
pub(crate) fn chunked_len(payload: usize) -> u64 {
    (payload + payload.div_ceil(CHUNK_BYTES_MAX) * FRAME_BYTES) as u64
}

pub(crate) struct StreamEncoder {
    /// The encoded bytes that the caller has not removed.
    pub(crate) output: Vec<u8>,
    totals: Footer,
}

impl StreamEncoder {
    pub(crate) fn new(header: &SnapshotHeader) -> StreamEncoder {
        let output = format::encode_header(header, format::FULL_VERSION);
        let totals = Footer {
            chunks: 0,
            bytes: output.len() as u64,
            checksum: crc32c(&output),
        };
        StreamEncoder { output, totals }
    }

    /// Returns the length of the snapshot if it ended now.
    pub(crate) fn finished_len(&self) -> u64 {
        self.totals.bytes + FOOTER_BYTES as u64
    }

    pub(crate) fn chunk(&mut self, kind: u8, payload: &[u8]) {
        let start = self.output.len();
        format::encode_chunk(&mut self.output, self.totals.chunks as u32, kind, payload);
        count_chunk(&mut self.totals, &self.output[start..]);
    }

    pub(crate) fn finish(&mut self) {
        format::encode_footer(&mut self.output, &self.totals);
    }
}

/// Verifies a snapshot as its bytes arrive.
#[derive(Default)]
pub(crate) struct StreamDecoder {
    input: BytesMut,
    header: Option<SnapshotHeader>,
    totals: Footer,
    has_footer: bool,
}

impl StreamDecoder {
    /// Stands for the file in errors.
    pub(crate) fn path() -> &'static Path {
        Path::new("stream")
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Returns the next verified chunk, or `None` if the input has no complete one.
    pub(crate) fn next_chunk(&mut self) -> Result<Option<Chunk>, SnapshotError> {
        if self.header.is_none() {
            self.header = self.decode_header()?;
        }
        let Some(first) = self.input.first_chunk().filter(|_| self.header.is_some()) else {
            return Ok(None);
        };
        let frame = format::decode_frame(first).filter(|_| !self.has_footer);
        let frame = frame.ok_or_else(|| self.damaged("invalid chunk"))?;
        if self.input.len() < FRAME_BYTES + frame.length {
            return Ok(None);
        }
        let bytes = self.input.split_to(FRAME_BYTES + frame.length).freeze();
        let kind = frame.kind;
        let payload = bytes.slice(FRAME_BYTES..);
        if !format::checksum_matches(&frame, &bytes[..FRAME_BYTES], &payload)
            || u64::from(frame.number) != self.totals.chunks
        {
            return Err(self.damaged("a chunk does not match its checksum"));
        }
        if kind != FOOTER_KIND {
            count_chunk(&mut self.totals, &bytes);
            return Ok(Some(Chunk { kind, payload }));
        }
        if format::decode_footer(&payload) != Some(self.totals) {
            return Err(self.damaged("the chunks do not match the footer"));
        }
        self.has_footer = true;
        Ok(None)
    }

    /// Returns the header, if the input was exactly one snapshot.
    pub(crate) fn finish(mut self) -> Result<SnapshotHeader, SnapshotError> {
        let is_complete = self.has_footer && self.input.is_empty();
        let header = self.header.take().filter(|_| is_complete);
        header.ok_or_else(|| self.damaged("the data does not end with a footer"))
    }

    fn decode_header(&mut self) -> Result<Option<SnapshotHeader>, SnapshotError> {
        let (len, checksum) = match self.input.first_chunk().map(format::decode_preamble) {
            None => return Ok(None),
            Some(Preamble::Supported {
                header_bytes: len @ ..=HEADER_BYTES_MAX,
                checksum,
                is_manifest: false,
            }) => (PREAMBLE_BYTES + len, checksum),
            Some(Preamble::TooNew(found)) => return Err(too_new(Self::path(), found)),
            Some(_) => return Err(self.damaged("not a full snapshot")),
        };
        if self.input.len() < len {
            return Ok(None);
        }
        let bytes = self.input.split_to(len).freeze();
        let fields = bytes.slice(PREAMBLE_BYTES..);
        let is_intact = format::header_checksum(&bytes, &fields) == checksum;
        let header = format::decode_header(&fields).filter(|_| is_intact);
        let header = header.ok_or_else(|| self.damaged("the header is damaged"))?;
        self.totals.bytes = len as u64;
        self.totals.checksum = crc32c(&bytes);
        Ok(Some(header))
    }

    fn damaged(&self, reason: &'static str) -> SnapshotError {
        SnapshotError::damaged(Self::path(), self.totals.bytes, reason)
    }
}

fn count_chunk(totals: &mut Footer, chunk: &[u8]) {
    totals.chunks += 1;
    totals.bytes += chunk.len() as u64;
    totals.checksum = crc32c_append(totals.checksum, chunk);
}
