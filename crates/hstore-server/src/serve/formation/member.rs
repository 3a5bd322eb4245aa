//! A member without a cluster: its data, and the durable steps of the election.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use hstore_api::Forwarder;
use hstore_client::Address;
use hstore_core::id::Incarnation;
use hstore_core::peer_url::host_port;
use hstore_core::topology::URLS_MAX;
use hstore_etcd_snapshot::Checksums;
use hstore_node::Identity;
use hstore_runtime::StartRecord;
use hstore_runtime::data_dir::write_identity;
use hstore_runtime::random::{random_cluster_id, random_cluster_name, random_nonzero};
use hstore_storage::os::OsDisk;
use hstore_storage::snapshot::{SnapshotReader, newest_unverified};
use hstore_storage::store::RecordReader;
use hstore_term::{CommandError, command_error};
use hstore_tls::Security;

use super::election;
use super::etcd_data::{EtcdData, removed_member};
use super::fence::{keeps_differing_data, mark_differing};
use super::state::{Candidate, EtcdContents, EtcdLog, Listed, Peer, Source, State};
use crate::ports::Ports;
use crate::serve::directory::Directory;
use crate::serve::fence_file::is_fenced;
use crate::serve::files;
use crate::serve::formation_record::Record;
use crate::serve::options::EtcdStart;

/// Invariant: a change of `state` that others rely on is durable when the method returns.
pub(super) struct Member {
    data: PathBuf,
    pub(super) state: State,
    pub(super) record: Record,
    pub(super) etcd: Option<EtcdData>,
    /// Whether the directory has a complete node from hstore's own restore.
    has_node: bool,
}

impl Member {
    /// Reads the locked directory `data`.
    pub(super) fn open(
        data: &Path,
        directory: &Directory,
        name: &str,
        start: &EtcdStart,
    ) -> Result<Member, CommandError> {
        let new = || Record {
            id: random_nonzero(),
            ..Record::default()
        };
        let mut record = Record::read(data)?.unwrap_or_else(new);
        record.finish_leaving(data)?;
        record.listed = start
            .members
            .iter()
            .filter(|it| it.name != name)
            .cloned()
            .collect();
        let mut member = Member {
            data: data.to_owned(),
            state: State {
                own: Candidate {
                    name: name.to_owned(),
                    id: record.id,
                },
                token: start.token.clone(),
                explicit_token: start.explicit_token.clone(),
                is_ready: true,
                vote: record.vote.clone(),
                dissolved: record.dissolved,
                ..State::default()
            },
            record,
            etcd: None,
            has_node: matches!(directory, Directory::Restored(_)),
        };
        if member.has_node {
            member.state.source = restored_source(data)?;
        } else if matches!(directory, Directory::Etcd) {
            member.open_etcd(start)?;
        }
        let Member { state, record, .. } = &mut member;
        state.may_found = state.source != Source::Empty || !start.is_joining && !record.has_left;
        if start.forces_new_cluster && state.source != Source::Empty {
            record.listed.clear();
            state.etcd.voters = vec![state.etcd.member];
        }
        state.listed_voters = match state.source {
            Source::Etcd { .. } => state.etcd.voters.len(),
            _ => record.listed.len() + 1,
        };
        Ok(member)
    }

    fn open_etcd(&mut self, start: &EtcdStart) -> Result<(), CommandError> {
        let etcd = EtcdData::open(&self.data, start.wal_dir.as_deref())?;
        let summary = etcd.summary.clone();
        let is_restored = etcd.is_restored();
        if summary.is_removed && !start.forces_new_cluster {
            return Err(removed_member());
        }
        self.etcd = Some(etcd);
        if !is_fenced(&self.data) {
            // A vote from before etcd's files were put here does not concern them.
            self.reset_candidacy();
        }
        // Without flags, etcdutl lists one member whatever the cluster. A new member lists none.
        if summary.members.len() > usize::from(is_restored) {
            let others = summary
                .members
                .iter()
                .filter(|member| member.id != summary.member_id);
            let listed = others.filter_map(|member| {
                let address = member.peer_urls.first()?.clone();
                // etcd has no name for a member that has not started.
                let flagged = start
                    .members
                    .iter()
                    .find(|it| member.name.is_empty() && it.address == address);
                Some(Listed {
                    name: flagged.map_or(&member.name, |it| &it.name).clone(),
                    address,
                    is_learner: member.is_learner,
                })
            });
            self.record.listed = listed.collect();
            let lists = summary
                .members
                .iter()
                .map(|member| member.peer_urls.clone());
            self.record.peer_urls = lists
                .filter(|urls| (2..=URLS_MAX).contains(&urls.len()))
                .collect();
        }
        if is_restored {
            self.verify(start)?;
            let contents = self.etcd.as_ref().and_then(EtcdData::contents);
            let revision = contents.expect("the data was verified").revision.0;
            self.state.source = Source::Snapshot { revision };
            return Ok(());
        }
        let voters = summary.members.iter().filter(|member| !member.is_learner);
        self.state.is_ready = false;
        self.state.source = Source::Etcd {
            cluster: summary.cluster_id,
        };
        self.state.etcd = EtcdLog {
            member: summary.member_id,
            voters: voters.map(|member| member.id).collect(),
            commit_index: summary.commit_index,
            later_entries: summary.last_index - summary.commit_index,
            address: self.etcd_address(),
            data: EtcdContents {
                members: summary
                    .members
                    .iter()
                    .map(|it| (it.id, it.name.clone()))
                    .collect(),
                ..EtcdContents::default()
            },
            compared: Some(BTreeSet::new()),
            ..EtcdLog::default()
        };
        if is_fenced(&self.data) {
            self.fence()
        } else {
            Ok(())
        }
    }

