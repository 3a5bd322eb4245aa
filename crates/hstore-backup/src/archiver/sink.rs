//! The archiver's access to its location, with timeouts and with errors that name the object.
//!
//! Invariants:
//! - Only the objects of this cluster are listed, written or deleted.
//! - A directory never takes the space that the node needs on the same file system.

use std::cell::{Cell, RefCell};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use hstore_core::id::ClusterId;
use hstore_node::NodeError;
use hstore_storage::disk::Disk as _;
use hstore_storage::os::OsDisk;
use hstore_term::units::format_bytes;
use object_store::path::Path as ObjectPath;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt as _};
use tokio::time::timeout;

use crate::catalog::Catalog;
use crate::format::{ObjectName, divergence_marker, recipients_marker};
use crate::lineage;
use crate::target::{Target, TargetError, create_private};

/// The time allowed for an operation, including its retries.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A transfer gets additional time for its size at this rate.
const BYTES_PER_SECOND_MIN: u64 = 256 * 1024;

/// The space that a directory leaves free if it shares a file system with the node's data.
const RESERVED_BYTES: u64 = 512 << 20;

/// A temporary file that has not changed for this long was left by a killed process.
const ABANDONED_AFTER: Duration = Duration::from_hours(1);

/// Larger than a head and any list of recipients.
const MARKER_BYTES_MAX: u64 = 4096;

/// The reason why a step of the archiver failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ArchiveError {
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error("cannot {action} {name}: {reason}")]
    Object {
        action: &'static str,
        name: String,
        reason: String,
    },
    #[error("{0}")]
    Recipients(String),
    #[error("cannot read the node's data: {0}")]
    Node(#[from] NodeError),
    #[error(
        "{0} holds a different history of this cluster, or has a second writer, so the data \
         directories were copied or rolled back; set `backup` to a new location"
    )]
    Diverged(String),
    #[error("{0}. Expired objects are kept until the location allows deleting them")]
    Retention(Box<ArchiveError>),
}

pub(super) struct Sink {
    location: String,
    cluster: ClusterId,
    data: PathBuf,
    /// Reopened after every error, which picks up new credentials and mounts.
    target: RefCell<Option<Target>>,
    /// Whether the bucket accepts only uploads with a checksum, as under Object Lock.
    needs_checksums: Cell<bool>,
    /// Is used instead of opening the location.
    #[cfg(test)]
    pub(super) substitute: Option<Target>,
}

impl Sink {
    pub(super) fn new(location: &str, cluster: ClusterId, data: &Path) -> Sink {
        Sink {
            location: location.to_owned(),
            cluster,
            data: data.to_owned(),
            target: RefCell::default(),
            needs_checksums: Cell::new(false),
            #[cfg(test)]
            substitute: None,
        }
    }

    pub(super) fn location(&self) -> &str {
        &self.location
    }

    async fn target(&self) -> Result<Target, ArchiveError> {
        #[cfg(test)]
        if let Some(target) = &self.substitute {
            return Ok(target.clone());
        }
        if let Some(target) = self.target.borrow().clone() {
            return Ok(target);
        }
        let location = self.location.clone();
        let opening = tokio::task::spawn_blocking(move || Target::create(&location));
        let target = self.limit("open", None, 0, opening).await??;
        Ok(self.target.borrow_mut().insert(target).clone())
    }

