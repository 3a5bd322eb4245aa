//! Chooses the URLs and certificates with which the check connects to etcd.

use hstore_client::{Address, Tls};
use hstore_import::{EtcdMember, TlsFiles};
use hstore_term::text::split_list;
use hstore_term::{CommandError, command_error};
use hstore_tls::Port;

use super::local::LocalMember;
use crate::args::Certificates;
use crate::reach::admin_credentials;

#[derive(Default)]
pub(super) struct Dialer {
    /// Empty only if the member's flags are invalid.
    pub(super) endpoints: Vec<String>,
    /// The certificates to try in order, each with its configuration if that is loaded.
    identities: Vec<(TlsFiles, Option<Tls>)>,
}

impl Dialer {
    pub(super) fn new(
        endpoints: Option<String>,
        given: Certificates,
        local: Option<&LocalMember>,
    ) -> Result<Dialer, CommandError> {
        let mut dialer = local.map(Dialer::of_member).unwrap_or_default();
        if given.cert.is_some() != given.key.is_some() {
            return Err(command_error!(
                InvalidArgument,
                "pass both --cert and --key"
            ));
        }
        if given.cacert.is_some() || given.cert.is_some() {
            let (own, _) = dialer.identities.into_iter().next().unwrap_or_default();
            let cacert = given.cacert.or(own.cacert);
            let identity = given.cert.zip(given.key).or(own.identity);
            dialer.identities = vec![(TlsFiles { cacert, identity }, None)];
        }
        if let Some(list) = endpoints {
            dialer.endpoints = split_list(&list).map(str::to_owned).collect();
            if dialer.endpoints.is_empty() {
                return Err(command_error!(InvalidArgument, "--endpoints is empty"));
            }
        }
        Ok(dialer)
    }

    /// Uses the member's server certificate and then its peer certificate, as forwarding does.
    pub(super) fn of_member(local: &LocalMember) -> Dialer {
        let supplied = local.settings.security.supplied.clone().unwrap_or_default();
        let ports = [(Port::Client, supplied.client), (Port::Peer, supplied.peer)];
        let identities = ports.into_iter().filter_map(|(port, files)| {
            let files = files?;
            let cacert = files.trusted_ca;
            let identity = files.client_identity.or(Some(files.identity));
            Some((TlsFiles { cacert, identity }, local.security.dialer(port)))
        });
        Dialer {
            endpoints: local.options.client_urls(),
            identities: identities.collect(),
        }
    }

    /// Returns whether an advertised URL is as secure as the endpoints, so that it may receive
    /// the password.
    pub(super) fn may_use(&self, url: &str) -> bool {
        let uses_tls = |url: &str| {
            let scheme = url.parse().ok().and_then(|it: Address| it.uses_tls());
            scheme.unwrap_or(!self.identities.is_empty())
        };
        uses_tls(url) || !self.endpoints.iter().all(|it| uses_tls(it))
    }

    pub(super) async fn connect(&self, url: &str) -> Result<EtcdMember, CommandError> {
        let connect = async |(files, tls): (TlsFiles, Option<Tls>)| {
            EtcdMember::connect(url, &files, tls, admin_credentials::auth_request()).await
        };
        let first = connect(self.identities.first().cloned().unwrap_or_default()).await;
        let member = match self.identities.get(1) {
            Some(second) if first.is_err() => connect(second.clone()).await.or(first),
            _ => first,
        };
        Ok(member?)
    }
}
