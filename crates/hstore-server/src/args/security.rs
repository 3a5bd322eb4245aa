//! Arguments of `token`, `credentials`, `enroll`, `certificate` and `tls`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use hstore_core::auth::CertificateOwner;
use hstore_term::units::duration_arg;

use super::ClusterSelector;

/// The subcommands of `token`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a join token and print the command that uses it.
    Create {
        /// How long the token is valid, at most 30d.
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = lifetime_arg)]
        ttl: Duration,
        /// Admit only one node.
        #[arg(long)]
        single_use: bool,
        #[command(flatten)]
        selector: ClusterSelector,
    },
    /// List the join tokens that can still be used.
    #[command(visible_alias = "ls")]
    List(ClusterSelector),
    /// Revoke a join token. Nodes that joined with it remain members.
    Revoke {
        /// Token ID, as shown by `token list`, or the whole token.
        #[arg(value_name = "ID")]
        id: String,
        /// Skip the confirmation prompt.
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        selector: ClusterSelector,
    },
}

/// Arguments of `credentials`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Credentials {
    /// User to issue credentials for; created if missing.
    #[arg(value_name = "USER")]
    pub(crate) name: String,
    /// Grant this role to the user; root allows everything. Can be repeated.
    #[arg(long = "role", value_name = "ROLE")]
    pub(crate) roles: Vec<String>,
    /// How long the certificate and the password are valid [default: 365d, or 30d if renewable]
    #[arg(long, value_name = "TIME", value_parser = lifetime_arg)]
    pub(crate) ttl: Option<Duration>,
    /// Issue a certificate that `hstore-cli login --renew` can replace, and no password.
    #[arg(long)]
    pub(crate) renewable: bool,
    /// Issue only a certificate. The dashboard needs the password.
    #[arg(long)]
    pub(crate) no_password: bool,
    /// Directory to write; must be new or empty [default: ./USER-credentials]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) selector: ClusterSelector,
}

/// Arguments of `enroll`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Enroll {
    /// Address of a member that has the secret.
    #[arg(value_name = "HOST")]
    pub(crate) member: String,
    /// File with the pre-shared secret [env: HSTORE_SECRET_FILE, or HSTORE_SECRET with the secret].
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Directory to write ca.pem and admin.pem to; must be new or empty.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
}

/// The subcommands of `certificate`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CertificateCommand {
    /// List the client certificates that are valid.
    #[command(visible_alias = "ls")]
    List(ClusterSelector),
    /// Revoke a certificate, with its password, its login tokens and its renewals.
    Revoke {
        /// Serial number in hexadecimal, as shown by `certificate list` and by openssl.
        #[arg(value_name = "SERIAL", value_parser = serial_arg, required_unless_present = "all_of")]
        serial: Option<u64>,
        /// Revoke all certificates of this user instead, and end the logins of its bindings.
        #[arg(long, value_name = "USER", conflicts_with = "serial")]
        all_of: Option<String>,
        /// Skip the confirmation prompt.
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        selector: ClusterSelector,
    },
}

/// The subcommands of `tls`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum TlsCommand {
    /// Show the TLS mode and the certificates of every member.
    Status(ClusterSelector),
    /// Move a running plaintext cluster to TLS. Plaintext clients keep working until `tls require`.
    Enable(Rollout),
    /// Reject plaintext and anonymous clients, and end all login tokens. This cannot be undone.
    Require(Rollout),
    /// Switch to a new CA. The previous one is trusted until --finish.
    RotateCa {
        /// Stop trusting the previous CA; its certificates and join tokens stop working.
        #[arg(long)]
        finish: bool,
        /// Skip the confirmation prompt, and finish even if that locks users out.
        #[arg(short, long, requires = "finish")]
        yes: bool,
        #[command(flatten)]
        rollout: Rollout,
    },
}

impl TlsCommand {
    pub(crate) fn selector(&self) -> &ClusterSelector {
        match self {
            TlsCommand::Status(selector) => selector,
            TlsCommand::Enable(rollout)
            | TlsCommand::Require(rollout)
            | TlsCommand::RotateCa { rollout, .. } => &rollout.selector,
        }
    }
}

/// Arguments of the commands that wait for every member.
#[derive(Clone, Debug, Args)]
pub(crate) struct Rollout {
    #[command(flatten)]
    pub(crate) selector: ClusterSelector,
    /// Maximum time to wait for each step.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration_arg)]
    pub(crate) timeout: Duration,
}

/// Rejects 0, which the API would read as its default lifetime.
fn lifetime_arg(text: &str) -> Result<Duration, String> {
    match duration_arg(text)? {
        Duration::ZERO => Err("the lifetime must be greater than 0".to_owned()),
        lifetime => Ok(lifetime),
    }
}

fn serial_arg(text: &str) -> Result<u64, &'static str> {
    let digits = text.trim().trim_start_matches("serial=").replace(':', "");
    let bytes = digits.as_bytes().chunks(2);
    let bytes = bytes.map(|pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok());
    match bytes
        .collect::<Option<Vec<_>>>()
        .and_then(|it| CertificateOwner::from_serial(&it))
    {
        Some(CertificateOwner::Renewable(id)) => return Ok(id),
        Some(CertificateOwner::Binding(_)) => {
            return Err(
                "this certificate is from a login; delete its binding, or end the current logins with --all-of USER",
            );
        }
        Some(CertificateOwner::Credential(_)) | None => {}
    }
    u64::from_str_radix(&digits, 16).map_err(|_invalid| {
        "expected 16 hexadecimal digits; revoke a certificate that is not listed with --all-of USER"
    })
}
