//! An object store in memory whose writes and deletes can fail.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use hstore_core::error::CodedError;
use hstore_storage::store::RecordReader;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt as _, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use tokio::time::sleep;

use crate::Target;
use crate::restore::tests::restore_to;
use crate::restore::{Archive, RestorePoint, SnapshotFile};

/// The duration of a request, during which a writer can crash or race with another.
const LATENCY: Duration = Duration::from_millis(40);

#[derive(Debug, Default)]
pub(super) struct Bucket {
    pub(super) objects: Arc<InMemory>,
    /// Makes the next writes fail. One with a delay takes effect after it nevertheless.
    pub(super) failing_writes: Mutex<Vec<Option<Duration>>>,
    pub(super) denies_deletes: AtomicBool,
    pub(super) denies_ranges: AtomicBool,
}

impl Bucket {
    /// Returns the names that contain `part`, in order.
    pub(super) async fn names(&self, part: &str) -> Vec<Path> {
        let names = self.objects.list(None).map_ok(|object| object.location);
        let mut names: Vec<Path> = names.try_collect().await.unwrap();
        names.retain(|name| name.as_ref().contains(part));
        names
    }

    pub(super) async fn read(&self, name: &Path) -> Bytes {
        self.objects.get(name).await.unwrap().bytes().await.unwrap()
    }

    /// Opens a copy of the current contents.
    pub(super) async fn archive(&self) -> Result<Archive, CodedError> {
        Archive::from_target(Target::from_store(Arc::new(self.objects.fork()))).await
    }

    /// Restores a point, and returns every value in the history of the new data directory.
    pub(super) async fn restore(&self, point: RestorePoint) -> Result<Vec<Bytes>, CodedError> {
        let data = tempfile::tempdir().unwrap();
        restore_to(&data, &self.archive().await?, point).await?;
        let entries = std::fs::read_dir(data.path().join("snapshots")).unwrap();
        let mut paths = entries.map(|entry| entry.unwrap().path());
        let file = SnapshotFile::open(
            &paths.find(|path| path.is_file()).unwrap(),
            &hstore_encryption::Identities::default(),
        )?;
        let (_machine, mut reader) = RecordReader::open(&file.read()?).unwrap();
        let blocks = std::iter::from_fn(|| reader.next_block().unwrap());
        Ok(blocks.flatten().map(|record| record.value).collect())
    }
}

fn injected() -> object_store::Error {
    let store = "bucket";
    let source = "injected failure".into();
    object_store::Error::Generic { store, source }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bucket")
    }
}

#[async_trait::async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(&self, name: &Path, bytes: PutPayload, _: PutOptions) -> Result<PutResult> {
        let failure = self.failing_writes.lock().unwrap().pop();
        let delay = failure.unwrap_or(Some(LATENCY)).ok_or_else(injected)?;
        let objects = self.objects.clone();
        let name = name.clone();
        // A request outlives the writer that sent it.
        let request = tokio::spawn(async move {
            sleep(delay).await;
            objects.put(&name, bytes).await
        });
        match failure {
            Some(_) => Err(injected()),
            None => request.await.unwrap(),
        }
    }

    async fn put_multipart_opts(
        &self,
        name: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        sleep(LATENCY).await;
        if self.failing_writes.lock().unwrap().pop().is_some() {
            return Err(injected());
        }
        self.objects.put_multipart(name).await
    }

    async fn get_opts(&self, name: &Path, options: GetOptions) -> Result<GetResult> {
        if options.range.is_some() && self.denies_ranges.load(Ordering::Relaxed) {
            return Err(injected());
        }
        let result = self.objects.get_opts(name, options).await;
        sleep(LATENCY).await;
        result
    }

    fn delete_stream(
        &self,
        names: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        if self.denies_deletes.load(Ordering::Relaxed) {
            return names.map(|_name| Err(injected())).boxed();
        }
        let names = names.then(|name| async {
            sleep(LATENCY).await;
            name
        });
        self.objects.delete_stream(names.boxed())
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.objects.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, options).await
    }
}
