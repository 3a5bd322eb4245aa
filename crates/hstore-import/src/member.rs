//! A read-only client for one etcd member, which `migrate --check` uses.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::error::IoContext as _;
use hstore_net::tls::Tls;
use hstore_proto::etcdserverpb::cluster_client::ClusterClient;
use hstore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use hstore_proto::etcdserverpb::{
    AuthenticateRequest, HashKvRequest, HashKvResponse, MemberListRequest, MemberListResponse,
    RangeRequest, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use hstore_proto::hstore::v1::ProbeRequest;
use hstore_proto::hstore::v1::discovery_client::DiscoveryClient;
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_term::progress::Progress;
use tokio::time::{Instant, timeout};
use tonic::{Response, Streaming};

use super::compare::compare;
use super::endpoint::EtcdEndpoint;
use super::progress::ImportProgress;
use super::source::Etcd;
use super::target::ImportNode;
use super::tls::TlsFiles;

/// An unavailable member is a result of the check, so it is not awaited.
const RETRY_TIMEOUT: Duration = Duration::from_millis(500);
/// etcd reads its whole database for a hash.
const HASH_TIMEOUT: Duration = Duration::from_mins(5);
/// Unwritten pages can delay the fsyncs of an etcd on the same file system.
const UNSYNCED_BYTES_MAX: usize = 16 << 20;

/// A connection to one member, which never fails over to another.
#[derive(Clone)]
pub struct EtcdMember(Etcd);

/// The measurements of a converted directory that agrees with etcd.
#[derive(Clone, Copy, Debug)]
pub struct Comparison {
    /// The number of keys compared.
    pub keys: u64,
    /// The size that counts toward the quota.
    pub stored_bytes: u64,
    /// The time until a node in the directory was the leader.
    pub start_time: Duration,
}

impl EtcdMember {
    /// Checks the TLS handshake, and sends no RPC. `loaded` takes the place of reading `files`.
    pub async fn connect(
        url: &str,
        files: &TlsFiles,
        loaded: Option<Tls>,
        user: Option<AuthenticateRequest>,
    ) -> Result<EtcdMember, CodedError> {
        let endpoint = EtcdEndpoint::parse(url, files.any_set())?;
        let tls = endpoint
            .is_encrypted
            .then(|| loaded.map_or_else(|| files.read(), Ok))
            .transpose()?;
        let mut etcd = Etcd::with_tls(url, &[endpoint], tls.as_ref(), files, user).await?;
        etcd.retry_timeout = RETRY_TIMEOUT;
        Ok(EtcdMember(etcd))
    }

    /// Returns the status, which includes the alarms. Fails if the server is hstore.
    pub async fn status(&self) -> Result<StatusResponse, CodedError> {
        let mut discovery = DiscoveryClient::new(self.0.channel());
        let probed = timeout(self.0.rpc_timeout, discovery.probe(ProbeRequest::default())).await;
        let is_from_hstore =
            |status: tonic::Status| status.metadata().contains_key(hstore_proto::metadata::CODE);
        if probed.is_ok_and(|result| result.err().is_none_or(is_from_hstore)) {
            return Err(
                coded_error!(Conflict, "{} is already replaced by hstore", self.0.name)
                    .hint("hstore-cli doctor shows the state of the takeover"),
            );
        }
        let call = || async {
            MaintenanceClient::new(self.0.channel())
                .status(StatusRequest {})
                .await
        };
        self.0.with_retries("report its status", call).await
    }

    /// Returns the members that this one knows.
    pub async fn members(&self) -> Result<MemberListResponse, CodedError> {
        let call = || async {
            ClusterClient::new(self.0.channel())
                .member_list(MemberListRequest::default())
                .await
        };
        self.0.with_retries("list its members", call).await
    }

    /// Returns the revision of a linearizable read.
    pub async fn revision(&self) -> Result<i64, CodedError> {
        let request = RangeRequest {
            key: "health".into(),
            count_only: true,
            ..RangeRequest::default()
        };
        Ok(self
            .0
            .range(request)
            .await?
            .header
            .unwrap_or_default()
            .revision)
    }

    /// Returns the hash of the history up to `revision`, or of all of it for 0.
    pub async fn hash(&self, revision: i64) -> Result<HashKvResponse, CodedError> {
        let mut etcd = self.0.clone();
        etcd.rpc_timeout = HASH_TIMEOUT;
        let call = || async {
            MaintenanceClient::new(etcd.channel())
                .hash_kv(HashKvRequest { revision })
                .await
        };
        etcd.with_retries("hash its keys", call).await
    }

    /// Saves a snapshot in a new file, if `admit` accepts its size.
    pub async fn download(
        &self,
        path: &Path,
        admit: impl FnOnce(u64) -> Result<(), CodedError>,
    ) -> Result<(), CodedError> {
        let (mut next, mut stream) = self.open_snapshot().await?;
        let total_bytes = next.as_ref().map_or(0, |it| {
            it.remaining_bytes.saturating_add(it.blob.len() as u64)
        });
        admit(total_bytes)?;
        let mut file = File::create_new(path).io_context(path.display())?;
        let progress = Progress::new("downloading", total_bytes);
        let mut unsynced_bytes = 0;
        while let Some(chunk) = next {
            file.write_all(&chunk.blob).io_context(path.display())?;
            progress.add(chunk.blob.len() as u64);
            unsynced_bytes += chunk.blob.len();
            if unsynced_bytes >= UNSYNCED_BYTES_MAX {
                file.sync_data().io_context(path.display())?;
                unsynced_bytes = 0;
            }
            next = self.next_chunk(&mut stream).await?;
        }
        Ok(())
    }

    /// Returns the time that this member needs to send up to `bytes_max` of its snapshot. The
    /// transfer is measured for about `sample`, and the rest is extrapolated.
    pub async fn transfer_time(
        &self,
        bytes_max: u64,
        sample: Duration,
    ) -> Result<Duration, CodedError> {
        // The wait for the first chunk includes etcd's commit, so it is not measured.
        let (first, mut stream) = self.open_snapshot().await?;
        let total_bytes = first.map_or(0, |it| it.remaining_bytes.min(bytes_max));
        let started_at = Instant::now();
        let mut bytes = 0;
        while bytes < total_bytes
            && started_at.elapsed() < sample
            && let Some(chunk) = self.next_chunk(&mut stream).await?
        {
            bytes += chunk.blob.len() as u64;
        }
        let factor = total_bytes as f64 / bytes.max(1) as f64;
        Ok(started_at.elapsed().mul_f64(factor))
    }

    /// Returns the first chunk of a snapshot, and the stream of the others.
    async fn open_snapshot(
        &self,
    ) -> Result<(Option<SnapshotResponse>, Streaming<SnapshotResponse>), CodedError> {
        let call = || async {
            let mut client = MaintenanceClient::new(self.0.channel());
            let mut stream = client
                .snapshot(SnapshotRequest::default())
                .await?
                .into_inner();
            // A refusal may arrive in place of the first message.
            Ok(Response::new((stream.message().await?, stream)))
        };
        self.0.with_retries("send a snapshot", call).await
    }

    async fn next_chunk(
        &self,
        stream: &mut Streaming<SnapshotResponse>,
    ) -> Result<Option<SnapshotResponse>, CodedError> {
        let stopped = |cause: &str| {
            coded_error!(
                Unreachable,
                "{} stopped sending its snapshot: {cause}",
                self.0.name
            )
        };
        let received = timeout(self.0.rpc_timeout, stream.message()).await;
        let received = received.map_err(|_elapsed| stopped("timed out"))?;
        received.map_err(|status| stopped(status.message()))
    }

    /// Starts a node without listeners in a converted directory, and compares all of its keys with
    /// this member's at the same revision.
    pub async fn compare(&self, converted: &DataDirBuilder) -> Result<Comparison, CodedError> {
        let started_at = Instant::now();
        let target = ImportNode::start(converted).await?;
        let start_time = started_at.elapsed();
        let store = target.node.status().store;
        let keys = compare(
            &self.0,
            &target,
            store.revision.0,
            &mut ImportProgress::delayed(),
        )
        .await;
        let stopped = target.stop().await;
        let keys = keys?;
        stopped.map(|()| Comparison {
            keys,
            stored_bytes: store.logical_bytes,
            start_time,
        })
    }
}
