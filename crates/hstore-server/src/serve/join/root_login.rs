//! Joins as root through a client port, for a node that the cluster has refused.

use std::path::PathBuf;

use hstore_client::AdminClient;
use hstore_client::Credentials;
use hstore_core::auth::ROOT_USER;
use hstore_term::CommandError;
use hstore_tls::{Port, Security};

use super::enroll::connect_with;
use crate::reach::admin_credentials;
use crate::reach::connect::{connect, has_certificates, has_credentials};
use crate::serve::security::required_auth::read_password_text;
use crate::settings::Settings;

pub(super) struct RootLogin {
    /// `--root-password-file`, unless the user has given credentials.
    password_file: Option<PathBuf>,
    security: Security,
    /// Whether the node's own settings declare the cluster's client ports to be plaintext.
    is_plaintext: bool,
}

impl RootLogin {
    /// Returns `None` if there are no credentials to log in with.
    pub(super) fn new(settings: &Settings, security: &Security) -> Option<RootLogin> {
        let password_file = if has_credentials() {
            None
        } else {
            Some(settings.security.root_password_file.clone()?)
        };
        Some(RootLogin {
            password_file,
            security: security.clone(),
            is_plaintext: settings.insecure && !security.uses_tls(Port::Client),
        })
    }

    pub(super) async fn connect(&self, client_address: &str) -> Result<AdminClient, CommandError> {
        let host = if self.is_plaintext {
            format!("http://{client_address}")
        } else {
            client_address.to_owned()
        };
        let tls = self.security.dialer(Port::Client);
        let Some(file) = &self.password_file else {
            // A user who gives only a password relies on the node's certificates.
            if tls.is_some() && !has_certificates() {
                return connect_with(&host, tls.as_ref(), admin_credentials::user()).await;
            }
            return connect(&host).await;
        };
        let login = Credentials::new(ROOT_USER, &read_password_text(file)?);
        connect_with(&host, tls.as_ref(), Some(login)).await
    }
}
