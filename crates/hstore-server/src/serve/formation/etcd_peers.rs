//! Asks the voters that still run etcd whether they are up, and for the hash of their data.
//!
//! etcd answers both on its peer port, without a quorum or a user.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hstore_client::{Address, Wire};
use hstore_etcd_snapshot::{Checksums, Summary};
use hstore_tls::Security;
use http_body_util::{BodyExt as _, Limited};
use hyper::Request;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// The time between the checks of a member, and the time that it has to respond to one.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// etcd reads its whole database for a hash.
const HASH_TIMEOUT: Duration = Duration::from_mins(1);
const RESPONSE_BYTES_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct EtcdPeers {
    voters: Vec<Arc<Voter>>,
    _checks: Vec<AbortOnDropHandle<()>>,
}

struct Voter {
    id: u64,
    url: String,
    cluster: u64,
    security: Security,
    /// When the last completed check began, and whether etcd responded.
    checked: watch::Sender<Option<(Instant, bool)>>,
}

/// A response to `HashKV`.
#[derive(Clone, Copy)]
pub(super) struct Hash {
    compacted: i64,
    revision: i64,
    value: u32,
}

impl EtcdPeers {
    /// Keeps checking the other voters until the result is dropped.
    pub(super) fn new(summary: &Summary, security: &Security) -> EtcdPeers {
        let others = summary
            .members
            .iter()
            .filter(|it| it.id != summary.member_id && !it.is_learner);
        let voters = others.filter_map(|member| {
            Some(Arc::new(Voter {
                id: member.id,
                url: member.peer_urls.first()?.clone(),
                cluster: summary.cluster_id,
                security: security.clone(),
                checked: watch::Sender::new(None),
            }))
        });
        let voters: Vec<_> = voters.collect();
        let checks = voters
            .iter()
            .map(|it| AbortOnDropHandle::new(tokio::spawn(Arc::clone(it).check())));
        EtcdPeers {
            _checks: checks.collect(),
            voters,
        }
    }

    /// Returns when the last check of the member at `url` began, if it responded as etcd.
    pub(super) fn up_at(&self, url: &str) -> Option<Instant> {
        let (at, is_up) = (*self
            .voters
            .iter()
            .find(|it| it.url == url)?
            .checked
            .borrow())?;
        is_up.then_some(at)
    }

    /// Starts asking for the hashes at the current revisions, by member ID.
    pub(super) fn current_hashes(&self) -> AbortOnDropHandle<BTreeMap<u64, Hash>> {
        let hashes = self
            .voters
            .iter()
            .cloned()
            .map(|it| async move { Some((it.id, it.hash(None).await?)) });
        let hashes = join_all(hashes);
        AbortOnDropHandle::new(tokio::spawn(async {
            hashes.await.into_iter().flatten().collect()
        }))
    }

    /// Returns whether each voter that can be compared has the data of `own`. It asks for another
    /// hash if the `known` one does not tell.
    pub(super) async fn compare(
        &self,
        own: &Checksums,
        known: &BTreeMap<u64, Hash>,
    ) -> BTreeMap<u64, bool> {
        let matches =
            |it: &Hash| block_in_place(|| own.matches_etcd(it.compacted, it.revision, it.value));
        let verdicts = self.voters.iter().map(|voter| async {
            let is_same = match known.get(&voter.id).and_then(matches) {
                Some(is_same) => is_same,
                None => matches(&voter.hash(Some(own.committed_revision())).await?)?,
            };
            Some((voter.id, is_same))
        });
        join_all(verdicts).await.into_iter().flatten().collect()
    }
}

impl Voter {
    async fn check(self: Arc<Voter>) {
        loop {
            let began_at = Instant::now();
            let version = timeout(CHECK_INTERVAL, self.get("/version", String::new())).await;
            let is_up = version
                .ok()
                .flatten()
                .is_some_and(|it| it["etcdserver"].is_string());
            self.checked.send_replace(Some((began_at, is_up)));
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn hash(&self, revision: Option<i64>) -> Option<Hash> {
        let (mut checked, request) = (
            self.checked.subscribe(),
            json!({ "revision": revision.unwrap_or(0) }),
        );
        let response = tokio::select! {
            // A frozen member must not prolong the pause.
            biased;
            _down = checked.wait_for(|it| matches!(it, Some((_, false)))) => return None,
            response = timeout(HASH_TIMEOUT, self.get("/members/hashkv", request.to_string())) => response.ok()??,
        };
        // Go omits the fields that are zero.
        Some(Hash {
            compacted: response["compact_revision"].as_i64().unwrap_or(0),
            revision: revision.unwrap_or(response["header"]["revision"].as_i64()?),
            value: response["hash"].as_u64().unwrap_or(0).try_into().ok()?,
        })
    }

    /// Returns the body of a successful response.
    async fn get(&self, path: &str, body: String) -> Option<Value> {
        let address: Address = self.url.parse().ok()?;
        let stream: Box<dyn Wire> = match self.security.peer_dialer(&self.url).ok()? {
            Some(tls) => Box::new(tls.connect(&address).await.ok()?),
            None => Box::new(
                TcpStream::connect((address.host(), address.port()))
                    .await
                    .ok()?,
            ),
        };
        // The peer port serves these paths over HTTP/1, whichever protocol TLS has negotiated.
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .ok()?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let request = Request::get(path)
            .header("host", hstore_core::peer_url::host_port(&self.url))
            .header("x-etcd-cluster-id", format!("{:x}", self.cluster));
        let (head, body) = sender
            .send_request(request.body(body).ok()?)
            .await
            .ok()?
            .into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX)
            .collect()
            .await
            .ok()?;
        serde_json::from_slice(&body.to_bytes())
            .ok()
            .filter(|_| head.status.is_success())
    }
}
