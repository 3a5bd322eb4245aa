//! How clients and peers connect to a cluster, and the setup of a restricted user.
//!
//! Invariant: every system gets the same certificates, users and permissions.

use std::fmt::Display;
use std::fs;

use anyhow::{Context, Error, Result, bail};
use bytes::Bytes;
use hstore_client::Tls;
use hstore_harness::fleet::USER;
use hstore_harness::wait::{TIMEOUT, eventually};
use hstore_proto::authpb::{Permission, UserAddOptions, permission};
use hstore_proto::etcdserverpb::auth_client::AuthClient;
use hstore_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest,
};
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::cluster::Cluster;
use crate::etcd::{self, Endpoint, KeyRange, in_time, prefix_range};

/// Describes [`Security::Authenticated`] in a report.
pub(crate) const DESCRIPTION: &str = "mutual TLS for clients and peers; authentication is enabled, \
    and a certificate identifies each client as a user who is restricted to the benchmark's keys";

/// The key that is written to see whether a cluster is available.
pub(crate) const PROBE_KEY: &str = "probe";

/// The name of both the administrator and its role.
const ROOT: &str = "root";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Security {
    #[default]
    Plaintext,
    /// Mutual TLS on the client and peer ports, without authentication.
    Tls,
    /// Like `Tls`, with authentication. The measured clients are a user other than root.
    Authenticated,
}

/// Creates the users, and returns the restricted one's certificate once every node enforces its
/// permissions.
pub(crate) async fn enable_authentication(cluster: &Cluster) -> Result<Tls> {
    in_time(create_users(cluster.as_root(0))).await?;
    let files = cluster
        .fleet
        .user_files()
        .context("the cluster lacks TLS")?;
    let [ca, certificate, key] = files.map(fs::read);
    let tls = Tls::from_pem(Some(&ca?), Some((&certificate?, &key?)))?;
    wait_for_access(cluster, &tls, false).await?;
    Ok(tls)
}

async fn create_users(root: Endpoint) -> Result<()> {
    let mut auth = AuthClient::new(root.connect().await?);
    for name in [ROOT, USER] {
        let user = AuthUserAddRequest {
            name: name.into(),
            options: Some(UserAddOptions { no_password: true }),
            ..AuthUserAddRequest::default()
        };
        auth.user_add(user).await?;
        auth.role_add(AuthRoleAddRequest { name: name.into() })
            .await?;
        let user = name.into();
        let role = name.into();
        auth.user_grant_role(AuthUserGrantRoleRequest { user, role })
            .await?;
    }
    for (key, range_end) in permitted_ranges() {
        let perm = Some(Permission {
            perm_type: permission::Type::Readwrite.into(),
            key,
            range_end,
        });
        let name = USER.into();
        auth.role_grant_permission(AuthRoleGrantPermissionRequest { name, perm })
            .await?;
    }
    auth.auth_enable(AuthEnableRequest {}).await?;
    Ok(())
}

fn permitted_ranges() -> [KeyRange; 4] {
    let numbered = ("0".into(), ":".into());
    // kube-apiserver watches this key outside its prefix.
    let compaction = ("compact_rev_key".into(), Bytes::new());
    let probe = (PROBE_KEY.into(), Bytes::new());
    [prefix_range("/registry/"), numbered, compaction, probe]
}

/// Waits until every node lets the user read outside `permitted_ranges`, or until every node refuses.
async fn wait_for_access(cluster: &Cluster, user: &Tls, is_allowed: bool) -> Result<()> {
    for address in &cluster.addresses {
        let check = || async {
            let node = Endpoint {
                address: address.clone(),
                tls: Some(user.clone()),
            };
            let is_denied = |error: &Error| {
                error.downcast_ref().map(Status::code) == Some(Code::PermissionDenied)
            };
            match in_time(etcd::read(node, etcd::get("forbidden"))).await {
                Ok(_) if !is_allowed => bail!("the user can read a key without permission"),
                Err(error) if is_allowed || !is_denied(&error) => Err(error),
                _ => Ok(()),
            }
        };
        eventually(TIMEOUT, check).await?;
    }
    Ok(())
}

impl Cluster {
    /// Gives the user of an authenticated cluster the root role until `work` is done.
    pub(crate) async fn with_root_role<T>(
        &self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let tls = self.servers().tls.context("the cluster lacks TLS")?;
        let mut auth = AuthClient::new(self.as_root(0).connect().await?);
        let user = USER.into();
        let role = ROOT.into();
        let grant = auth.user_grant_role(AuthUserGrantRoleRequest { user, role });
        timeout(TIMEOUT, grant).await??;
        wait_for_access(self, &tls, true).await?;
        let result = work.await?;
        let name = USER.into();
        let role = ROOT.into();
        let revoke = auth.user_revoke_role(AuthUserRevokeRoleRequest { name, role });
        timeout(TIMEOUT, revoke).await??;
        wait_for_access(self, &tls, false).await?;
        Ok(result)
    }

    /// Returns the URL of a client or peer address.
    pub(crate) fn url(&self, address: impl Display) -> String {
        let scheme = self.fleet.tls().map_or("http", |_| "https");
        format!("{scheme}://{address}")
    }

    /// Returns the flags that pass the CA, the user's certificate and its key to another program.
    pub(crate) fn user_flags(&self, names: [&str; 3]) -> Vec<String> {
        let files = self.fleet.user_files().into_iter().flatten();
        let flags = names.into_iter().zip(files);
        flags
            .map(|(name, path)| format!("{name}={}", path.display()))
            .collect()
    }
}
