//! The frame encoding: a 4-byte little-endian length, followed by the payload.

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut as _, Bytes, BytesMut};
use hstore_node::FRAME_BYTES_MAX;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

/// The first bytes of a connection. The last one is the protocol version.
pub(super) const PREFACE: [u8; 8] = *b"hstpeer\x01";

/// A keepalive is sent after this long without an outgoing frame.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// The connection is closed if no bytes arrive for this long.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A reserved length that marks a keepalive instead of a frame.
const KEEPALIVE: u32 = u32::MAX;

const LENGTH_BYTES: usize = 4;

/// The minimum growth of the read buffer. For longer frames, the buffer doubles.
const CHUNK_BYTES: usize = 32 * 1024;

/// Up to this size, the length announced by an accepted peer is allocated up front, which avoids
/// repeated copies of a partial frame.
const PREALLOC_BYTES_MAX: usize = 256 * 1024;

/// The buffer grows only when its spare capacity falls below this. Frames share a chunk until then,
/// because many are retained as log entries and each pins its whole chunk.
const SPARE_BYTES_MIN: usize = 2 * 1024;

/// Small frames are coalesced into writes of up to this size.
const BATCH_BYTES_MAX: usize = 64 * 1024;

/// Splits a byte stream into frames.
pub struct FrameReader<R> {
    stream: R,
    buffer: BytesMut,
    /// Limits the allocation for a frame whose payload has not arrived yet.
    prealloc_bytes_max: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Creates a reader for an untrusted connection. It does not preallocate announced lengths.
    pub fn new(stream: R) -> FrameReader<R> {
        FrameReader {
            stream,
            buffer: BytesMut::new(),
            prealloc_bytes_max: 0,
        }
    }

    /// Enables preallocation after a successful handshake.
    #[must_use]
    pub fn trusted(self) -> FrameReader<R> {
        FrameReader {
            prealloc_bytes_max: PREALLOC_BYTES_MAX,
            ..self
        }
    }

    /// Reads the unframed bytes at the start of the connection.
    pub(super) async fn preface<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut preface = [0; N];
        self.stream.read_exact(&mut preface).await?;
        Ok(preface)
    }

    /// Returns the next frame, or `None` on EOF at a frame boundary.
    ///
    /// Cancel safe.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        self.next_limited(FRAME_BYTES_MAX).await
    }

    /// Like `next`, but fails if the frame is longer than `bytes_max`.
    pub(super) async fn next_limited(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        loop {
            if let Some(frame) = self.take_frame(bytes_max)? {
                return Ok(Some(frame));
            }
            // Include the minimum spare capacity, so that the buffer does not grow again mid-frame.
            let needed = self.missing_bytes() + SPARE_BYTES_MIN;
            if self.buffer.capacity() - self.buffer.len() < needed {
                let additional = needed.max(CHUNK_BYTES).max(self.buffer.len());
                self.buffer.reserve(additional);
            }
            let read = timeout(READ_TIMEOUT, self.stream.read_buf(&mut self.buffer));
            if read.await?? == 0 {
                let is_truncated = !self.buffer.is_empty();
                return if is_truncated {
                    Err(io::ErrorKind::UnexpectedEof.into())
                } else {
                    Ok(None)
                };
            }
        }
    }

    /// Returns the number of bytes missing from the current frame, within the preallocation limit.
    fn missing_bytes(&self) -> usize {
        let length = self.buffer.first_chunk();
        let length = length.map_or(0, |length| u32::from_le_bytes(*length));
        let frame = LENGTH_BYTES + length as usize;
        let capped = frame.min(self.prealloc_bytes_max);
        capped.saturating_sub(self.buffer.len())
    }

    /// Removes the next complete frame from the buffer, skipping keepalives.
    fn take_frame(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        while let Some(length) = self.buffer.first_chunk() {
            let length = u32::from_le_bytes(*length);
            if length == KEEPALIVE {
                self.buffer.advance(LENGTH_BYTES);
                continue;
            }
            let length = length as usize;
            if length > bytes_max {
                let reason = format!("frame of {length} bytes exceeds the limit of {bytes_max}");
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
            if self.buffer.len() < LENGTH_BYTES + length {
                break;
            }
            self.buffer.advance(LENGTH_BYTES);
            return Ok(Some(self.buffer.split_to(length).freeze()));
        }
        Ok(None)
    }
}

