//! Connects to a node by host name, with the user's credentials.
//!
//! Invariant: a member of a cluster that is known to use TLS gets no request in plaintext.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use hstore_cli::SavedContext;
use hstore_client::local::RunningNode;
use hstore_client::{AdminClient, CLIENT_PORT, ErrorCode, MemberRef, NO_RESPONSE_HINT, Race, Tls};
use hstore_core::error::CodedError;
use hstore_term::text::split_list;
use hstore_term::{CommandError, command_error};
use tokio::time::{Instant, timeout_at};

use super::admin_credentials;
use super::plaintext;
use super::registry::registries;
use crate::discovery::{Candidate, ResolveError};

/// The certificates for managing a cluster that has no node on this machine.
#[derive(Debug, clap::Args)]
pub(crate) struct Certificates {
    /// Verify the cluster with these CA certificates (PEM) [env: HSTORE_CACERT].
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cacert: Option<PathBuf>,
    /// Authenticate with this client certificate (PEM) [env: HSTORE_CERT].
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// Private key of --cert (PEM) [env: HSTORE_KEY].
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
}

static CLI_CERTIFICATES: OnceLock<Tls> = OnceLock::new();

/// Loads the files of `--cacert`, `--cert` and `--key`. The default is those of `context` or, without
/// one, of the environment variables.
pub(crate) fn init(
    flags: &Certificates,
    context: Option<&SavedContext>,
) -> Result<(), CommandError> {
    let variable = |name| {
        std::env::var_os(name)
            .filter(|path| !path.is_empty())
            .map(PathBuf::from)
    };
    let is_plaintext =
        |saved: &SavedContext| split_list(&saved.hosts).all(|host| host.starts_with("http://"));
    let [ca, cert, key] = match context.cloned() {
        Some(saved) if is_plaintext(&saved) => [None, None, None],
        Some(saved) => [
            saved.cacert,
            saved.cert,
            saved.key.filter(|_| flags.cert.is_none()),
        ],
        None => ["HSTORE_CACERT", "HSTORE_CERT", "HSTORE_KEY"].map(variable),
    };
    let ca = flags.cacert.clone().or(ca);
    let cert = flags.cert.clone().or(cert);
    let key = flags.key.clone().or(key);
    let requires_tls = context.is_some_and(|saved| saved.hosts.contains("https://"));
    let identity: Option<(&Path, &Path)> = cert.as_deref().zip(key.as_deref().or(cert.as_deref()));
    if ca.is_some() || identity.is_some() || requires_tls {
        let tls = Tls::from_files(ca.as_deref(), identity).map_err(tls_error)?;
        // This function is only called once.
        let _first = CLI_CERTIFICATES.set(tls);
    }
    Ok(())
}

#[allow(clippy::needless_pass_by_value, reason = "used with map_err")]
fn tls_error(error: hstore_client::TlsError) -> CommandError {
    let converted = CommandError::new(error.code(), error.message());
    match error.hint() {
        Some(hint) => converted.hint(hint),
        None => converted,
    }
}

/// Returns whether the user has given TLS options.
pub(crate) fn has_certificates() -> bool {
    CLI_CERTIFICATES.get().is_some()
}

/// Returns whether the user has given a login or certificates.
pub(crate) fn has_credentials() -> bool {
    admin_credentials::user().is_some() || CLI_CERTIFICATES.get().is_some()
}

/// Connects to the first responding address of `HOST` or `HOST:PORT`.
pub(crate) async fn connect(host: &str) -> Result<AdminClient, CommandError> {
    connect_at(&MemberRef::at(host), host).await
}

/// Connects to the first address of `member` at which that member responds.
pub(crate) async fn connect_member(member: &MemberRef) -> Result<AdminClient, CommandError> {
    member
        .try_addresses(|host| async move { connect_at(member, &host).await })
        .await
}

