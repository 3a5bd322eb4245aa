//! Runs the commands of either release against one cluster, as its administrator.

use std::path::{Path, PathBuf};
use std::process::Output;

use anyhow::{Result, ensure};
use hstore_harness::fleet::Fleet;
use serde_json::Value;

use crate::interfaces::{self, command_line};

#[derive(Clone)]
pub(super) struct Programs {
    /// The working directory, which also has the registry of nodes and the certificates.
    pub(super) dir: PathBuf,
    pub(super) hosts: String,
    /// Whether to present the fleet's certificate instead of the credentials.
    pub(super) uses_tls: bool,
    credentials: Option<(String, String)>,
}

impl Programs {
    pub(super) fn for_fleet(fleet: &Fleet, credentials: Option<(String, String)>) -> Programs {
        let hosts: Vec<_> = fleet.endpoints.iter().map(ToString::to_string).collect();
        Programs {
            dir: fleet.node(0).log().with_file_name(""),
            hosts: hosts.join(","),
            uses_tls: fleet.tls().is_some(),
            credentials,
        }
    }

    /// Runs `line`, whose first word names a program in the directory of `server`.
    pub(super) async fn output(&self, server: &Path, line: &str) -> Result<Output> {
        let mut command = command_line::command(&std::path::absolute(server)?, &self.dir, line);
        command.env("HSTORE_HOST", &self.hosts);
        if self.uses_tls {
            command.args(["--cacert=ca.pem", "--cert=cert.pem", "--key=key.pem"]);
        } else if let Some((name, password)) = &self.credentials {
            command.env("HSTORE_USER", name);
            command.env("HSTORE_PASSWORD", password);
        }
        interfaces::output(command).await
    }

    /// Returns the standard output of a command that must succeed.
    pub(super) async fn run(&self, server: &Path, line: &str) -> Result<String> {
        let output = self.output(server, line).await?;
        let release = server.display();
        ensure!(
            output.status.success(),
            "`{line}` of {release} failed: {output:?}"
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    pub(super) async fn json(&self, server: &Path, line: &str) -> Result<Value> {
        Ok(self.run(server, &format!("{line} --json")).await?.parse()?)
    }
}
