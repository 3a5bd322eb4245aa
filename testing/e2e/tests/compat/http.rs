//! Sends HTTP requests and converts the responses into comparable fields.

use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use hstore_harness::http::fetch;
use serde_json::Value;
use tokio::net::TcpStream;

use super::response::{self, Fields, Normalizer};

const TIMEOUT: Duration = Duration::from_secs(8);

/// Status codes for an unknown path or method.
const NO_ROUTE: [u16; 2] = [404, 405];

/// Sends `body` over a WebSocket, and returns the JSON fields of the first message.
async fn over_websocket(address: &str, path: &str, body: &str) -> Option<Value> {
    let stream = TcpStream::connect(address).await.ok()?;
    let opening = tokio_tungstenite::client_async(format!("ws://{address}{path}"), stream);
    let (mut socket, _response) = opening.await.ok()?;
    socket.send(body.into()).await.ok()?;
    serde_json::from_str(socket.next().await?.ok()?.to_text().ok()?).ok()
}

/// Returns the status and the JSON fields or text of the body. The body of a 404 or 405 response is
/// free-form text and is not compared. The method `WS` stands for a WebSocket.
pub(super) async fn send(address: &str, line: &str, body: &str, normalizer: &Normalizer) -> Fields {
    if let Some(path) = line.strip_prefix("WS ") {
        let exchange = tokio::time::timeout(TIMEOUT, over_websocket(address, path, body));
        let Ok(Some(value)) = exchange.await else {
            return response::marker("no response");
        };
        let mut fields = Fields::new();
        add("", &value, normalizer, &mut fields);
        return fields;
    }
    let request = fetch(address, line, &[("content-type", "application/json")], body);
    let Ok(Ok(response)) = tokio::time::timeout(TIMEOUT, request).await else {
        return response::marker("no response");
    };
    let status = response.status().as_u16();
    let body = response.body();
    let mut fields = Fields::from([("http".to_owned(), status.to_string())]);
    if NO_ROUTE.contains(&status) {
        return fields;
    }
    if let Ok(value) = serde_json::from_str(body) {
        add("", &value, normalizer, &mut fields);
    } else {
        fields.insert("body".to_owned(), response::abbreviate(body.trim()));
    }
    fields
}

fn add(path: &str, value: &Value, normalizer: &Normalizer, fields: &mut Fields) {
    match value {
        Value::Object(members) => {
            if !path.is_empty() {
                fields.insert(path.to_owned(), "{}".to_owned());
            }
            for (name, value) in members {
                add(&response::join(path, name), value, normalizer, fields);
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                add(&format!("{path}[{index}]"), item, normalizer, fields);
            }
        }
        value => {
            let text = match value {
                // 64-bit integers are encoded as strings, so `"1"` and `1` must not compare equal.
                Value::String(text) => normalizer.json_text(path, text),
                other => format!("{other} (not a string)"),
            };
            fields.insert(path.to_owned(), text);
        }
    }
}
