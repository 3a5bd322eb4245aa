//! What a program knows about the cluster that it follows, and how another cluster relates to that.

use bytes::Bytes;
use hstore_client::{Client, Error, ErrorCode, KeyValue, Read, Revision};
use hstore_core::id::ClusterId;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// A cluster at one of its revisions. An export stores it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::run) struct Position {
    cluster: u64,
    /// The clusters from which it was recovered or restored.
    ancestors: Vec<u64>,
    is_etcd: bool,
    revision: i64,
    /// The newest write that the program has seen.
    witness: Option<Witness>,
    /// The oldest key that the program has seen, and the revision of its creation. An emptied etcd
    /// keeps its ID, and differs from a rolled back one only in that it never had this key.
    origin: Option<(Vec<u8>, i64)>,
}

/// Shows a rollback even after the cluster has passed the old revision again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Witness {
    key: Vec<u8>,
    revision: i64,
    /// `None` if the key was listed without its value.
    digest: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::run) enum Relation {
    /// The history continues, or there was none.
    Same,
    /// The same cluster has lost writes, as after a return to a snapshot of its disks.
    RolledBack,
    /// A recovery, a restore or a takeover from etcd has replaced the cluster.
    Successor,
    Unrelated,
}

impl Position {
    /// Identifies the responding cluster, and binds `client` to it. Without the permission to read
    /// `key`, the revision is 0.
    pub(super) async fn find(client: &Client, key: &Bytes, read: Read) -> Result<Position, Error> {
        let (ClusterId(cluster), name) = client.cluster_identity().await?;
        let revision = match client.get(key.clone(), read).await {
            Err(error) if error.code() == ErrorCode::PermissionDenied => 0,
            response => response?.revision.0,
        };
        let ancestors = match client.ancestors().await {
            Err(error) if error.code() == ErrorCode::Unsupported => Vec::new(),
            ancestors => ancestors?,
        };
        Ok(Position {
            cluster,
            ancestors,
            is_etcd: name.is_empty(),
            revision,
            witness: None,
            origin: None,
        })
    }

    pub(in crate::run) fn cluster(&self) -> ClusterId {
        ClusterId(self.cluster)
    }

    pub(in crate::run) fn revision(&self) -> Revision {
        Revision(self.revision)
    }

    pub(in crate::run) fn advance(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision.0);
    }

    /// Notes a pair that was read without its value.
    pub(in crate::run) fn observe_key(&mut self, pair: &KeyValue) {
        let created = pair.create_revision.0;
        let revision = pair.mod_revision.0;
        if self.origin.as_ref().is_none_or(|it| created < it.1) {
            self.origin = Some((pair.key.to_vec(), created));
        }
        let is_newest = |it: &Witness| it.revision < revision;
        if self.witness.as_ref().is_none_or(is_newest) {
            self.witness = Some(Witness {
                key: pair.key.to_vec(),
                revision,
                digest: None,
            });
        }
    }

    /// Notes a pair that was read with its value.
    pub(in crate::run) fn observe(&mut self, pair: &KeyValue) {
        self.observe_key(pair);
        if let Some(witness) = &mut self.witness
            && (witness.revision, &witness.key[..]) == (pair.mod_revision.0, &pair.key[..])
        {
            witness.digest = Some(digest(&pair.value));
        }
    }

    /// Compares this position, which `client` has just reported, with an earlier one.
    pub(super) async fn relate(
        &mut self,
        earlier: &Position,
        client: &Client,
        read: Read,
    ) -> Result<Relation, Error> {
        if self.cluster != earlier.cluster {
            // Two restores of one backup are related too.
            let is_related = self
                .lineage()
                .any(|id| earlier.lineage().any(|it| it == id));
            let is_takeover = earlier.is_etcd && !self.is_etcd && self.revision >= earlier.revision;
            return Ok(if is_related || is_takeover {
                Relation::Successor
            } else {
                Relation::Unrelated
            });
        }
        let is_rolled_back = match &earlier.witness {
            _ if (1..earlier.revision).contains(&self.revision) => true,
            Some(witness) => witness.is_refuted(client, read).await?,
            None => false,
        };
        if is_rolled_back && earlier.lacks_origin(client, read).await? {
            return Ok(Relation::Unrelated);
        }
        self.origin.clone_from(&earlier.origin);
        if is_rolled_back {
            return Ok(Relation::RolledBack);
        }
        self.witness.clone_from(&earlier.witness);
        Ok(Relation::Same)
    }

    async fn lacks_origin(&self, client: &Client, read: Read) -> Result<bool, Error> {
        let Some((key, created)) = self.origin.clone() else {
            return Ok(false);
        };
        let revision = Revision(created);
        match client.get(key, Read { revision, ..read }).await {
            Ok(found) => Ok(found.value.is_none_or(|it| it.create_revision != revision)),
            Err(error) if error.code() == ErrorCode::Compacted => Ok(false),
            Err(error) if error.code() == ErrorCode::FutureRevision => Ok(true),
            Err(error) => Err(error),
        }
    }

    fn lineage(&self) -> impl Iterator<Item = u64> {
        self.ancestors.iter().copied().chain([self.cluster])
    }
}

impl Witness {
    async fn is_refuted(&self, client: &Client, read: Read) -> Result<bool, Error> {
        let read = Read {
            revision: Revision(self.revision),
            keys_only: false,
            ..read
        };
        match client.get(self.key.clone(), read).await {
            Ok(found) => Ok(found.value.is_none_or(|pair| {
                pair.mod_revision.0 != self.revision
                    || self.digest.is_some_and(|it| it != digest(&pair.value))
            })),
            Err(error) if error.code() == ErrorCode::Compacted => Ok(false),
            Err(error) => Err(error),
        }
    }
}

pub(in crate::run) fn digest(bytes: &[u8]) -> u64 {
    let digest: [u8; 32] = Sha256::digest(bytes).into();
    digest.first_chunk().map_or(0, |it| u64::from_be_bytes(*it))
}
