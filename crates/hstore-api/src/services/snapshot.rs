//! etcd's Snapshot RPC, which streams this node's state as a file in hstore's or etcd's format.
//!
//! Invariants:
//! - The last message is the SHA-256 checksum of all preceding data.
//! - Only a few messages are buffered for a stalled client, which loses its backup slot after
//!   `STALL_TIMEOUT`.
//! - The stream ends with either the checksum or an error.
//! - While `backup-recipients` is set, only root can get a snapshot that is not encrypted, and only
//!   by asking for one.
//! - A linearizable snapshot holds every write that was acknowledged before the request.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_encryption::{Encryptor, Recipients};
use hstore_etcd_snapshot::Export;
use hstore_node::{Backup, Node, NodeError};
use hstore_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use hstore_proto::{metadata, status};
use hstore_runtime::dynamic_settings::options::backup_recipients;
use hstore_storage::backup::{BackupSource, TRAILER_BYTES, trailer_of};
use hstore_storage::snapshot::{SnapshotError, SnapshotReader};
use ring::digest::{self, SHA256};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::render::{self, ETCD_VERSION};
use crate::deadline::TIMEOUT_DEFAULT;
use crate::errors::{node_error, with_remedy};
use crate::pipeline::call::{CallContext, RpcResult};

/// The blob size that etcd clients expect.
const BLOB_BYTES: usize = 32 * 1024;

/// The size of each read from the backup.
const READ_BYTES: usize = 1024 * 1024;

/// The number of messages buffered per client. The sender waits when the queue is full.
const QUEUE_CAPACITY: usize = 16;

/// How long a client may stop reading before its snapshot is aborted to free the backup slot.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// The default timeout for a whole snapshot, equal to the maximum RPC timeout.
const TIMEOUT: Duration = Duration::from_hours(1);

/// How long a serializable snapshot waits to learn the current `backup-recipients`.
const CATCH_UP_WAIT: Duration = Duration::from_secs(1);

pub(crate) type ResponseStream = BoxStream<SnapshotResponse>;

/// What a request asks for in its metadata.
struct Wanted {
    is_etcd: bool,
    is_linearizable: bool,
    encryption: Encryption,
}

/// What a client expects while `backup-recipients` is set.
#[derive(Clone, Copy)]
enum Encryption {
    Age,
    Plaintext,
    /// It knows nothing of encryption, like etcdctl, and would fail on an encrypted stream.
    Unaware,
}

impl Wanted {
    fn parse(headers: &MetadataMap, is_etcd_by_default: bool) -> Result<Wanted, Status> {
        let format = choice(headers, metadata::SNAPSHOT_FORMAT, &["hstore", "etcd"])?;
        let levels = ["linearizable", "serializable"];
        let consistency = choice(headers, metadata::SNAPSHOT_CONSISTENCY, &levels)?;
        let plaintext = choice(headers, metadata::SNAPSHOT_PLAINTEXT, &["true"])?;
        let encryption = if headers.contains_key(metadata::SNAPSHOT_ENCRYPTION) {
            Encryption::Age
        } else if plaintext.is_some() {
            Encryption::Plaintext
        } else {
            Encryption::Unaware
        };
        Ok(Wanted {
            is_etcd: format.map_or(is_etcd_by_default, |it| it == "etcd"),
            is_linearizable: consistency == Some("linearizable"),
            encryption,
        })
    }
}

/// Returns the value of the metadata `name`, which must be one of `choices`.
fn choice(
    headers: &MetadataMap,
    name: &'static str,
    choices: &[&'static str],
) -> Result<Option<&'static str>, Status> {
    let Some(value) = headers.get(name) else {
        return Ok(None);
    };
    let is_given = |choice: &&str| choice.as_bytes() == value.as_bytes();
    let known = choices.iter().copied().find(is_given);
    known.map(Some).ok_or_else(|| {
        let detail = format!("{name} must be {}", choices.join(" or "));
        status::failure(ErrorCode::InvalidArgument, detail)
    })
}

/// Starts streaming a snapshot of this node's applied state.
pub(crate) async fn start(
    node: &Node,
    request: Request<SnapshotRequest>,
    is_etcd_by_default: bool,
) -> RpcResult<ResponseStream> {
    let call = CallContext::with_timeout(&request, node, TIMEOUT)?;
    let wanted = Wanted::parse(request.metadata(), is_etcd_by_default)?;
    let catch_up = |wait: Duration| node.caught_up(call.deadline.min(Instant::now() + wait));
    if wanted.is_linearizable {
        catch_up(TIMEOUT_DEFAULT).await.map_err(not_current)?;
    } else {
        // `backup-recipients` may just have been set through another node. Without a quorum, a
        // snapshot is needed most, so the local state decides.
        let _stale = catch_up(CATCH_UP_WAIT).await;
    }
    // A request that is refused must not take a backup slot.
    recipients(node, &call.principal, wanted.encryption)?;
    let backup = if wanted.is_etcd {
        node.backup_as(encode_for_etcd, call.deadline).await
    } else {
        node.backup(call.deadline).await
    };
    let backup = backup.map_err(node_error)?;
    // The node may have caught up with the setting while the backup was being prepared.
    let recipients = recipients(node, &call.principal, wanted.encryption)?;
    if let Some(auditor) = &call.auditor {
        auditor.read_store();
    }
    let (responses, receiver) = mpsc::channel(QUEUE_CAPACITY + 1);
    let sender = SnapshotSender {
        node: node.clone(),
        responses,
        deadline: call.deadline,
    };
    let mut response = Response::new(ReceiverStream::new(receiver).boxed());
    if recipients.is_some() {
        let age = "age".try_into().expect("the value is ASCII");
        response
            .metadata_mut()
            .insert(metadata::SNAPSHOT_ENCRYPTION, age);
    }
    tokio::spawn(sender.run(backup, recipients));
    Ok(response)
}

