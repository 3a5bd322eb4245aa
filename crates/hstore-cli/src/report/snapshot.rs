//! The results of the `snapshot` commands.

use std::path::PathBuf;

use hstore_etcd_snapshot::Contents;
use hstore_storage::store::Summary;
use serde_json::{Value, json};

use crate::text;

/// The result of `snapshot save`.
#[derive(Clone, Debug)]
pub(crate) struct SaveReport {
    pub(crate) file: PathBuf,
    pub(crate) bytes: u64,
    pub(crate) revision: i64,
    pub(crate) applied: u64,
    pub(crate) node: String,
    pub(crate) is_encrypted: bool,
    /// What will not work in etcd, if the file has etcd's format.
    pub(crate) etcd_warnings: Option<Vec<String>>,
}

impl SaveReport {
    pub(crate) fn summary(&self) -> String {
        let format = match self.etcd_warnings {
            Some(_) => "  etcd format, without functions and settings",
            None if self.is_encrypted => "  encrypted",
            None => "",
        };
        format!(
            "rev {} from {} saved to {}  {}{format}",
            self.revision,
            self.node,
            self.file.display(),
            text::size(self.bytes)
        )
    }

    pub(crate) fn json(&self) -> Value {
        let mut json = json!({
            "file": self.file.display().to_string(),
            "bytes": self.bytes,
            "revision": self.revision,
            "applied_index": self.applied,
            "node": self.node,
        });
        if self.is_encrypted {
            json["encrypted"] = json!(true);
        }
        if let Some(warnings) = &self.etcd_warnings {
            json["format"] = json!("etcd");
            json["warnings"] = json!(warnings);
        }
        json
    }
}

/// The result of `snapshot status`.
#[derive(Clone, Debug)]
pub(crate) struct BackupReport {
    pub(crate) file: PathBuf,
    pub(crate) bytes: u64,
    pub(crate) sha256: Option<String>,
    pub(crate) contents: BackupContents,
}

#[derive(Clone, Debug)]
pub(crate) enum BackupContents {
    Hstore(Summary),
    Etcd(Contents),
}

impl BackupReport {
    /// Returns the label and value of each table row.
    pub(crate) fn rows(&self) -> Vec<(&'static str, String)> {
        let none = || "none (file taken from a node's data directory)".to_owned();
        let history = |revision, compacted| format!("{revision} (history from {compacted})");
        let mut rows = vec![("file", self.file.display().to_string())];
        match &self.contents {
            BackupContents::Hstore(summary) => {
                let header = &summary.header;
                let last = summary.header.last;
                rows.extend([
                    ("cluster", header.cluster_id.to_string()),
                    ("revision", history(header.revision, header.compacted)),
                    (
                        "log",
                        format!("up to entry {} of term {}", last.index, last.term),
                    ),
                    ("keys", summary.keys.to_string()),
                    ("records", summary.records.to_string()),
                    ("leases", summary.leases.to_string()),
                    ("size", text::size(self.bytes)),
                    ("state hash", format!("{:016x}", summary.state_hash)),
                ]);
            }
            BackupContents::Etcd(contents) => {
                let auth = match (contents.is_auth_enabled, contents.locks_out_root) {
                    (false, _) => "disabled",
                    (true, false) => "enabled",
                    (true, true) => "enabled; root has no password that etcd can verify",
                };
                rows.extend([
                    ("format", "etcd".to_owned()),
                    ("revision", history(contents.revision, contents.compacted)),
                    ("records", contents.records.to_string()),
                    ("leases", contents.leases.to_string()),
                    ("users", contents.users.to_string()),
                    ("roles", contents.roles.to_string()),
                    ("auth", auth.to_owned()),
                    ("size", text::size(self.bytes)),
                ]);
            }
        }
        rows.push(("sha256", self.sha256.clone().unwrap_or_else(none)));
        rows
    }

    pub(crate) fn json(&self) -> Value {
        let mut json = match &self.contents {
            BackupContents::Hstore(summary @ Summary { header, .. }) => json!({
                "cluster_id": header.cluster_id.to_string(),
                "revision": header.revision.0,
                "compacted_revision": header.compacted.0,
                "applied_index": header.last.index.0,
                "applied_term": header.last.term.0,
                "keys": summary.keys,
                "records": summary.records,
                "leases": summary.leases,
                "state_hash": format!("{:016x}", summary.state_hash),
            }),
            BackupContents::Etcd(contents) => json!({
                "format": "etcd",
                "revision": contents.revision.0,
                "compacted_revision": contents.compacted.0,
                "records": contents.records,
                "leases": contents.leases,
                "users": contents.users,
                "roles": contents.roles,
                "auth_enabled": contents.is_auth_enabled,
                "root_locked_out": contents.locks_out_root,
            }),
        };
        json["file"] = json!(self.file.display().to_string());
        json["bytes"] = json!(self.bytes);
        json["sha256"] = json!(self.sha256);
        json
    }
}