    /// Runs an operation that transfers about `bytes` to or from an object, or the whole location.
    pub(super) async fn limit<T, E: ToString>(
        &self,
        action: &'static str,
        object: Option<ObjectName>,
        bytes: u64,
        operation: impl Future<Output = Result<T, E>>,
    ) -> Result<T, ArchiveError> {
        let limit = TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        let reason = match timeout(limit, operation).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => format!("no response within {} s", limit.as_secs()),
        };
        // The checksums may have been the cause. If they are needed, the next write finds out.
        if object.is_some() {
            self.needs_checksums.set(false);
        }
        let name = match (self.target.take(), object) {
            (Some(target), Some(object)) => target.describe(&path(object)),
            _ => self.location.clone(),
        };
        Err(ArchiveError::Object {
            action,
            name,
            reason: crate::reason::printable(&reason),
        })
    }

    /// Returns the target once it is ready to receive `bytes`.
    async fn writable(&self, name: ObjectName, bytes: u64) -> Result<Target, ArchiveError> {
        let target = self.target().await?;
        if let Some(directory) = target.directory() {
            let own = directory.join(self.cluster.to_string());
            let data = self.data.clone();
            let prepared = tokio::task::spawn_blocking(move || prepare(&own, &data, bytes));
            let prepared = async { prepared.await? };
            self.limit("write", Some(name), 0, prepared).await?;
        }
        Ok(target)
    }

    pub(super) async fn put(&self, name: ObjectName, bytes: Bytes) -> Result<(), ArchiveError> {
        let path = path(name);
        let len = bytes.len() as u64;
        let target = self.writable(name, len).await?;
        let put = self.upload(&target, &path, bytes);
        self.limit("write", Some(name), len, put).await
    }

    /// Returns the client for uploads.
    fn uploader<'a>(&self, target: &'a Target) -> &'a dyn ObjectStore {
        let fallback = target.fallback().filter(|_| self.needs_checksums.get());
        &**fallback.unwrap_or(target.store())
    }

    /// Writes an object, and repeats a rejected upload with a checksum.
    async fn upload(
        &self,
        target: &Target,
        path: &ObjectPath,
        bytes: Bytes,
    ) -> object_store::Result<()> {
        let fallback = target.fallback().filter(|_| !self.needs_checksums.get());
        let result = self.uploader(target).put(path, bytes.clone().into()).await;
        if let (Err(_), Some(fallback)) = (&result, fallback)
            && fallback.put(path, bytes.into()).await.is_ok()
        {
            self.needs_checksums.set(true);
            return Ok(());
        }
        result.map(drop)
    }

    /// Begins an object of `bytes`, which stays invisible until it is completed.
    pub(super) async fn begin_upload(
        &self,
        name: ObjectName,
        bytes: u64,
    ) -> Result<Box<dyn MultipartUpload>, ArchiveError> {
        let path = path(name);
        let target = self.writable(name, bytes).await?;
        if let Some(directory) = target.directory() {
            let file = directory.join(path.as_ref());
            // This comes first: by a wrong clock, the new upload would look abandoned too.
            let cleanup = tokio::task::spawn_blocking(move || remove_abandoned(file.parent()?));
            let _best_effort = self.limit("write", Some(name), 0, cleanup).await?;
        }
        let begin = self.uploader(&target).put_multipart(&path);
        self.limit("write", Some(name), 0, begin).await
    }

    /// Returns the size of an object, or `None` if it does not exist.
    pub(super) async fn size(&self, name: ObjectName) -> Result<Option<u64>, ArchiveError> {
        self.size_at(&path(name), Some(name)).await
    }

    async fn size_at(
        &self,
        path: &ObjectPath,
        name: Option<ObjectName>,
    ) -> Result<Option<u64>, ArchiveError> {
        let target = self.target().await?;
        let head = async {
            match target.store().head(path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                result => result.map(|meta| Some(meta.size)),
            }
        };
        self.limit("read", name, 0, head).await
    }

    fn divergence_marker(&self) -> ObjectPath {
        divergence_marker(self.cluster).into()
    }

    pub(super) async fn has_divergence_marker(&self) -> Result<bool, ArchiveError> {
        let size = self.size_at(&self.divergence_marker(), None).await?;
        Ok(size.is_some())
    }

    pub(super) async fn put_divergence_marker(&self) -> Result<(), ArchiveError> {
        if !self.has_divergence_marker().await? {
            self.put_small(&self.divergence_marker(), Bytes::new())
                .await?;
        }
        Ok(())
    }

    pub(super) async fn get_recipients(&self) -> Result<Bytes, ArchiveError> {
        self.get_small(recipients_marker(self.cluster).into()).await
    }

    pub(super) async fn get_head(&self) -> Result<Bytes, ArchiveError> {
        self.get_head_of(self.cluster).await
    }

    pub(super) async fn get_head_of(&self, cluster: ClusterId) -> Result<Bytes, ArchiveError> {
        self.get_small(path(ObjectName::Head(cluster))).await
    }

    pub(super) async fn get_ancestors(&self) -> Result<Bytes, ArchiveError> {
        self.get_small(lineage::marker(self.cluster).into()).await
    }

    pub(super) async fn put_ancestors(&self, list: Bytes) -> Result<(), ArchiveError> {
        let path = lineage::marker(self.cluster).into();
        self.put_small(&path, list).await
    }

    /// Reads a small object. The result is empty if it is missing or too large.
    async fn get_small(&self, path: ObjectPath) -> Result<Bytes, ArchiveError> {
        let target = self.target().await?;
        let get = async {
            match target.store().get(&path).await {
                Ok(object) if object.meta.size <= MARKER_BYTES_MAX => object.bytes().await,
                Ok(_) | Err(object_store::Error::NotFound { .. }) => Ok(Bytes::new()),
                Err(error) => Err(error),
            }
        };
        self.limit("read", None, 0, get).await
    }

    pub(super) async fn put_recipients(&self, recipients: Bytes) -> Result<(), ArchiveError> {
        let path = recipients_marker(self.cluster).into();
        self.put_small(&path, recipients).await
    }

    async fn put_small(&self, path: &ObjectPath, bytes: Bytes) -> Result<(), ArchiveError> {
        let target = self.target().await?;
        let put = self.upload(&target, path, bytes);
        self.limit("write to", None, 0, put).await
    }

    pub(super) async fn get(&self, name: ObjectName, bytes: u64) -> Result<Bytes, ArchiveError> {
        let target = self.target().await?;
        let get = async { target.store().get(&path(name)).await?.bytes().await };
        self.limit("read", Some(name), bytes, get).await
    }

    /// Reads the start and the end of a snapshot of `bytes` by their ranges, as a restore does.
    pub(super) async fn read_back(&self, name: ObjectName, bytes: u64) -> Result<(), ArchiveError> {
        let target = self.target().await?;
        let path = path(name);
        let store = target.store();
        let len = MARKER_BYTES_MAX.min(bytes / 2);
        let get = async |range| {
            store
                .get_range(&path, range)
                .await
                .map_err(|it| it.to_string())
        };
        let check = async {
            get(bytes - len..bytes).await?;
            let start = get(0..len).await?;
            let is_snapshot = start.starts_with(hstore_storage::snapshot::MAGIC)
                || hstore_encryption::is_encrypted(&start);
            is_snapshot.then_some(()).ok_or_else(|| {
                "it is damaged; move it away, so that a new one is written".to_owned()
            })
        };
        self.limit("restore from", Some(name), 0, check).await
    }

    pub(super) async fn list(&self) -> Result<Catalog, ArchiveError> {
        let prefix = ObjectPath::from(self.cluster.to_string());
        let mut listing = self.target().await?.store().list(Some(&prefix));
        let mut objects = Vec::new();
        loop {
            let next = async { listing.next().await.transpose() };
            let Some(meta) = self.limit("list", None, 0, next).await? else {
                return Ok(Catalog::new(self.cluster, objects));
            };
            objects.extend(ObjectName::parse(meta.location.as_ref()).zip(Some(meta.size)));
        }
    }

    /// Deletes objects. Those that are already gone are skipped.
    pub(super) async fn delete(&self, names: Vec<ObjectName>) -> Result<(), ArchiveError> {
        let target = self.target().await?;
        let result = self.delete_with(&**target.store(), names.clone()).await;
        match (result, target.fallback()) {
            (Err(_), Some(fallback)) => self.delete_with(&**fallback, names).await,
            (result, _) => result,
        }
    }

    async fn delete_with(
        &self,
        store: &dyn ObjectStore,
        names: Vec<ObjectName>,
    ) -> Result<(), ArchiveError> {
        let paths = stream::iter(names).map(|name| Ok(path(name))).boxed();
        let mut results = store.delete_stream(paths);
        loop {
            let next = async {
                match results.next().await {
                    None => Ok(false),
                    Some(Ok(_) | Err(object_store::Error::NotFound { .. })) => Ok(true),
                    Some(Err(error)) => Err(error),
                }
            };
            if !self.limit("delete from", None, 0, next).await? {
                return Ok(());
            }
        }
    }
}

