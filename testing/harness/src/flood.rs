//! Uses up the connections of a node under test.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Context as _, Result};

use crate::wait::TIMEOUT;

/// Opens one watch per connection until the node refuses one. Fails if a client gets no response.
pub fn watch_until_refused(address: &str) -> Result<Vec<TcpStream>> {
    let body = r#"{"create_request":{"key":"dw=="}}"#;
    let request = format!(
        "POST /v3/watch HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut held = Vec::new();
    loop {
        let mut stream = TcpStream::connect(address)?;
        let mut status = [0; 12];
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(request.as_bytes())?;
        stream
            .read_exact(&mut status)
            .with_context(|| format!("no response after {} watches", held.len()))?;
        if !status.ends_with(b"200") {
            return Ok(held);
        }
        held.push(stream);
    }
}
