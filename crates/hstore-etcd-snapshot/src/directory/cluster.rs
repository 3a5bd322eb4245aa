//! Recovers etcd's members and cluster version, and detects v2 data.
//!
//! Up to etcd 3.5, members come from the v2 store in the `.snap` file, and those in the database
//! may be stale. Since 3.6, they come from the database.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use serde::Deserialize;

use super::wal::{Entry, Kind, Log};
use super::wire::{self, ClusterRequest, ConfChange};
use super::{Summary, parse_hex};
use crate::bbolt::{Database, Source};
use crate::import::check_version;
use crate::{Error, schema};

/// A member of an etcd cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// etcd's member ID.
    pub id: u64,
    /// The name, which may be empty until the member first starts after being added or restored.
    pub name: String,
    /// The advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The advertised client URLs, which are empty until the member has started.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner.
    pub is_learner: bool,
}

/// A membership change that is in the log, but is not known to be committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingChange {
    /// The index of the entry.
    pub index: u64,
    /// The ID of the member that is added, promoted, updated or removed.
    pub member_id: u64,
    /// The member after the change, or `None` if it is removed.
    pub member: Option<Member>,
}

#[derive(Default)]
pub(super) struct Cluster {
    members: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    pub(super) version: Option<(u32, u32)>,
}

/// Adds the membership and version to `summary`, from the state that is `stored` in the database
/// and the `cluster` at the start of the log. Returns `false` if they have no member in common.
pub(super) fn summarize(
    stored: Cluster,
    mut cluster: Cluster,
    log: &Log,
    summary: &mut Summary,
) -> Result<bool, Error> {
    let (applied, unapplied) = log.split(summary.applied_index);
    for entry in applied {
        cluster.apply(entry)?;
    }
    // etcd 3.4 stores members without advancing the applied index, which may still be 0.
    let is_known = |id: &u64| *id == summary.member_id || cluster.members.contains_key(id);
    let is_related = summary.applied_index == 0 || stored.members.keys().any(is_known);
    cluster.version = cluster.version.or(stored.version);
    if cluster.version >= Some((3, 6)) {
        cluster.members = stored.members;
        cluster.removed = stored.removed;
    }
    let (committed, pending) =
        unapplied.split_at((summary.commit_index - summary.applied_index) as usize);
    for entry in committed {
        cluster.apply(entry)?;
    }
    summary.members = cluster.members.values().cloned().collect();
    summary.is_removed = cluster.removed.contains(&summary.member_id);
    for entry in pending {
        if let Some(member_id) = cluster.apply(entry)? {
            summary.pending_changes.push(PendingChange {
                index: entry.id.index,
                member_id,
                member: cluster.members.get(&member_id).cloned(),
            });
        }
    }
    summary.cluster_version = cluster.version;
    Ok(is_related)
}

impl Cluster {
    pub(super) fn from_database(database: &Database) -> Result<Cluster, Error> {
        let mut cluster = Cluster::default();
        let source = &database.source;
        let invalid = || source.damaged("invalid member");
        database.for_each(schema::MEMBERS, |key, value| {
            let (id, json) = parse_hex(key)
                .zip(MemberJson::parse(&value))
                .ok_or_else(invalid)?;
            cluster.insert(id, json);
            Ok(())
        })?;
        database.for_each(schema::REMOVED_MEMBERS, |key, _value| {
            cluster.removed.insert(parse_hex(key).ok_or_else(invalid)?);
            Ok(())
        })?;
        if let Some(version) = database.get(schema::CLUSTER, schema::CLUSTER_VERSION)? {
            cluster.version = Some(check_version(source, &version)?);
        }
        Ok(cluster)
    }

    /// The v2 store has etcd's metadata in `/0`, keys in `/1` and accounts in `/2`.
    pub(super) fn from_snapshot(source: &Source, data: &[u8]) -> Result<Cluster, Error> {
        let invalid = || source.damaged("invalid snapshot");
        let snapshot = wire::Snapshot::decode(data).map_err(|_| invalid())?;
        let raft = wire::ConfState::decode(snapshot.metadata.value).map_err(|_| invalid())?;
        let V2Store { root } =
            serde_json::from_slice(&snapshot.v2_store_json).map_err(|_| invalid())?;
        if ["1", "2/users", "2/roles"]
            .iter()
            .any(|path| root.list(path).next().is_some())
        {
            return Err(v2_data(source));
        }
        let mut cluster = Cluster::default();
        for (id, node) in root.list("0/members") {
            let parse = |name| MemberJson::parse(node.get(name)?.value.as_bytes());
            let (id, mut json) = parse_hex(id)
                .zip(parse("raftAttributes"))
                .ok_or_else(invalid)?;
            let published = parse("attributes").unwrap_or_default();
            json.name = published.name;
            json.client_urls = published.client_urls;
            json.is_learner = raft.learners.contains(&id);
            cluster.insert(id, json);
        }
        for (id, _node) in root.list("0/removed_members") {
            cluster.removed.insert(parse_hex(id).ok_or_else(invalid)?);
        }
        if let Some(version) = root.get("0/version") {
            cluster.version = Some(check_version(source, version.value.as_bytes())?);
        }
        Ok(cluster)
    }

