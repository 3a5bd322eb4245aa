//! Asks the voters that still run etcd whether they are up, and for the hash of their data.
//!
//! etcd answers both on its peer port, without a quorum or a user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hstore_client::dns::await_lookup;
use hstore_client::{Address, Wire, tcp};
use hstore_etcd_snapshot::{Checksums, Summary};
use hstore_tls::Security;
use http_body_util::{BodyExt as _, Limited};
use hyper::Request;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::state::EtcdLog;

/// The time between the checks of a member, and the time that it has to respond to one.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// etcd reads its whole database for a hash.
const HASH_TIMEOUT: Duration = Duration::from_mins(1);
const RESPONSE_BYTES_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct EtcdPeers {
    voters: Vec<Arc<Voter>>,
    /// The voters that have stayed up during a comparison.
    asked: BTreeSet<u64>,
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
    /// The member's own revision.
    current: i64,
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
            asked: BTreeSet::new(),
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

    /// Asks for the hashes at the current revisions, by member ID.
    pub(super) fn current_hashes(&self) -> impl Future<Output = BTreeMap<u64, Hash>> + use<> {
        let hashes = self
            .voters
            .iter()
            .cloned()
            .map(|it| async move { Some((it.id, it.hash(None).await?)) });
        let hashes = join_all(hashes);
        async { hashes.await.into_iter().flatten().collect() }
    }

    /// Compares `own` with each voter that is up and has not been asked, and adds the results to
    /// `log`. It asks for another hash if the `known` one does not tell.
    pub(super) async fn compare(
        &mut self,
        own: &Checksums,
        known: &BTreeMap<u64, Hash>,
        log: &mut EtcdLog,
    ) {
        let matches = |it: Hash| {
            (
                it.current,
                block_in_place(|| own.matches_etcd(it.compacted, it.revision, it.value)),
            )
        };
        let voters = self.voters.iter().filter(|it| !self.asked.contains(&it.id));
        let results = voters.map(|voter| async move {
            let mut result = known.get(&voter.id).copied().map(matches);
            if result.is_none_or(|(_, verdict)| verdict.is_none()) {
                result = voter
                    .hash(Some(own.revisions().0))
                    .await
                    .map(matches)
                    .or(result);
            }
            // etcd refuses a revision that it has compacted or not reached. For the revision of a
            // compaction, it returns a stored hash that includes the removed records.
            if result.is_none_or(|(_, it)| it.is_none()) && !known.contains_key(&voter.id) {
                result = voter.hash(None).await.map(matches).or(result);
            }
            // A member that has just stopped is asked again when it returns.
            let is_final = result.is_some() || voter.is_up() && voter.responds().await;
            is_final.then_some((voter.id, result))
        });
        for (id, result) in join_all(results).await.into_iter().flatten() {
            self.asked.insert(id);
            if let Some((revision, is_same)) = result {
                tracing::info!(
                    member = log.name(id),
                    revision,
                    is_same,
                    "compared the data with etcd"
                );
                log.etcd_revisions.insert(id, revision);
                log.verdicts.extend(is_same.map(|it| (id, it)));
            }
        }
    }
}

impl Voter {
    async fn check(self: Arc<Voter>) {
        loop {
            let began_at = Instant::now();
            let is_up = self.responds().await;
            self.checked.send_replace(Some((began_at, is_up)));
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn is_up(&self) -> bool {
        matches!(*self.checked.borrow(), Some((_, true)))
    }

    async fn responds(&self) -> bool {
        await_lookup(&[&self.url]).await;
        let version = timeout(CHECK_INTERVAL, self.get("/version", String::new())).await;
        version
            .ok()
            .flatten()
            .is_some_and(|it| it["etcdserver"].is_string())
    }

    async fn hash(&self, revision: Option<i64>) -> Option<Hash> {
        let mut checked = self.checked.subscribe();
        let request = json!({ "revision": revision.unwrap_or(0) });
        let response = tokio::select! {
            // A frozen member must not prolong the pause.
            biased;
            _down = checked.wait_for(|it| matches!(it, Some((_, false)))) => return None,
            response = timeout(HASH_TIMEOUT, self.get("/members/hashkv", request.to_string())) => response.ok()??,
        };
        let current = response["header"]["revision"].as_i64()?;
        // Go omits the fields that are zero.
        Some(Hash {
            compacted: response["compact_revision"].as_i64().unwrap_or(0),
            revision: revision.unwrap_or(current),
            current,
            value: response["hash"].as_u64().unwrap_or(0).try_into().ok()?,
        })
    }

    /// Returns the body of a successful response.
    async fn get(&self, path: &str, body: String) -> Option<Value> {
        let address: Address = self.url.parse().ok()?;
        let stream: Box<dyn Wire> = match self.security.peer_dialer(&self.url).ok()? {
            Some(tls) => Box::new(tls.connect(&address).await.ok()?),
            None => Box::new(tcp::connect(&address).await.ok()?),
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
