//! Converts an hstore snapshot to an etcd snapshot.
//!
//! The first pages of a bbolt file hold its length and its root page, so the snapshot is encoded
//! twice: once to determine them, and once for the output. This avoids a temporary file.
//!
//! Invariants:
//! - Authentication stays enabled unless the caller disables it.
//! - Memory holds the state machine, one block and the pages that were not consumed yet.

use std::collections::BTreeSet;

use bytes::Bytes;
use hstore_core::auth::{PasswordHash, ROOT_USER};
use hstore_core::id::Revision;
use hstore_core::machine::Machine;
use hstore_core::options::is_internal;
use hstore_core::record::{Meta, Position, Record};
use hstore_storage::backup::{BackupSource, TRAILER_BYTES, trailer_of};
use hstore_storage::snapshot::{SnapshotError, SnapshotReader};
use hstore_storage::store::RecordReader;
use prost::Message as _;
use ring::digest::{self, SHA256};

use crate::auth::{Accounts, etcd_verifies};
use crate::bbolt::{self, PAGE_BYTES, Pages, TreeBuilder};
use crate::{listed, schema};

/// An hstore snapshot that is about to be converted.
pub struct Export {
    snapshot: SnapshotReader,
    machine: Machine,
    accounts: Accounts,
}

impl Export {
    /// Reads the state machine of a snapshot.
    pub fn new(snapshot: SnapshotReader) -> Result<Export, SnapshotError> {
        let (machine, _records) = RecordReader::open(&snapshot)?;
        Ok(Export {
            snapshot,
            accounts: Accounts::from_auth(machine.auth()),
            machine,
        })
    }

    /// Returns whether etcd would require authentication, but accept no administrator's password.
    pub fn locks_out_root(&self) -> bool {
        self.accounts.lacks_admin_password(etcd_verifies)
    }

    /// Gives the user root a [bcrypt hash](crate::password::hash) in the output. Returns `false` if
    /// there is no such user.
    #[must_use]
    pub fn set_root_password(&mut self, hash: &PasswordHash) -> bool {
        let mut users = self.accounts.users.iter_mut();
        let Some(root) = users.find(|user| user.name == ROOT_USER) else {
            return false;
        };
        root.password = hash.as_str().into();
        root.options = Some(hstore_proto::authpb::UserAddOptions::default());
        true
    }

    /// Disables authentication in the output, and keeps the users and roles.
    pub fn disable_auth(&mut self) {
        self.accounts.is_enabled = false;
    }

    /// Describes the parts of the state that will not work in etcd.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.machine.auth().is_enabled() && !self.accounts.is_enabled {
            warnings.push(
                "authentication is disabled in the file, so etcd will give every client full access"
                    .to_owned(),
            );
        }
        if self.locks_out_root() {
            warnings.push(
                "no user with the root role has a password that etcd can verify, so etcd can be \
                 administered only with a client certificate for root"
                    .to_owned(),
            );
        }
        if let Some(users) = self.accounts.users_with_unusable_hash(etcd_verifies) {
            warnings.push(format!(
                "etcd cannot verify Argon2 hashes, so these users need a new password there \
                 (etcdctl user passwd): {users}"
            ));
        }
        let machine = &self.machine;
        if let Some(names) = listed(machine.functions().iter().map(|(name, _)| name)) {
            warnings.push(format!("these functions are not saved: {names}"));
        }
        let settings = machine.settings().iter();
        let settings = settings.map(|(_node, setting)| setting.value.key().as_str());
        let mut names: BTreeSet<&str> = settings.collect();
        let options = machine.options().iter().map(|(name, _)| name);
        names.extend(options.filter(|name| !is_internal(name)));
        if let Some(names) = listed(names) {
            warnings.push(format!("these settings are not saved: {names}"));
        }
        warnings
    }

    /// Reads the entire snapshot to determine the file's layout, and returns its contents.
    pub fn into_stream(self) -> Result<EtcdStream, SnapshotError> {
        let mut trial = Encoder::new(&self, None)?;
        let meta = loop {
            trial.pages.bytes.clear();
            if let Some(meta) = trial.step()? {
                break meta;
            }
        };
        Ok(EtcdStream {
            encoder: Encoder::new(&self, Some(meta))?,
            ready: Bytes::new(),
            remaining_bytes: meta.pages * PAGE_BYTES as u64,
            hasher: digest::Context::new(&SHA256),
        })
    }

    /// Writes all buckets but that of the records, and returns their root pages.
    fn write_state(&self, pages: &mut Pages) -> Vec<(&'static str, u64)> {
        let machine = &self.machine;
        let accounts = &self.accounts;
        // etcd has no gaps, and refuses a skipped revision only if it is compacted.
        let revision = machine.revision_gaps().last_end();
        let revision = revision.unwrap_or(machine.compacted());
        let sub = 0;
        let compacted = schema::encode_position(Position { revision, sub });
        let meta = schema::COMPACTION_KEYS.map(|key| (key.into(), compacted.clone()));
        let meta = meta.into_iter().filter(|_| revision > Revision(0));
        let leases = machine.leases().filter_map(|id| {
            // Unless its checkpoints are enabled, etcd would renew a lease only to the remaining
            // time that it loaded, so every lease restarts with its full TTL.
            let ttl = machine.lease(id)?.ttl;
            let remaining_ttl = 0;
            let lease = schema::Lease {
                id,
                ttl,
                remaining_ttl,
            };
            Some((id.to_be_bytes().into(), lease.encode_to_vec()))
        });
        let auth_revision = machine.auth().revision().0.to_be_bytes();
        let auth = vec![
            (
                schema::AUTH_ENABLED.into(),
                vec![accounts.is_enabled.into()],
            ),
            (schema::AUTH_REVISION.into(), auth_revision.into()),
        ];
        let users = accounts.users.iter();
        let users = users.map(|user| (user.name.clone().into(), user.encode_to_vec()));
        let roles = accounts.roles.iter();
        let roles = roles.map(|role| (role.name.clone().into(), role.encode_to_vec()));
        let buckets = [
            (schema::META, meta.collect()),
            (schema::LEASES, leases.collect()),
            (schema::AUTH, auth),
            (schema::USERS, users.collect()),
            (schema::ROLES, roles.collect()),
        ];
        let empty = schema::CLUSTER_BUCKETS.map(|name| (name, Vec::new()));
        let buckets = buckets.into_iter().chain(empty);
        let roots = buckets.map(|(name, pairs)| (name, write_bucket(pages, pairs)));
        roots.collect()
    }
}

