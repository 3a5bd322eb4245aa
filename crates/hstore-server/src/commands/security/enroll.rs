//! `enroll`: exchanges the pre-shared secret for a short-lived administrator certificate.
//!
//! Invariants:
//! - The CA key stays in memory.
//! - The cluster's state does not change, so a job can enroll at every attempt.

use std::time::Duration;

use hstore_client::AdminClient;
use hstore_core::auth::ROOT_USER;
use hstore_term::{CommandError, ErrorCode, Exit, command_error, output};
use hstore_tls::{Protocol, Security, SharedSecret, Trust};
use serde_json::json;

use super::credentials::{prepare_dir, quote, write_new};
use super::relative_time;
use crate::args::Output;
use crate::args::security::Enroll;
use crate::reach::admin_credentials::env_var;
use crate::serve::NodeCredentials;
use crate::serve::security::{read_secret, security_error, trust_error};

/// Like a node's own administrator certificate, this one is not listed, and cannot be revoked alone.
const LIFETIME: Duration = Duration::from_hours(1);

pub(crate) async fn run(args: &Enroll, output: Output) -> Result<Exit, CommandError> {
    let file = args
        .secret_file
        .clone()
        .or_else(|| env_var("HSTORE_SECRET_FILE").map(Into::into));
    let Some(secret) = read_secret(file.as_deref(), "HSTORE_SECRET")? else {
        let error = command_error!(InvalidArgument, "the pre-shared secret is missing");
        return Err(error.hint("pass --secret-file FILE or set HSTORE_SECRET"));
    };
    let secret = SharedSecret::new(&secret, &Protocol::default()).map_err(security_error)?;
    let trust = fetch_trust(&args.member, secret).await?;
    let admin = trust
        .issue_client(ROOT_USER, LIFETIME)
        .map_err(trust_error)?;
    let ca_file = args.dir.join("ca.pem");
    let admin_file = args.dir.join("admin.pem");
    prepare_dir(&args.dir)?;
    write_new(&ca_file, &trust.ca_pem())?;
    write_new(&admin_file, &(admin.certificate_pem + &admin.key_pem))?;
    if output.is_json() {
        let dir = args.dir.to_string_lossy();
        output::print_line(json!({ "dir": dir, "expires_s": admin.expires_s }));
        return Ok(Exit::Ok);
    }
    let [ca_file, admin_file] = [ca_file, admin_file].map(|path| quote(&path.to_string_lossy()));
    output::print_line(format_args!(
        "Wrote an administrator certificate that expires {}. Use it with:\n  \
         --cacert {ca_file} --cert {admin_file} --key {admin_file}",
        relative_time(admin.expires_s),
    ));
    Ok(Exit::Ok)
}

/// Gets the cluster's CA from the first address of `host` that proves that it has the secret.
async fn fetch_trust(host: &str, secret: SharedSecret) -> Result<Trust, CommandError> {
    let dialer = secret.dialer();
    let security = Security::new(Protocol::default(), Some(secret));
    let credentials = NodeCredentials {
        security: &security,
        token: None,
    };
    let mut error = command_error!(Unreachable, "{host} resolves to no address");
    for (candidate, probed) in credentials.probe(host).await? {
        match probed {
            Ok(_node) => {
                let address = candidate.address;
                let host = &candidate.host;
                let member = AdminClient::connect(address, host, Some(&dialer), None).await?;
                let response = member.enroll(Vec::new().into()).await?;
                return Trust::decode(&response.trust).map_err(trust_error);
            }
            // A rejection says more than another address that is unreachable.
            Err(other) if error.code == ErrorCode::Unreachable => error = other,
            Err(_later) => {}
        }
    }
    Err(error)
}
