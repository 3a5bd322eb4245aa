//! Unary and streaming RPCs with dynamic messages.
//!
//! Every RPC and stream read has a timeout. A timeout is compared like any other response.

use std::str::FromStr as _;
use std::time::Duration;

use prost_reflect::{DynamicMessage, MethodDescriptor};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::protos::DynamicCodec;

const TIMEOUT: Duration = Duration::from_secs(8);

/// How long a stream must stay silent to count as idle.
const QUIET_PERIOD: Duration = Duration::from_millis(250);

/// Capacity of a stream's request queue.
const REQUESTS_MAX: usize = 64;

pub(super) type Metadata = [(String, String)];

pub(super) async fn unary(
    channel: &Channel,
    method: &MethodDescriptor,
    metadata: &Metadata,
    message: DynamicMessage,
) -> Result<DynamicMessage, Status> {
    let mut client = client(channel).await?;
    let call = client.unary(request(message, metadata), path(method), codec(method));
    match tokio::time::timeout(TIMEOUT, call).await {
        Ok(response) => response.map(tonic::Response::into_inner),
        Err(_) => Err(Status::cancelled("request timed out")),
    }
}

/// A bidirectional stream.
pub(super) struct Stream {
    requests: Option<mpsc::Sender<DynamicMessage>>,
    responses: mpsc::UnboundedReceiver<Result<DynamicMessage, Status>>,
    pub(super) method: MethodDescriptor,
}

/// The result of reading from a stream.
pub(super) enum Next {
    Message(DynamicMessage),
    End,
    Failed(Status),
    TimedOut,
}

impl Stream {
    /// Opens a stream and reads it in a background task, because some servers send no headers until
    /// they have a message.
    pub(super) fn open(channel: &Channel, method: MethodDescriptor, metadata: &Metadata) -> Stream {
        let (requests, request_rx) = mpsc::channel(REQUESTS_MAX);
        let (response_tx, responses) = mpsc::unbounded_channel();
        let channel = channel.clone();
        let request = request(ReceiverStream::new(request_rx), metadata);
        let path = path(&method);
        let codec = codec(&method);
        tokio::spawn(async move {
            let end = async {
                let mut client = client(&channel).await?;
                let mut stream = client.streaming(request, path, codec).await?.into_inner();
                while let Some(message) = stream.message().await? {
                    if response_tx.send(Ok(message)).is_err() {
                        return Ok(());
                    }
                }
                Ok(())
            };
            if let Err(status) = end.await {
                // The receiver is dropped when the case ends.
                let _closed = response_tx.send(Err(status));
            }
        });
        Stream {
            requests: Some(requests),
            responses,
            method,
        }
    }

    pub(super) async fn send(&mut self, message: DynamicMessage) {
        if let Some(requests) = &self.requests {
            // If the server has closed the stream, the next read reports it.
            let _closed = requests.send(message).await;
        }
    }

    pub(super) fn half_close(&mut self) {
        self.requests = None;
    }

    pub(super) async fn next(&mut self) -> Next {
        self.next_within(TIMEOUT).await
    }

    pub(super) async fn next_if_any(&mut self) -> Next {
        self.next_within(QUIET_PERIOD).await
    }

    async fn next_within(&mut self, timeout: Duration) -> Next {
        match tokio::time::timeout(timeout, self.responses.recv()).await {
            Ok(Some(Ok(message))) => Next::Message(message),
            Ok(Some(Err(status))) => Next::Failed(status),
            Ok(None) => Next::End,
            Err(_) => Next::TimedOut,
        }
    }
}

async fn client(channel: &Channel) -> Result<Grpc<Channel>, Status> {
    let mut client = Grpc::new(channel.clone())
        .max_decoding_message_size(usize::MAX)
        .max_encoding_message_size(usize::MAX);
    client
        .ready()
        .await
        .map_err(|error| Status::unknown(error.to_string()))?;
    Ok(client)
}

fn request<T>(message: T, metadata: &Metadata) -> Request<T> {
    let mut request = Request::new(message);
    for (name, value) in metadata {
        let name = AsciiMetadataKey::from_str(name).expect("valid metadata name");
        let value = AsciiMetadataValue::from_str(value).expect("valid metadata value");
        request.metadata_mut().insert(name, value);
    }
    request
}

fn path(method: &MethodDescriptor) -> PathAndQuery {
    let service = method.parent_service().full_name();
    PathAndQuery::from_str(&format!("/{service}/{}", method.name())).expect("valid method path")
}

fn codec(method: &MethodDescriptor) -> DynamicCodec {
    DynamicCodec {
        output: method.output(),
    }
}
