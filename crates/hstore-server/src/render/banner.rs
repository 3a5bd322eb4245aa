//! The banner that a node prints when it is ready: its identity, addresses and example commands.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use hstore_term::output;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StartKind {
    /// The node joined an existing cluster.
    Joined,
    /// The node bootstrapped a new cluster.
    New,
    /// The node started from existing data.
    Resumed,
}

impl fmt::Display for StartKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StartKind::Joined => "joined",
            StartKind::New => "new",
            StartKind::Resumed => "resumed",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Banner {
    pub(crate) version: String,
    /// The cluster's name.
    pub(crate) cluster: String,
    pub(crate) node_id: u64,
    pub(crate) cluster_id: String,
    /// The node's name.
    pub(crate) name: String,
    pub(crate) role: String,
    #[serde(rename = "beginning")]
    pub(crate) start_kind: StartKind,
    pub(crate) ready_in_ms: u64,
    /// The data directory.
    pub(crate) data: PathBuf,
    /// The log file, unless the node logs to the terminal.
    pub(crate) log: Option<PathBuf>,
    /// The process ID, if the node runs in the background.
    pub(crate) pid: Option<u32>,
    /// The advertised client address.
    pub(crate) client: String,
    /// The advertised peer address.
    pub(crate) peer: String,
    /// Whether `hstore-cli` can discover the cluster without `--host`.
    #[serde(rename = "found_alone")]
    pub(crate) discoverable: bool,
    /// Whether the node accepts plaintext on a non-loopback address.
    pub(crate) insecure: bool,
    /// Whether the client port requires TLS.
    #[serde(default)]
    pub(crate) tls: bool,
    /// Whether the cluster has its own CA.
    #[serde(default)]
    pub(crate) has_ca: bool,
    /// A join token, only from the node that has just created the CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
}

impl Banner {
    /// Logs the facts that the `ready` event lacks, except for the token.
    pub(crate) fn log(&self) {
        let version = &self.version;
        let data = self.data.display();
        tracing::info!(version, %data, "started hstore with cluster id {}", self.cluster_id);
        if self.insecure {
            tracing::warn!("other machines can connect without encryption");
        }
    }
}

impl fmt::Display for Banner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "hstore {}  cluster {} ({})  node {} ({})  ready in {}",
            self.version,
            self.cluster,
            self.start_kind,
            self.name,
            self.role,
            output::duration(Duration::from_millis(self.ready_in_ms)),
        )?;
        let mut line = |label: &str, text: &str| write!(f, "\n  {label:<10} {text}");
        line("data", &output::path(&self.data))?;
        if let Some(log) = &self.log {
            line("log", &output::path(log))?;
        }
        if let Some(pid) = self.pid {
            line("process", &format!("{pid}, in the background"))?;
        }
        let url = format!(
            "{}://{}",
            if self.tls { "https" } else { "http" },
            self.client
        );
        line("client", &format!("{url}  (hstore, etcd v3, HTTP)"))?;
        line("dashboard", &format!("{url}/"))?;
        line("peers", &self.peer)?;
        line("cluster id", &self.cluster_id)?;
        let host = if self.discoverable {
            String::new()
        } else {
            format!("-h {} ", self.client)
        };
        if self.tls && !self.has_ca {
            return line(
                "try",
                &format!("hstore-cli -h {url} --cacert FILE --cert FILE --key FILE status"),
            );
        }
        line("try", &format!("hstore-cli {host}set foo bar"))?;
        line("shell", format!("hstore-cli {host}").trim_end())?;
        if self.tls {
            line("clients", "hstore-server credentials USER --role root")?;
        }
        match &self.token {
            Some(token) => {
                line("token", "secret; valid for 1 h, for any number of nodes")?;
                line(
                    "add a node",
                    &format!("HSTORE_TOKEN={token} hstore-server join"),
                )?;
            }
            None if self.has_ca => line("add a node", "hstore-server token create")?,
            None if self.insecure => {
                line(
                    "add a node",
                    &format!("hstore-server join http://{} --insecure", self.client),
                )?;
            }
            None => line("add a node", &format!("hstore-server join {}", self.client))?,
        }
        if self.insecure {
            line(
                "insecure",
                "other machines can read and change everything, unencrypted",
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn banner_shows_identity_addresses_and_examples() {
        let banner = Banner {
            version: "0.1.0".to_owned(),
            cluster: "k7f2".to_owned(),
            node_id: 1,
            cluster_id: "00000000000000c1".to_owned(),
            name: "n1".to_owned(),
            role: "leader".to_owned(),
            start_kind: StartKind::New,
            ready_in_ms: 412,
            data: PathBuf::from("/data/n1"),
            log: None,
            pid: None,
            client: "127.0.0.1:2379".to_owned(),
            peer: "127.0.0.1:2380".to_owned(),
            discoverable: true,
            insecure: false,
            tls: false,
            has_ca: false,
            token: None,
        };
        assert_eq!(
            banner.to_string(),
            "hstore 0.1.0  cluster k7f2 (new)  node n1 (leader)  ready in 412 ms\n\
             \x20 data       /data/n1\n\
             \x20 client     http://127.0.0.1:2379  (hstore, etcd v3, HTTP)\n\
             \x20 dashboard  http://127.0.0.1:2379/\n\
             \x20 peers      127.0.0.1:2380\n\
             \x20 cluster id 00000000000000c1\n\
             \x20 try        hstore-cli set foo bar\n\
             \x20 shell      hstore-cli\n\
             \x20 add a node hstore-server join 127.0.0.1:2379"
        );
        let resumed = Banner {
            start_kind: StartKind::Resumed,
            discoverable: false,
            ..banner
        };
        let text = resumed.to_string();
        assert!(text.contains("(resumed)"), "{text}");
        assert!(text.contains("hstore-cli -h 127.0.0.1:2379 set"), "{text}");
    }
}