pub(super) struct FrameWriter<W> {
    stream: W,
    buffer: BytesMut,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    pub(super) fn new(stream: W) -> FrameWriter<W> {
        FrameWriter {
            stream,
            buffer: BytesMut::new(),
        }
    }

    /// Buffers unframed bytes to send before the next frame.
    pub(super) fn preface(&mut self, preface: &[u8]) {
        self.buffer.extend_from_slice(preface);
    }

    /// Sends frames, coalescing small ones into a single write.
    pub(super) async fn send(&mut self, frames: impl IntoIterator<Item = Bytes>) -> io::Result<()> {
        for frame in frames {
            self.buffer.put_u32_le(frame.len() as u32);
            if self.buffer.len() + frame.len() > BATCH_BYTES_MAX {
                // Write the length and payload together, so that the length alone does not wake the
                // peer.
                let mut all = Buf::chain(&self.buffer[..], frame);
                self.stream.write_all_buf(&mut all).await?;
                self.buffer.clear();
            } else {
                self.buffer.extend_from_slice(&frame);
            }
        }
        self.flush().await
    }

    pub(super) async fn send_keepalive(&mut self) -> io::Result<()> {
        self.buffer.put_u32_le(KEEPALIVE);
        self.flush().await
    }

    pub(super) async fn shutdown(mut self) -> io::Result<()> {
        self.stream.shutdown().await
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.buffer).await?;
        self.buffer.clear();
        // TLS buffers the records that the socket does not accept at once.
        self.stream.flush().await
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use tokio::io::ReadBuf;

    use super::*;

    /// Performs partial writes and records how many bytes each call offered.
    #[derive(Default)]
    struct PartialWriter {
        written: Vec<u8>,
        offered: Vec<usize>,
    }

    impl AsyncWrite for PartialWriter {
        fn poll_write(
            self: Pin<&mut Self>,
            context: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.poll_write_vectored(context, &[IoSlice::new(bytes)])
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            _context: &mut Context<'_>,
            slices: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let bytes = slices.iter().flat_map(|slice| slice.to_vec());
            let mut bytes: Vec<u8> = bytes.collect();
            self.offered.push(bytes.len());
            bytes.truncate(70_000);
            self.written.extend_from_slice(&bytes);
            Poll::Ready(Ok(bytes.len()))
        }

        fn is_write_vectored(&self) -> bool {
            true
        }

        fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    struct CountingReader<'a> {
        bytes: &'a [u8],
        reads: usize,
    }

    impl AsyncRead for CountingReader<'_> {
        fn poll_read(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            self.reads += 1;
            Pin::new(&mut self.bytes).poll_read(context, buffer)
        }
    }

    #[tokio::test]
    async fn large_frame_uses_vectored_write_and_preallocated_read() {
        let small = Bytes::from(vec![1; 10]);
        let large = Bytes::from(vec![2; 200_000]);
        let frames = [small.clone(), large, small];
        let mut stream = PartialWriter::default();
        let mut writer = FrameWriter::new(&mut stream);
        writer.send(frames.clone()).await.unwrap();
        assert_eq!(stream.offered, [200_018, 130_018, 60_018, 14]);
        for (is_peer, reads) in [(true, 2), (false, 4)] {
            let mut source = CountingReader {
                bytes: &stream.written,
                reads: 0,
            };
            let mut reader = FrameReader::new(&mut source);
            if is_peer {
                reader = reader.trusted();
            }
            for frame in &frames {
                assert_eq!(reader.next().await.unwrap().as_ref(), Some(frame));
            }
            assert_eq!(source.reads, reads);
        }
    }
}
