//! Splits a request body into JSON messages as they arrive.
//!
//! Only brackets and strings are recognized here. The parser validates each message.
//!
//! Invariant: the result does not depend on how the body is divided into chunks.

use tonic::Status;

use super::json;
use crate::pipeline::admit::budget::{BufferedBody, StreamBuffer};

pub(super) struct Splitter(StreamBuffer);

impl Splitter {
    /// Waits for the first bytes. UTF-16 comes from a saved file, so it is read whole.
    pub(super) async fn new(mut buffer: StreamBuffer) -> Result<Splitter, Status> {
        buffer.fill_to(1).await?;
        if let [0xfe | 0xff, ..] = buffer.bytes() {
            while buffer.fill().await? {}
            let whole = buffer.take(buffer.bytes().len());
            buffer.push(json::text(&whole)?.as_bytes())?;
        }
        Ok(Splitter(buffer))
    }

    /// Returns the next message, or `None` at the end of the body.
    pub(super) async fn next(&mut self) -> Result<Option<BufferedBody>, Status> {
        let buffer = &mut self.0;
        while buffer.bytes().trim_ascii_start().is_empty() {
            buffer.take(buffer.bytes().len());
            if !buffer.fill().await? {
                return Ok(None);
            }
        }
        let mut scanner = Scanner::default();
        let mut len = 0;
        loop {
            let mut unseen = buffer.bytes()[len..].iter();
            if let Some(last) = unseen.position(|byte| scanner.ends_message(*byte)) {
                return Ok(Some(buffer.take(len + last + 1)));
            }
            len = buffer.bytes().len();
            if !buffer.fill().await? {
                return Ok(Some(buffer.take(len)));
            }
        }
    }
}

#[derive(Default)]
struct Scanner {
    depth: usize,
    in_string: bool,
    is_escaped: bool,
}

impl Scanner {
    fn ends_message(&mut self, byte: u8) -> bool {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' if self.in_string => self.is_escaped = true,
            b'"' if self.depth > 0 => self.in_string = !self.in_string,
            _ if self.in_string => {}
            b'{' => self.depth += 1,
            b'}' if self.depth > 1 => self.depth -= 1,
            b'}' => return true,
            // Outside an object, only white space, a byte order mark and `null` can be valid.
            _ => return self.depth == 0 && !b" \t\r\n\xef\xbb\xbfnul".contains(&byte),
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use http_body::Frame;
    use http_body_util::StreamBody;
    use tonic::body::Body;

    use super::*;
    use crate::dispatch::Dispatcher;
    use crate::pipeline::admit::budget::BodySource;
    use crate::testing::*;

    #[tokio::test]
    async fn messages_do_not_depend_on_chunks_or_encoding() {
        let (context, _lifecycle) = api_context_with(|_config| {}).await;
        let dispatcher = Dispatcher::new(context, crate::ApiConfig::default(), Arc::default());
        let expected = [r#"{"a":{"b":"}\"{\\"}}"#, "{}", "{\n}", "x", "{\"open"];
        let text = format!("\u{feff}{}\r\n{}", expected[0], expected[1..].concat());
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (bytes, size) in [(text.as_bytes(), 1), (text.as_bytes(), 99), (&utf16, 3)] {
            let chunks = bytes.chunks(size).map(Bytes::copy_from_slice);
            let frames: Vec<Result<_, Status>> = chunks.map(Frame::data).map(Ok).collect();
            let body = Body::new(StreamBody::new(futures::stream::iter(frames)));
            let buffer = dispatcher.buffer_stream(BodySource::Internal(body));
            let mut splitter = Splitter::new(buffer).await.unwrap();
            for expected in expected {
                let message = splitter.next().await.unwrap().unwrap();
                assert_eq!(json::text(&message).unwrap().trim(), expected);
            }
            assert!(splitter.next().await.unwrap().is_none());
        }
    }
}