pub(crate) fn write_bucket(pages: &mut Pages, mut pairs: Vec<(Vec<u8>, Vec<u8>)>) -> u64 {
    pairs.sort_unstable();
    let mut tree = TreeBuilder::default();
    for (key, value) in &pairs {
        tree.push(pages, key, value);
    }
    tree.finish(pages)
}

/// One pass over the snapshot.
struct Encoder {
    pages: Pages,
    buckets: Vec<(&'static str, u64)>,
    records: RecordReader,
    tree: TreeBuilder,
    /// The revision of the last encoded record.
    last: Revision,
    revision: Revision,
}

impl Encoder {
    fn new(export: &Export, meta: Option<bbolt::Meta>) -> Result<Encoder, SnapshotError> {
        let mut pages = Pages::new(meta);
        Ok(Encoder {
            buckets: export.write_state(&mut pages),
            pages,
            records: RecordReader::open(&export.snapshot)?.1,
            tree: TreeBuilder::default(),
            last: Revision::EMPTY,
            revision: export.machine.revision(),
        })
    }

    /// Encodes one block, or completes the file and returns its meta page.
    fn step(&mut self) -> Result<Option<bbolt::Meta>, SnapshotError> {
        if let Some(records) = self.records.next_block()? {
            for record in records {
                self.push(record);
            }
            return Ok(None);
        }
        // etcd takes its revision from the last record, but after a restore the revision can be
        // higher. A tombstone with an empty key raises it, and no request can see that key.
        if self.last < self.revision {
            self.push(Record {
                key: Bytes::new(),
                value: Bytes::new(),
                meta: Meta {
                    mod_revision: self.revision,
                    ..Meta::default()
                },
            });
        }
        let root = std::mem::take(&mut self.tree).finish(&mut self.pages);
        self.buckets.push((schema::KEYS, root));
        Ok(Some(self.pages.finish(std::mem::take(&mut self.buckets))))
    }

    fn push(&mut self, record: Record) {
        self.last = record.meta.mod_revision;
        let (key, value) = schema::encode_record(record);
        self.tree.push(&mut self.pages, &key, &value);
    }
}

/// The contents of an etcd snapshot file.
pub struct EtcdStream {
    encoder: Encoder,
    /// Encoded bytes that were not returned yet.
    ready: Bytes,
    remaining_bytes: u64,
    hasher: digest::Context,
}

impl BackupSource for EtcdStream {
    fn remaining_bytes(&self) -> u64 {
        self.remaining_bytes
    }

    fn next(&mut self, bytes_max: usize) -> Result<Option<Bytes>, SnapshotError> {
        if self.remaining_bytes == 0 {
            return Ok(None);
        }
        if self.ready.is_empty() {
            while self.encoder.pages.bytes.len() < bytes_max && self.encoder.step()?.is_none() {}
            self.ready = std::mem::take(&mut self.encoder.pages.bytes).into();
        }
        let chunk = self.ready.split_to(self.ready.len().min(bytes_max));
        self.hasher.update(&chunk);
        self.remaining_bytes -= chunk.len() as u64;
        Ok(Some(chunk))
    }

    fn trailer(&self) -> Option<[u8; TRAILER_BYTES as usize]> {
        (self.remaining_bytes == 0).then(|| trailer_of(&self.hasher))
    }
}
