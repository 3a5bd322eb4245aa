//! Message framing: a version byte, a varint length and the protobuf message.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use super::{DecodeError, VERSION};

/// Encodes a message in one allocation of the right size.
pub(crate) fn encode<M: Message>(message: &M) -> Bytes {
    encode_as(VERSION, message)
}

/// Encodes a message with the given version byte.
pub(crate) fn encode_as<M: Message>(version: u8, message: &M) -> Bytes {
    let mut buffer = start(version, message.encoded_len());
    message.encode_raw(&mut buffer);
    buffer.freeze()
}

/// Encodes the fields of `first` and then those of `second` as one message.
pub(super) fn encode_joined<M: Message>(first: &M, second: &M) -> Bytes {
    let len = first.encoded_len() + second.encoded_len();
    let mut buffer = start(VERSION, len);
    first.encode_raw(&mut buffer);
    second.encode_raw(&mut buffer);
    buffer.freeze()
}

/// Appends the fields of `more` to the message in `frame`.
pub(crate) fn extend<M: Message>(mut frame: Bytes, more: &M) -> Result<Bytes, DecodeError> {
    let version = read_version(&mut frame, u8::MAX)?;
    let mut buffer = start(version, read_length(&mut frame)? + more.encoded_len());
    buffer.put_slice(&frame);
    more.encode_raw(&mut buffer);
    Ok(buffer.freeze())
}

/// Returns the header of a frame, with capacity for a message of `len` bytes.
#[inline]
fn start(version: u8, len: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(1 + encoded_len_varint(len as u64) + len);
    buffer.put_u8(version);
    encode_varint(len as u64, &mut buffer);
    buffer
}

/// Decodes a frame that spans all of `bytes`.
pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, DecodeError> {
    decode_up_to(bytes, VERSION).map(|(_version, message)| message)
}

/// Decodes a message whose version byte is at most `known`, and returns that byte with it.
#[inline]
pub(crate) fn decode_up_to<M: Message + Default>(
    mut bytes: Bytes,
    known: u8,
) -> Result<(u8, M), DecodeError> {
    let version = read_version(&mut bytes, known)?;
    let len = read_length(&mut bytes)?;
    if bytes.remaining() > len {
        return Err(DecodeError::Malformed("trailing bytes"));
    }
    M::decode(bytes)
        .map(|message| (version, message))
        .map_err(|_| DecodeError::Malformed("invalid protobuf"))
}

/// Reads the version byte, which must be in `1..=known`.
pub(super) fn read_version(bytes: &mut Bytes, known: u8) -> Result<u8, DecodeError> {
    if !bytes.has_remaining() {
        return Err(DecodeError::Truncated);
    }
    match bytes.get_u8() {
        0 => Err(DecodeError::Malformed("format version 0")),
        found if found <= known => Ok(found),
        found => Err(DecodeError::TooNew { found, known }),
    }
}

/// Reads a length and checks that at least that many bytes remain.
pub(super) fn read_length(bytes: &mut Bytes) -> Result<usize, DecodeError> {
    let len = read_varint(bytes)?;
    match usize::try_from(len) {
        Ok(len) if len <= bytes.remaining() => Ok(len),
        _ => Err(DecodeError::Truncated),
    }
}

pub(super) fn read_varint(bytes: &mut Bytes) -> Result<u64, DecodeError> {
    const VARINT_BYTES_MAX: usize = 10;
    let terminated = bytes.iter().take(VARINT_BYTES_MAX).any(|byte| *byte < 0x80);
    if !terminated && bytes.remaining() < VARINT_BYTES_MAX {
        return Err(DecodeError::Truncated);
    }
    decode_varint(bytes).map_err(|_| DecodeError::Malformed("invalid varint"))
}
