//! Decodes incoming frames into gRPC messages and end-of-stream events.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf as _, Bytes, BytesMut};

use super::send::{INITIAL_WINDOW_SIZE, Outgoing, WINDOW_BYTES_MAX};
use super::{Event, Frame, MESSAGE_PREFIX_BYTES, StreamId, flag, kind};

/// Number of consumed bytes that triggers a window update.
const WINDOW_UPDATE_BYTES: u32 = WINDOW_BYTES_MAX / 4;

/// The receive state of a connection.
#[derive(Debug, Default)]
pub(super) struct Incoming {
    /// The incomplete message of each stream.
    partial: BTreeMap<StreamId, BytesMut>,
    /// The buffer of the last reassembled message. Reusing it spares large responses the page faults
    /// of a new allocation.
    spare: BytesMut,
    /// Bytes received since the last window update, per stream. Stream 0 is the connection.
    consumed: BTreeMap<StreamId, u32>,
}

impl Incoming {
    pub(super) fn handle(
        &mut self,
        frame: Frame,
        outgoing: &mut Outgoing,
        events: &mut Vec<Event>,
    ) -> Result<()> {
        let id = frame.stream;
        let end_stream = frame.flags & flag::END_STREAM != 0;
        match frame.kind {
            kind::DATA => {
                self.release_capacity(id, frame.payload.len() as u32, outgoing);
                let data = without_padding(frame)?;
                self.reassemble(id, data, events);
                if end_stream {
                    self.end(id, outgoing, events);
                }
            }
            kind::HEADERS if end_stream => self.end(id, outgoing, events),
            kind::RST_STREAM => self.end(id, outgoing, events),
            kind::SETTINGS if frame.flags & flag::ACK == 0 => {
                let mut settings = frame.payload;
                while settings.remaining() >= 6 {
                    let setting = settings.get_u16();
                    let value = settings.get_u32();
                    if setting == INITIAL_WINDOW_SIZE {
                        outgoing.set_stream_window(value);
                    }
                }
                outgoing.ack_settings();
            }
            kind::PING if frame.flags & flag::ACK == 0 => outgoing.pong(&frame.payload),
            kind::WINDOW_UPDATE => {
                let mut payload = frame.payload;
                ensure!(payload.len() == 4, "invalid WINDOW_UPDATE length");
                outgoing.on_window_update(id, payload.get_u32() & WINDOW_BYTES_MAX);
            }
            kind::GOAWAY => bail!("the server sent GOAWAY"),
            kind::PUSH_PROMISE => bail!("the server sent PUSH_PROMISE with push disabled"),
            kind::HEADERS | kind::CONTINUATION | kind::SETTINGS | kind::PING => {}
            // Unknown frame types are ignored (RFC 9113, section 4.1).
            _other => {}
        }
        Ok(())
    }

    fn end(&mut self, id: StreamId, outgoing: &mut Outgoing, events: &mut Vec<Event>) {
        self.partial.remove(&id);
        self.consumed.remove(&id);
        outgoing.close_stream(id);
        events.push(Event::Ended(id));
    }

    fn release_capacity(&mut self, id: StreamId, bytes: u32, outgoing: &mut Outgoing) {
        for id in [0, id] {
            let consumed = self.consumed.entry(id).or_default();
            *consumed += bytes;
            if *consumed >= WINDOW_UPDATE_BYTES {
                outgoing.send_window_update(id, *consumed);
                *consumed = 0;
            }
        }
    }

    fn reassemble(&mut self, id: StreamId, mut data: Bytes, events: &mut Vec<Event>) {
        if let Some(mut partial) = self.partial.remove(&id) {
            partial.extend_from_slice(&data);
            while let Some(end) = message_end(&partial).filter(|end| *end <= partial.len()) {
                let message = partial.split_to(end).freeze();
                events.push(Event::Message(id, message.slice(MESSAGE_PREFIX_BYTES..)));
            }
            if partial.is_empty() {
                self.spare = partial;
            } else {
                self.partial.insert(id, partial);
            }
            return;
        }
        while let Some(end) = message_end(&data).filter(|end| *end <= data.len()) {
            data.advance(MESSAGE_PREFIX_BYTES);
            events.push(Event::Message(
                id,
                data.split_to(end - MESSAGE_PREFIX_BYTES),
            ));
        }
        if !data.is_empty() {
            let mut partial = std::mem::take(&mut self.spare);
            partial.reserve(message_end(&data).unwrap_or(0));
            partial.extend_from_slice(&data);
            self.partial.insert(id, partial);
        }
    }
}

/// Returns the offset at which the first message ends, if `data` has its prefix.
fn message_end(data: &[u8]) -> Option<usize> {
    let prefix = data.get(..MESSAGE_PREFIX_BYTES)?;
    let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
    Some(MESSAGE_PREFIX_BYTES + length)
}

fn without_padding(frame: Frame) -> Result<Bytes> {
    let mut data = frame.payload;
    if frame.flags & flag::PADDED != 0 {
        ensure!(!data.is_empty(), "missing pad length");
        let padding = usize::from(data.get_u8());
        let rest = data.len().checked_sub(padding);
        data.truncate(rest.context("padding exceeds the frame length")?);
    }
    Ok(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(stream: StreamId, flags: u8, payload: &'static [u8]) -> Frame {
        Frame {
            kind: kind::DATA,
            flags,
            stream,
            payload: Bytes::from_static(payload),
        }
    }

    #[test]
    fn reassembles_messages_across_frames() {
        let mut outgoing = Outgoing::with_preface();
        let mut incoming = Incoming::default();
        let mut events = Vec::new();
        for frame in [
            data(1, 0, &[0, 0, 0, 0, 2, b'a']),
            data(3, 0, &[0, 0]),
            data(1, 0, &[b'b', 0, 0, 0, 0, 0, 0]),
            data(3, flag::PADDED, &[2, 0, 0, 1, b'c', 9, 9]),
            data(1, flag::END_STREAM, &[0, 0, 0, 1, b'd']),
        ] {
            incoming.handle(frame, &mut outgoing, &mut events).unwrap();
        }
        assert_eq!(
            events,
            [
                Event::Message(1, Bytes::from_static(b"ab")),
                Event::Message(1, Bytes::new()),
                Event::Message(3, Bytes::from_static(b"c")),
                Event::Message(1, Bytes::from_static(b"d")),
                Event::Ended(1),
            ]
        );
    }

    #[test]
    fn error_response_ends_stream_without_message() {
        let mut outgoing = Outgoing::with_preface();
        let mut incoming = Incoming::default();
        let mut events = Vec::new();
        let trailers = Frame {
            kind: kind::HEADERS,
            flags: flag::END_STREAM | flag::END_HEADERS,
            stream: 5,
            payload: Bytes::new(),
        };
        incoming
            .handle(trailers, &mut outgoing, &mut events)
            .unwrap();
        assert_eq!(events, [Event::Ended(5)]);
        let goaway = Frame {
            kind: kind::GOAWAY,
            flags: 0,
            stream: 0,
            payload: Bytes::new(),
        };
        incoming
            .handle(goaway, &mut outgoing, &mut events)
            .unwrap_err();
    }
}