    /// Returns the peer address under which etcd's other members know this one. After
    /// `member update`, the flags may still have an earlier one.
    pub(super) fn etcd_address(&self) -> Option<String> {
        let summary = &self
            .etcd
            .as_ref()
            .filter(|_| !self.record.listed.is_empty())?
            .summary;
        let own = summary
            .members
            .iter()
            .find(|member| member.id == summary.member_id)?;
        own.peer_urls
            .first()
            .filter(|_| summary.members.len() > 1)
            .map(|url| host_port(url).to_owned())
    }

    /// Checks that the member could found the cluster, and converts its data.
    pub(super) fn verify(&mut self, start: &EtcdStart) -> Result<(), CommandError> {
        if let Some(etcd) = &mut self.etcd {
            if !start.forces_new_cluster {
                etcd.check_members()?;
            }
            for warning in etcd.convert()? {
                tracing::warn!("{warning}");
            }
            let checksums = etcd.checksums.as_ref().filter(|_| !etcd.is_restored());
            self.state.etcd.data.fingerprint = checksums.map(Checksums::fingerprint);
            self.state.etcd.revisions = checksums.map(Checksums::revisions).unwrap_or_default();
        }
        self.state.is_ready = true;
        Ok(())
    }

    /// Returns whether `other` has this member's data, or `None` if they cannot be compared.
    fn matches(etcd: Option<&EtcdData>, other: &State) -> Option<bool> {
        etcd?
            .checksums
            .as_ref()?
            .matches(other.etcd.data.fingerprint.as_ref()?)
    }

    /// Updates the state with the latest responses.
    pub(super) fn observe(&mut self, peers: &[Peer]) {
        election::observe(&mut self.state, peers, |other| {
            Member::matches(self.etcd.as_ref(), other)
        });
    }

    /// Returns the forwarder to the voters that may still run etcd.
    pub(super) fn forwarder(
        &self,
        security: &Security,
        memory_bytes: Option<u64>,
        refusals: hstore_api::FutureRefusals,
    ) -> Option<Forwarder> {
        let etcd = self
            .etcd
            .as_ref()
            .filter(|etcd| !etcd.is_restored() && !self.record.listed.is_empty())?;
        let members = etcd.summary.members.iter();
        let voters = members.filter(|it| it.id != etcd.summary.member_id && !it.is_learner);
        let urls = voters.flat_map(|member| &member.client_urls);
        let urls: Vec<Address> = urls.filter_map(|url| url.parse().ok()).collect();
        let has_users = etcd.contents()?.is_auth_enabled;
        if security.requires_auth && !has_users {
            tracing::warn!("etcd has authentication disabled, so this member forwards no client");
            return None;
        }
        Some(
            Forwarder::new(urls, security.clone(), has_users, memory_bytes)
                .with_member_id(etcd.summary.member_id)
                .with_users(etcd.users()?, refusals),
        )
    }

    pub(super) fn fence(&mut self) -> Result<(), CommandError> {
        if let Some(etcd) = &self.etcd {
            etcd.fence()?;
            let last = (etcd.summary.last_term, etcd.summary.last_index);
            self.state.etcd.last = Some(last).filter(|_| !etcd.is_restored());
        }
        Ok(())
    }

