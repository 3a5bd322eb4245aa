//! Rolls back a node that has a cluster CA. The checked clusters use supplied certificates, so they
//! have no trust document, join tokens or issued credentials.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use hstore_harness::fleet::{Fleet, FleetConfig, StartMode, eventually};
use hstore_harness::process::Process;

use super::DEADLINE;
use super::programs::Programs;

const AS_APP: &str = "--cacert app/ca.pem --cert app/cert.pem --key app/key.pem";

/// Fails unless the `old` release honors what the `new` one has issued and revoked.
pub(super) async fn check(old: &Path, new: &Path) -> Result<()> {
    println!("upgrade: rolling back a node with a cluster CA");
    let fleet = Fleet::prepare(&FleetConfig::new(old.to_owned(), 1), false)?;
    let programs = Programs::for_fleet(&fleet, None);
    let mut node = fleet.node(0);
    node.flags.push("--tls".to_owned());
    let mut start = async |server: &Path| {
        node.kill();
        node.server = server.to_path_buf();
        node.start(&StartMode::Start)?;
        // A node that is killed before it is ready has not founded its cluster, which then gets no
        // rollback window.
        let is_ready = || async {
            ensure!(
                node.process().is_some_and(Process::is_ready),
                "the node is not ready"
            );
            Ok(())
        };
        eventually(DEADLINE, is_ready)
            .await
            .with_context(|| node.log_tail())?;
        let create_token = || programs.json(server, "hstore-server token create");
        let token = eventually(DEADLINE, create_token).await;
        token.with_context(|| node.log_tail())
    };
    start(old).await?;
    let token = start(new).await?;
    for line in [
        "hstore-server credentials app --role root --dir app",
        "hstore-server credentials revoked --role root --dir revoked",
        "hstore-server certificate revoke --all-of revoked",
        "hstore-cli auth rotate-key",
        "hstore-cli set k written",
    ] {
        programs.run(new, line).await?;
    }
    start(old).await?;

    let get = format!("hstore-cli get k {AS_APP}");
    let value = programs.run(old, &get).await?;
    ensure!(value.trim() == "written", "the key has the value {value:?}");
    let revoked = programs
        .output(old, &get.replace("app/", "revoked/"))
        .await?;
    ensure!(
        revoked.status.code() == Some(6),
        "a revoked certificate was not refused: {revoked:?}"
    );
    let tokens = programs.run(old, "hstore-server token list").await?;
    let id = token["id"].as_str().context("the token has no ID")?;
    ensure!(tokens.contains(id), "token {id} is missing from {tokens}");
    Ok(())
}