    /// Returns the ID of the affected member if the entry changes the membership.
    fn apply(&mut self, entry: &Entry) -> Result<Option<u64>, Error> {
        match entry.kind {
            Kind::Empty | Kind::Request => Ok(None),
            Kind::ClusterRequest => self.apply_request(entry).map(|()| None),
            Kind::ConfChange => self.apply_change(entry),
            Kind::Unknown => Err(entry.unsupported()),
        }
    }

    fn apply_request(&mut self, entry: &Entry) -> Result<(), Error> {
        let request = entry.decode::<ClusterRequest>()?;
        let source = &entry.data.source;
        let path = String::from_utf8_lossy(&request.path);
        match (
            &request.method[..],
            &path.splitn(5, '/').collect::<Vec<_>>()[..],
        ) {
            (b"PUT", ["", "0", "version"]) => {
                self.version = Some(check_version(source, &request.value)?);
            }
            (b"PUT", ["", "0", "members", id, "attributes"]) => {
                let member = parse_hex(id).zip(MemberJson::parse(&request.value));
                let (id, json) = member.ok_or_else(|| entry.unsupported())?;
                self.publish(id, json.name, json.client_urls.unwrap_or_default());
            }
            (b"PUT" | b"POST", _) => return Err(v2_data(source)),
            (b"" | b"DELETE" | b"QGET" | b"SYNC", _) => {}
            _ => return Err(entry.unsupported()),
        }
        if let Some(version) = request.version {
            self.version = Some(check_version(source, &version.value)?);
        }
        if let Some(wire::Attributes {
            member_id,
            published,
        }) = request.attributes
        {
            self.publish(member_id, published.name, published.client_urls);
        }
        Ok(())
    }

    fn apply_change(&mut self, entry: &Entry) -> Result<Option<u64>, Error> {
        let change = entry.decode::<ConfChange>()?;
        let id = change.member_id;
        let json = match change.kind {
            wire::REMOVE_MEMBER => {
                let removed = self.members.remove(&id).map(|member| member.id);
                self.removed.extend(removed);
                return Ok(removed);
            }
            wire::ADD_VOTER | wire::ADD_LEARNER | wire::UPDATE_MEMBER => {
                MemberJson::parse(&change.member_json)
            }
            _ => None,
        };
        let json = json.ok_or_else(|| entry.unsupported())?;
        let others = || self.members.values().filter(|member| member.id != id);
        let mut urls = json.peer_urls.iter().flatten();
        let is_url_taken = urls.any(|url| others().any(|other| other.peer_urls.contains(url)));
        // Since etcd 3.6, the limit is a flag, which the directory does not record.
        let exceeds_learners = json.is_learner
            && self.version < Some((3, 6))
            && others().any(|other| other.is_learner);
        let is_update = change.kind == wire::UPDATE_MEMBER;
        match self.members.get_mut(&id) {
            Some(member) if json.is_promote && member.is_learner => member.is_learner = false,
            _ if json.is_promote || is_url_taken || self.removed.contains(&id) => return Ok(None),
            // etcd may list an updated learner as a voter, but Raft gives it no vote.
            Some(member) if is_update => member.peer_urls = json.peer_urls.unwrap_or_default(),
            None if !is_update && !exceeds_learners => self.insert(id, json),
            _ => return Ok(None),
        }
        Ok(Some(id))
    }

    fn insert(&mut self, id: u64, json: MemberJson) {
        let member = Member {
            id,
            name: json.name,
            peer_urls: json.peer_urls.unwrap_or_default(),
            client_urls: json.client_urls.unwrap_or_default(),
            is_learner: json.is_learner,
        };
        self.members.insert(id, member);
    }

    fn publish(&mut self, id: u64, name: String, client_urls: Vec<String>) {
        self.members
            .entry(id)
            .and_modify(|member| (member.name, member.client_urls) = (name, client_urls));
    }
}

pub(super) fn v2_data(source: &Source) -> Error {
    source.unsupported(
        "it has data of etcd's v2 API, which hstore does not provide; delete that data and \
         restart etcd once with --snapshot-count=1, or restore a file from etcdctl snapshot save, \
         which omits it",
    )
}

/// Some or all of a member's attributes.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct MemberJson {
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
    is_learner: bool,
    is_promote: bool,
}

impl MemberJson {
    fn parse(json: &[u8]) -> Option<MemberJson> {
        serde_json::from_slice(json).ok()
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct V2Store {
    root: V2Node,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct V2Node {
    value: String,
    children: Option<BTreeMap<String, V2Node>>,
}

impl V2Node {
    fn get(&self, path: &str) -> Option<&V2Node> {
        path.split('/')
            .try_fold(self, |node, name| node.children.as_ref()?.get(name))
    }

    fn list(&self, path: &str) -> impl Iterator<Item = (&String, &V2Node)> {
        self.get(path)
            .and_then(|node| node.children.as_ref())
            .into_iter()
            .flatten()
    }
}