fn path(name: ObjectName) -> ObjectPath {
    name.to_string().into()
}

/// Creates the cluster's directory, and checks that `bytes` leave enough space for the node.
fn prepare(directory: &Path, data: &Path, bytes: u64) -> std::io::Result<()> {
    create_private(directory)?;
    let mut may_share = directory.metadata()?.dev() == data.metadata()?.dev();
    let mut free_bytes = 0;
    for path in [directory, data] {
        may_share |= hstore_runtime::platform::may_share_space(path)?;
        free_bytes = OsDisk.free_bytes(path)?.max(free_bytes);
    }
    // Shared space runs low for both directories.
    if may_share && free_bytes < bytes.saturating_add(RESERVED_BYTES) {
        return Err(std::io::Error::other(format!(
            "less than {} would remain free for the node's data on the same file system; use \
             another disk or lower backup-retention",
            format_bytes(RESERVED_BYTES)
        )));
    }
    Ok(())
}

/// Removes the temporary files of interrupted snapshot uploads, which listings do not show.
fn remove_abandoned(directory: &Path) -> Option<()> {
    for file in std::fs::read_dir(directory).ok()?.flatten() {
        let modified = file.metadata().ok()?.modified().ok()?;
        let age = (UNIX_EPOCH + hstore_net::clock::host_time()).duration_since(modified);
        let is_temporary = file.file_name().to_string_lossy().contains(".snap#");
        if is_temporary && age.is_ok_and(|age| age > ABANDONED_AFTER) {
            std::fs::remove_file(file.path()).ok()?;
        }
    }
    Some(())
}
