//! The record that a node keeps in its data directory for restarts.
//!
//! The record is replaced atomically by rename, and only if its content has changed.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use hstore_storage::os::MirroredFile;
use hstore_term::{CommandError, IoContext as _};
use serde::{Deserialize, Serialize};

/// The settings that etcd's command line can imply, and that release 0.1.0 would refuse in the record
/// after a rollback. They are stored in a table of their own, which it ignores.
const LATER_SETTINGS: [&str; 3] = [
    "auth-token-idle-timeout",
    "etcd-peer-urls",
    "max-concurrent-streams",
];

/// The same for releases before 0.4.0, which read the table of [`LATER_SETTINGS`].
const URL_SETTINGS: [&str; 2] = ["advertise-client-urls", "advertise-peer-urls"];

/// The same for releases before 0.5.0.
const AUTH_SETTINGS: [&str; 2] = ["require-auth", "root-password-file"];

#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    record: StartRecord,
    #[serde(default, skip_serializing_if = "toml::Table::is_empty")]
    later_settings: toml::Table,
    #[serde(default, skip_serializing_if = "toml::Table::is_empty")]
    url_settings: toml::Table,
    #[serde(default, skip_serializing_if = "toml::Table::is_empty")]
    auth_settings: toml::Table,
}

impl Stored {
    fn parse(bytes: &[u8]) -> io::Result<Stored> {
        toml::from_str(str::from_utf8(bytes).map_err(io::Error::other)?).map_err(io::Error::other)
    }
}

/// Describes how a node was last started. Stored in its data directory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StartRecord {
    /// The name that the node was started with.
    pub name: String,
    /// The name assigned through the cluster settings, if different.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renamed: Option<String>,
    /// The last bound client address.
    pub client_address: String,
    /// The last bound peer address.
    pub peer_address: String,
    /// The hosts to join through. Present only while a join is incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joining: Option<Vec<String>>,
    /// Whether `joining` holds peer addresses instead of client addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joining_peers: bool,
    /// A host of the cluster. Without a configured listen address, the node listens on its route
    /// to this host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route_to: Option<String>,
    /// Whether the cluster has yet to reach the size of `--bootstrap-expect`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forming: bool,
    /// While `forming` is set, the peer addresses of the nodes that agreed to found the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub initial_peers: Vec<String>,
    /// Whether the time of the first start, which is yet to come, decides the cluster's revision.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_revisions: bool,
    /// Whether the node was started in the background.
    #[serde(default)]
    pub detached: bool,
    /// The cluster settings that this node has yet to give the cluster that it founds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub initial_settings: BTreeMap<String, String>,
    /// The explicitly configured settings, from any source.
    #[serde(default)]
    pub settings: toml::Table,
}

impl StartRecord {
    /// The name of the file in the data directory.
    pub const FILE: &str = "settings.toml";

    /// The name of its second copy.
    pub const COPY: &str = "settings.toml.copy";

    /// The file with its second copy.
    pub const MIRRORED: MirroredFile = MirroredFile {
        name: Self::FILE,
        is_valid: |bytes| Stored::parse(bytes).is_ok(),
    };

    /// Reads the record from a data directory, if it has one.
    pub fn read(data: &Path) -> Result<Option<StartRecord>, CommandError> {
        let path = data.join(Self::FILE);
        let record = match Self::MIRRORED.read(data) {
            Ok(bytes) => Stored::parse(&bytes).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        };
        let merge = |Stored {
                         mut record,
                         later_settings,
                         url_settings,
                         auth_settings,
                     }| {
            record.settings.extend(later_settings);
            record.settings.extend(url_settings);
            record.settings.extend(auth_settings);
            record
        };
        let record = record.map_err(|error| crate::owner::io_error(data, &path, &error))?;
        Ok(record.map(merge))
    }

    /// Durably writes the record to a data directory.
    pub fn write(&self, data: &Path) -> Result<(), CommandError> {
        self.replace(data)
            .io_context(data.join(Self::FILE).display())
    }

    fn replace(&self, data: &Path) -> io::Result<()> {
        let mut record = self.clone();
        let mut take = |keys: &[&str]| {
            keys.iter()
                .filter_map(|key| record.settings.remove_entry(*key))
                .collect()
        };
        let later_settings = take(&LATER_SETTINGS);
        let url_settings = take(&URL_SETTINGS);
        let auth_settings = take(&AUTH_SETTINGS);
        let body = toml::to_string(&Stored {
            record,
            later_settings,
            url_settings,
            auth_settings,
        })
        .map_err(io::Error::other)?;
        // With the last line, deleting the last setting does not look like a truncation.
        let text = format!(
            "# Written by hstore-server at each start: how this node was started.\n\
             # Changes made here last until the next start; use flags or --config instead.\n\
             # Delete settings.toml.copy after a change, which could otherwise be taken for damage.\n\n\
             {body}\n# End of the settings.\n"
        );
        Self::MIRRORED.write(data, text.as_bytes())
    }

    /// Returns the name that the node has now.
    pub fn current_name(&self) -> &str {
        self.renamed.as_deref().unwrap_or(&self.name)
    }

    /// Records a name assigned through the cluster settings.
    pub fn rename(&mut self, name: &str) {
        self.renamed = (name != self.name).then(|| name.to_owned());
    }
}

#[test]
fn later_settings_are_hidden_from_the_previous_release() {
    let dir = tempfile::tempdir().unwrap();
    let settings =
        toml::from_str("name = 'a'\netcd-peer-urls = true\nadvertise-peer-urls = 'x'").unwrap();
    let record = StartRecord {
        settings,
        ..StartRecord::default()
    };
    record.write(dir.path()).unwrap();
    let text = std::fs::read_to_string(dir.path().join(StartRecord::FILE)).unwrap();
    let released: StartRecord = toml::from_str(&text).unwrap();
    assert!(released.settings.keys().eq(["name"]), "{text}");
    assert_eq!(StartRecord::read(dir.path()).unwrap(), Some(record));
}
