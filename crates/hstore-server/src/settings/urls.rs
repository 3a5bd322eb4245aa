//! The settings that list a node's listeners as URLs.

use std::path::PathBuf;

use hstore_core::limits::ADDRESS_BYTES_MAX;
use hstore_core::peer_url::{host_port, is_url};
use hstore_core::topology::{URLS_MAX, Urls};
use hstore_term::text::split_list;

use super::endpoint::Endpoint;
use super::parse::{LayerParser, Parsed, switch};
use super::security::SecuritySettings;

/// A listener, written as `http://HOST:PORT`, `https://HOST:PORT`, `unix://PATH` or `unixs://PATH`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListenUrl {
    pub(crate) is_tls: bool,
    /// `localhost:0` for a Unix socket.
    pub(crate) endpoint: Endpoint,
    pub(crate) socket: Option<PathBuf>,
}

/// The URL lists. Each is empty if its setting is absent, and has its Unix sockets last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ListenUrls {
    pub(crate) client: Vec<ListenUrl>,
    pub(crate) peer: Vec<ListenUrl>,
    /// Whether peer URLs have etcd's semantics.
    pub(crate) has_etcd_peers: bool,
    pub(crate) metrics: Vec<ListenUrl>,
    /// In the order in which they were given.
    pub(crate) advertised: Urls,
}

impl ListenUrls {
    /// Returns whether the advertised client listener is an `http://` URL.
    pub(crate) fn is_client_plain(&self) -> bool {
        self.client.first().is_some_and(|url| !url.is_tls)
    }

    /// Returns the hosts of the advertised client URLs.
    pub(super) fn advertised_hosts(&self) -> impl Iterator<Item = String> {
        let urls = self.advertised.client.iter().filter(|url| is_url(url));
        urls.filter_map(|url| Some(Endpoint::parse(host_port(url))?.host))
            .filter(|host| host != "*")
    }

    pub(super) fn parse(parser: &mut LayerParser<'_>, security: &SecuritySettings) -> ListenUrls {
        let all = ListenUrls {
            client: parser.value("listen-client-urls", urls),
            peer: parser.value("listen-peer-urls", urls),
            has_etcd_peers: parser.value("etcd-peer-urls", switch),
            metrics: parser.value("listen-metrics-urls", urls),
            advertised: Urls {
                client: parser.value("advertise-client-urls", advertised),
                peer: parser.value("advertise-peer-urls", advertised),
            },
        };
        let is_plaintext = |urls: &[ListenUrl]| !urls.is_empty() && !any_tls(urls);
        if any_tls(&all.peer) && all.peer.iter().any(|url| !url.is_tls) {
            parser.conflict("listen-peer-urls mixes http and https; use one".to_owned());
        }
        if all.peer.iter().any(|url| url.socket.is_some()) {
            parser.conflict("listen-peer-urls cannot have a Unix socket".to_owned());
        }
        if !all.has_etcd_peers && all.client.first().is_some_and(|url| url.socket.is_some()) {
            let message = "listen-client-urls needs an http or https URL for hstore's commands";
            parser.conflict(message.to_owned());
        }
        let supplied = security.supplied.clone().unwrap_or_default();
        if all.has_etcd_peers && all.peer.is_empty() {
            parser.conflict("etcd-peer-urls needs listen-peer-urls".to_owned());
        }
        // A member with an http listener needs its certificate for the peers that have https.
        let peer_files = supplied.peer.filter(|_| !all.has_etcd_peers);
        for (urls, files, listen, certificate) in [
            (&all.client, supplied.client, "client", "cert-file"),
            (&all.peer, peer_files, "peer", "peer-cert-file"),
        ] {
            if files.is_some() && is_plaintext(urls) {
                parser.conflict(format!(
                    "{certificate} has no effect, because listen-{listen}-urls has no https URL"
                ));
            }
        }
        all
    }
}

pub(crate) fn any_tls(urls: &[ListenUrl]) -> bool {
    urls.iter().any(|url| url.is_tls)
}

fn advertised(text: &str) -> Parsed<Vec<String>> {
    if urls(text)?.len() > URLS_MAX || split_list(text).any(|url| url.len() > ADDRESS_BYTES_MAX) {
        return Err(format!(
            "use at most {URLS_MAX} URLs of at most {ADDRESS_BYTES_MAX} bytes"
        ));
    }
    Ok(split_list(text)
        .map(|url| url.trim_end_matches('/').to_owned())
        .collect())
}

fn urls(text: &str) -> Parsed<Vec<ListenUrl>> {
    let url = |item: &str| {
        let (scheme, rest) = item.split_once("://")?;
        let (address, socket) = match scheme {
            "http" | "https" => (rest.trim_end_matches('/'), None),
            "unix" | "unixs" if !rest.is_empty() => ("localhost:0", Some(rest.into())),
            _ => return None,
        };
        Some(ListenUrl {
            is_tls: scheme.ends_with('s'),
            endpoint: Endpoint::parse(address).filter(|endpoint| endpoint.port.is_some())?,
            socket,
        })
    };
    let invalid = |item| format!("\"{item}\" is not http://HOST:PORT or https://HOST:PORT");
    let urls = split_list(text).map(|item| url(item).ok_or_else(|| invalid(item)));
    let mut urls = urls.collect::<Parsed<Vec<_>>>()?;
    urls.sort_by_key(|url| url.socket.is_some());
    Ok(urls)
}