    pub(super) fn vote(&mut self, candidate: Candidate) -> Result<(), CommandError> {
        self.fence()?;
        self.record.vote = Some(candidate.clone());
        self.record.source = self.state.source;
        self.record.etcd = self.state.etcd.data.clone();
        self.record.etcd_index = self.state.etcd.last.map_or(0, |(_term, index)| index);
        self.record.majority = self.state.majority();
        if candidate == self.state.own && self.has_node {
            // A restored node is complete, so it starts as the founder once the vote is stored.
            self.start_record().write(&self.data)?;
        }
        self.record.write(&self.data)?;
        tracing::info!(
            founder = candidate.name,
            "voted for the founder of the cluster"
        );
        self.state.vote = Some(candidate);
        Ok(())
    }

    pub(super) fn withdraw(&mut self) -> Result<(), CommandError> {
        self.reset_candidacy();
        self.record.write(&self.data)?;
        tracing::info!("withdrew the vote, because its candidate cannot found the cluster");
        Ok(())
    }

    fn reset_candidacy(&mut self) {
        self.record.id = random_nonzero();
        self.record.vote = None;
        self.state.own.id = self.record.id;
        self.state.vote = None;
    }

    /// Creates the first node of the cluster, unless a restore has.
    pub(super) fn found(
        &mut self,
        cluster: Option<String>,
        ports: &Ports,
    ) -> Result<(), CommandError> {
        let record = self.start_record();
        if let Some(etcd) = self.etcd.take() {
            etcd.found(&record, cluster, ports)?;
        } else if self.state.source == Source::Empty {
            let name = cluster.unwrap_or_else(random_cluster_name);
            let identity =
                Identity::bootstrap(random_cluster_id(), name, Incarnation(random_nonzero()));
            record.write(&self.data)?;
            write_identity(&identity, &self.data)?;
        }
        Ok(())
    }

    /// Sets this member's data aside, to join the cluster of `other`.
    pub(super) fn prepare_join(
        &mut self,
        other: &State,
        has_diverged: bool,
    ) -> Result<(), CommandError> {
        let cluster = other.cluster.clone().unwrap_or_default();
        if let Some(etcd) = &mut self.etcd {
            etcd.check_layout()?;
            if etcd.conversion.is_none() {
                // The copy of an earlier process could make the check of the free space fail.
                files::remove(&self.data, files::SEGMENTS)?;
            }
            // The cluster has the data, so a member whose own is unusable may still join.
            if let Err(error) = etcd.verify() {
                tracing::warn!(%error, "cannot verify etcd's files on this member");
            }
        }
        self.fence()?;
        match Member::matches(self.etcd.as_ref(), other) {
            _ if has_diverged || other.etcd.data.diverged.contains(&self.state.etcd.member) => {
                mark_differing(&self.data)?;
            }
            Some(false) => mark_differing(&self.data)?,
            None if self.state.is_takeover() && self.state.vote.is_none() => {
                tracing::warn!(
                    "joining without comparing etcd's data on this member with the cluster's"
                );
            }
            _ => {}
        }
        let conversion = self.etcd.as_mut().and_then(|it| it.conversion.take());
        if let Some(conversion) = conversion.filter(|_| !keeps_differing_data(&self.data)) {
            conversion.offer();
        }
        self.record.etcd = other.etcd.data.clone();
        self.record.source = other.source;
        self.record.etcd_index = cluster.etcd_index;
        self.record.majority = cluster.awaited_voters;
        if self.has_node {
            self.record.leave(&self.data)?;
            self.record.finish_leaving(&self.data)?;
        }
        self.record.write(&self.data)?;
        Ok(())
    }

    fn start_record(&self) -> StartRecord {
        StartRecord {
            name: self.state.own.name.clone(),
            forming: self.record.majority > 1,
            ..StartRecord::default()
        }
    }
}

/// Ranks a restored directory by the revision of its data. The revision to which the restore
/// skipped only tells when that ran.
fn restored_source(data: &Path) -> Result<Source, CommandError> {
    let disk = OsDisk::new();
    let dir = data.join("snapshots");
    let read_machine = || {
        let (path, _header) = newest_unverified(&disk, &dir).ok()?.snapshot?;
        let snapshot = SnapshotReader::open(&disk, &path).ok()?;
        RecordReader::open(&snapshot).ok()
    };
    let (machine, _records) = read_machine().ok_or_else(|| {
        command_error!(DataCorrupt, "{} has no readable snapshot", dir.display())
            .hint("restore it again")
    })?;
    Ok(Source::Snapshot {
        revision: machine.revision_gaps().original(machine.revision()).0,
    })
}