async fn connect_at(member: &MemberRef, host: &str) -> Result<AdminClient, CommandError> {
    let mut last_error: CommandError =
        CodedError::unreachable(host, "the name resolves to no address").into();
    let candidates = resolve_host(host).await?;
    let attempt = |candidate| Box::pin(connect_candidate(member, candidate, host));
    let mut race = Race::new(candidates.iter().map(attempt).collect());
    while let Some(result) = race.next().await {
        match result {
            Ok(client) => return Ok(client),
            // The other address family usually just refuses the connection.
            Err(error) if specificity(&error) < specificity(&last_error) => {}
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Ranks the errors from the addresses of one name by how much they say about the node.
fn specificity(error: &CommandError) -> u8 {
    match error.code {
        ErrorCode::ClusterMismatch => 3,
        _ if is_no_response(error) => 1,
        ErrorCode::Unreachable => 0,
        _ => 2,
    }
}

/// Like [`connect_member`], but waits until `deadline` for a node that hangs. A request that is sent to
/// such a node could be executed when it resumes, after the command has reported a failure.
pub(crate) async fn connect_with_deadline(
    member: &MemberRef,
    deadline: Instant,
) -> Result<AdminClient, CommandError> {
    let host = &member.addresses[0];
    let attempt = async || {
        let client = connect_member(member).await?;
        if member.node.is_some() {
            // It has identified itself. In standby, a ping would close the only connection.
            return Ok(client);
        }
        match client.ping().await.map_err(CommandError::from) {
            Err(error) if is_no_response(&error) => Err(error),
            _responded_or_failed => Ok(client),
        }
    };
    let mut result = attempt().await;
    while let Err(error) = &result
        && is_no_response(error)
    {
        let code = error.code;
        result = timeout_at(deadline, attempt()).await.map_err(|_elapsed| {
            let message = format!("{host} does not respond, so the request was not sent");
            CommandError::new(code, message).hint(NO_RESPONSE_HINT)
        })?;
    }
    result
}

/// Returns whether a node did not respond in time. The error code is not sufficient, because a
/// timeout in the TLS handshake has the code `Unreachable`.
pub(crate) fn is_no_response(error: &CommandError) -> bool {
    error.hint_text() == Some(NO_RESPONSE_HINT)
}

/// Connects with the user's certificates if there are any. Otherwise uses those of a local node of
/// the same cluster, and otherwise what the scheme of `given`, the user's spelling, selects.
pub(crate) async fn connect_candidate(
    member: &MemberRef,
    Candidate { host, address }: &Candidate,
    given: &str,
) -> Result<AdminClient, CommandError> {
    let with = async |tls: Option<&Tls>| {
        let host = match tls {
            Some(_) => host.clone(),
            None => plaintext::with_scheme(host),
        };
        Ok(
            AdminClient::connect_member(member, *address, &host, tls, admin_credentials::user())
                .await?,
        )
    };
    if let Some(tls) = CLI_CERTIFICATES.get() {
        return with(Some(tls)).await;
    }
    let local = registries().find_map(|registry| registry.find(host));
    if let Some(tls) = local.as_ref().and_then(RunningNode::tls) {
        return with(Some(&tls)).await;
    }
    let others = registries().flat_map(|registry| registry.any_tls());
    for tls in others.filter(|_| local.is_none()).collect::<Vec<_>>() {
        // The handshake fails unless the node belongs to that cluster.
        if AdminClient::connect(*address, host, Some(&tls), None)
            .await
            .is_ok()
        {
            return with(Some(&tls)).await;
        }
    }
    if given.starts_with("https://") {
        // The members that this node names have no scheme, and must be dialed in the same way.
        let system_roots = Tls::from_files(None, None).map_err(tls_error)?;
        return with(Some(CLI_CERTIFICATES.get_or_init(|| system_roots))).await;
    }
    // Anyone on the path can make a handshake fail, so a known member never gets plaintext instead.
    let known = registries().find_map(|registry| registry.find_in_cluster_of(host));
    if given.starts_with("http://") || known.as_ref().is_some_and(RunningNode::is_plaintext) {
        plaintext::choose(host);
    }
    with(known.and_then(|node| node.tls()).as_ref()).await
}

/// Resolves `HOST`, `HOST:PORT`, a URL or `srv:NAME` to all of its addresses, IPv4 first.
pub(crate) async fn resolve_host(host: &str) -> Result<Vec<Candidate>, CommandError> {
    let bare = host
        .strip_prefix("https://")
        .or(host.strip_prefix("http://"));
    let bare = bare.map_or(host, |rest| rest.trim_end_matches('/'));
    // As in the listen addresses, a bare port means this machine.
    let local =
        (bare.starts_with(':') && !bare.starts_with("::")).then(|| format!("127.0.0.1{bare}"));
    let resolved = crate::discovery::resolve(local.as_deref().unwrap_or(bare), CLIENT_PORT).await;
    resolved.map_err(|error| match error {
        ResolveError::Invalid(_) if host.contains('@') => {
            command_error!(
                InvalidArgument,
                "an address cannot have a user name or password"
            )
        }
        ResolveError::Invalid(_) => {
            command_error!(InvalidArgument, "\"{host}\" is not HOST or HOST:PORT")
        }
        error => CodedError::unreachable(host, error).into(),
    })
}