/// Returns the error of a node that could not catch up.
fn not_current(error: NodeError) -> Status {
    if !matches!(error, NodeError::NoQuorum | NodeError::Timeout) {
        return node_error(error);
    }
    let detail = "this node cannot confirm that it has every acknowledged write. Use another \
                  member, or accept possibly stale data with consistency=serializable, or \
                  --serializable in hstore-cli";
    with_remedy(error.code(), status::text(error.code()), detail)
}

/// Returns the keys to encrypt the snapshot to, if any.
fn recipients(
    node: &Node,
    principal: &Principal,
    encryption: Encryption,
) -> Result<Option<Recipients>, Status> {
    let recipients = backup_recipients(&node.options());
    let recipients =
        recipients.map_err(|error| status::failure(ErrorCode::InvalidConfig, error))?;
    if recipients.is_none() {
        return Ok(None);
    }
    let code = ErrorCode::PermissionDenied;
    match encryption {
        Encryption::Age => Ok(recipients),
        Encryption::Plaintext if node.auth().is_unlimited(principal) => Ok(None),
        Encryption::Plaintext => {
            let detail = "backup-recipients is set, so an unencrypted snapshot needs the root \
                          role. Save an encrypted one with hstore-cli snapshot save";
            Err(with_remedy(code, status::text(code), detail))
        }
        Encryption::Unaware => {
            // The message has the remedy too, because etcd's clients show no detail.
            let text = "hstore: backup-recipients is set, and this client cannot save an encrypted \
                        snapshot; use hstore-cli snapshot save FILE, with --format etcd \
                        --plaintext for an unencrypted file that etcd can restore";
            Err(with_remedy(code, text, text.trim_start_matches("hstore: ")))
        }
    }
}

fn encode_for_etcd(snapshot: SnapshotReader) -> Result<Box<dyn BackupSource>, SnapshotError> {
    let export = Export::new(snapshot)?;
    // The response has no field for warnings, and failing would leave the operator without backups.
    for warning in export.warnings() {
        tracing::warn!("snapshot in etcd's format: {warning}");
    }
    Ok(Box::new(export.into_stream()?))
}

struct SnapshotSender {
    node: Node,
    responses: mpsc::Sender<Result<SnapshotResponse, Status>>,
    deadline: Instant,
}

impl SnapshotSender {
    async fn run(self, backup: Backup, recipients: Option<Recipients>) {
        // Reserve a slot for the error, because a stalled client leaves the queue full.
        let Ok(last) = self.responses.reserve().await else {
            return;
        };
        if let Err(Some(error)) = self.send_all(backup, recipients).await {
            last.send(Err(node_error(error)));
        }
    }

    /// Sends the data and the checksum. Returns `Err(None)` if the client has disconnected.
    async fn send_all(
        &self,
        mut backup: Backup,
        recipients: Option<Recipients>,
    ) -> Result<(), Option<NodeError>> {
        let mut first = Some((render::header(backup.header()), backup.applied().index.0));
        // An encrypted snapshot contains the trailer, and is followed by a checksum of its own.
        let mut encryption =
            recipients.map(|keys| (Encryptor::new(&keys), digest::Context::new(&SHA256)));
        let mut remaining = match &encryption {
            Some((encryptor, _)) => encryptor.file_bytes(backup.remaining_bytes() + TRAILER_BYTES),
            None => backup.remaining_bytes(),
        };
        let mut send_data = async |mut chunk: Bytes| {
            while !chunk.is_empty() {
                let blob = chunk.split_to(chunk.len().min(BLOB_BYTES));
                remaining -= blob.len() as u64;
                let (header, applied_index) = first.take().unzip();
                let applied_index = applied_index.unwrap_or(0);
                self.send(SnapshotResponse {
                    header,
                    applied_index,
                    ..message(remaining, blob)
                })
                .await?;
            }
            Ok::<_, Option<NodeError>>(())
        };
        while let Some(mut chunk) = backup.next(READ_BYTES, self.deadline).await? {
            if let Some((encryptor, checksum)) = &mut encryption {
                chunk = encryptor.push(&chunk).into();
                checksum.update(&chunk);
            }
            send_data(chunk).await?;
        }
        let mut trailer = backup.trailer().ok_or(NodeError::Timeout)?;
        if let Some((mut encryptor, mut checksum)) = encryption {
            let last = [encryptor.push(&trailer), encryptor.finish()].concat();
            checksum.update(&last);
            trailer = trailer_of(&checksum);
            send_data(last.into()).await?;
        }
        self.send(message(0, Bytes::copy_from_slice(&trailer)))
            .await
    }

    async fn send(&self, response: SnapshotResponse) -> Result<(), Option<NodeError>> {
        let deadline = self.deadline.min(Instant::now() + STALL_TIMEOUT);
        tokio::select! {
            biased; // Check for shutdown first, so that a stopped node sends nothing.
            _reason = self.node.failed() => Err(Some(NodeError::ShuttingDown)),
            sent = timeout_at(deadline, self.responses.send(Ok(response))) => match sent {
                Ok(Ok(())) => Ok(()),
                Ok(Err(_closed)) => Err(None),
                Err(_elapsed) => Err(Some(NodeError::Timeout)),
            }
        }
    }
}

fn message(remaining_bytes: u64, blob: Bytes) -> SnapshotResponse {
    SnapshotResponse {
        header: None,
        remaining_bytes,
        blob,
        version: ETCD_VERSION.to_owned(),
        applied_index: 0,
    }
}
