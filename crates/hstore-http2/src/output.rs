//! The encoded frames that wait for the socket. A large payload is referenced instead of copied.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

/// Maximum buffer capacity that an idle connection retains.
const IDLE_BUFFER_BYTES_MAX: usize = 32 * 1024;

/// A connection's output, in order.
#[derive(Debug, Default)]
pub struct Output {
    /// Everything except the referenced payloads.
    pub(crate) frames: BytesMut,
    /// The number of bytes of `frames` that have been consumed.
    consumed: usize,
    /// The referenced payloads, each with its position in `frames`. None is empty.
    payloads: VecDeque<(usize, Bytes)>,
    payload_bytes: usize,
}

impl Output {
    pub(crate) fn push_payload(&mut self, payload: Bytes) {
        if !payload.is_empty() {
            self.payload_bytes += payload.len();
            self.payloads.push_back((self.frames.len(), payload));
        }
    }

    /// Moves everything into `bytes`, which must be empty.
    pub(crate) fn move_into(&mut self, bytes: &mut BytesMut) {
        if self.payloads.is_empty() && self.consumed == 0 {
            std::mem::swap(bytes, &mut self.frames);
        } else {
            bytes::BufMut::put(bytes, self);
        }
    }

    /// Releases a large buffer if it is empty.
    pub fn shrink(&mut self) {
        if !self.has_remaining() && self.frames.capacity() > IDLE_BUFFER_BYTES_MAX {
            *self = Output::default();
        }
    }

    fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let mut start = self.consumed;
        let payloads = self.payloads.iter().map(|(at, it)| (*at, &it[..]));
        let pairs = payloads.chain([(self.frames.len(), &[][..])]);
        let slices = pairs.flat_map(move |(at, payload)| {
            [&self.frames[std::mem::replace(&mut start, at)..at], payload]
        });
        slices.filter(|slice| !slice.is_empty())
    }
}

impl Buf for Output {
    fn remaining(&self) -> usize {
        self.frames.len() - self.consumed + self.payload_bytes
    }

    fn chunk(&self) -> &[u8] {
        self.slices().next().unwrap_or_default()
    }

    fn chunks_vectored<'a>(&'a self, slots: &mut [IoSlice<'a>]) -> usize {
        let pairs = slots.iter_mut().zip(self.slices());
        pairs.map(|(slot, it)| *slot = IoSlice::new(it)).count()
    }

    fn advance(&mut self, mut bytes: usize) {
        assert!(bytes <= self.remaining(), "cannot advance past the end");
        while let Some((at, payload)) = self.payloads.front_mut()
            && bytes > *at - self.consumed
        {
            bytes -= *at - std::mem::replace(&mut self.consumed, *at);
            let len = bytes.min(payload.len());
            payload.advance(len);
            bytes -= len;
            self.payload_bytes -= len;
            self.payloads.pop_front_if(|(_, it)| it.is_empty());
        }
        self.consumed += bytes;
        if !self.has_remaining() {
            self.frames.clear();
            self.consumed = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_writes_of_any_size_keep_the_order() {
        let expected = b"abCDEFGhIJ";
        for step in 1..=expected.len() {
            let mut output = Output::default();
            for (frames, payload) in [("ab", "CDE"), ("", "FG"), ("h", ""), ("", "IJ")] {
                output.frames.extend_from_slice(frames.as_bytes());
                output.push_payload(Bytes::from(payload));
            }
            for done in (0..expected.len()).step_by(step) {
                let mut slots = [IoSlice::new(&[]); 8];
                let count = output.chunks_vectored(&mut slots);
                let rest: Vec<u8> = slots[..count].iter().flat_map(|it| it.to_vec()).collect();
                assert_eq!(rest, expected[done..], "{step}");
                assert_eq!(output.remaining(), rest.len());
                assert_eq!(output.chunk(), &slots[0][..]);
                output.advance(step.min(rest.len()));
            }
            assert!(output.frames.is_empty() && output.payloads.is_empty());
        }
    }
}
