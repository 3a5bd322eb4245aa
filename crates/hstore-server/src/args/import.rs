//! Arguments of `import-etcd`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use hstore_term::units::duration_arg;

use super::NewDataDir;

pub(super) const AFTER_HELP: &str = "\
etcd is never modified. Revisions are preserved, so clients can keep using the ones they
hold. Users, and history from before the import, are not copied.
To finish, stop all writes to etcd and press Ctrl-C: every key is compared, and the last
line shows the revision at which both stores agree.
To resume an interrupted import, run the same command again.
With --cacert or --cert, endpoints without a scheme use TLS.";

/// Arguments of `import-etcd`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ImportEtcd {
    /// One or more etcd client endpoints: HOST:PORT, optionally prefixed with http:// or https://.
    #[arg(value_name = "ENDPOINT", required = true, value_delimiter = ',')]
    pub(crate) endpoints: Vec<String>,
    /// CA certificates for verifying etcd (PEM) [default: system roots]
    #[arg(long, value_name = "FILE")]
    pub(crate) cacert: Option<PathBuf>,
    /// Client certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "key")]
    pub(crate) cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(crate) key: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) target: NewDataDir,
    /// Import from an etcd that needs credentials, although the copy has no authentication.
    #[arg(long)]
    pub(crate) disable_auth: bool,
    /// Finish as soon as etcd's current contents are imported.
    #[arg(long, conflicts_with = "until_idle")]
    pub(crate) once: bool,
    /// Finish once etcd has had no writes for TIME.
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        default_missing_value = "5s",
        require_equals = true,
        value_parser = duration_arg
    )]
    pub(crate) until_idle: Option<Duration>,
}
