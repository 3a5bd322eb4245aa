//! Translates etcd's URLs and its `--initial-cluster` flags.

use hstore_term::text::split_list;

use crate::Error;
use crate::input::{Options, Value};
use crate::translate::{Start, Translation};
use crate::url::Url;

pub(crate) fn translate(
    options: &Options,
    is_member: bool,
    out: &mut Translation,
) -> Result<(), Error> {
    let listeners = |flag, default| match options.get(flag) {
        Some(value) => urls(value),
        None => Ok(Vec::from_iter(Url::parse(default))),
    };
    let mut clients = listeners("listen-client-urls", "http://localhost:2379")?;
    if let Some(value) = options.get("listen-client-http-urls") {
        clients.extend(urls(value)?);
        out.warnings.push(format!(
            "{} does not separate HTTP from gRPC: every client listener serves both",
            value.origin
        ));
    }
    let peers = listeners("listen-peer-urls", "http://localhost:2380")?;
    let metrics = listeners("listen-metrics-urls", "")?;
    for (flag, urls) in [
        ("listen-client-urls", &clients),
        ("listen-peer-urls", &peers),
        ("listen-metrics-urls", &metrics),
    ] {
        if !urls.is_empty() {
            let urls: Vec<String> = urls.iter().map(listener).collect();
            out.set(flag, urls.join(","), options.get(flag));
        }
    }

    if let Some(value) = options.get("advertise-client-urls") {
        advertise_client(value, &clients, out)?;
    }
    let mut own_peer = None;
    if let Some(value) = options.get("initial-advertise-peer-urls") {
        let mut all = urls(value)?;
        if all.len() > 1 {
            out.set("advertise-peer-urls", join(&all), Some(value));
        }
        let url = all.swap_remove(0);
        if !is_member {
            check_peer_scheme(value, &url, &peers)?;
        }
        own_peer = Some(url);
    }
    let members = match members(options, own_peer.as_ref(), &peers) {
        Ok(members) => members,
        Err(_unused) if is_member => Vec::new(),
        Err(error) => return Err(error),
    };
    let listed = members.iter().find(|(name, _)| *name == options.name());
    let list = options.get("initial-cluster");
    let flag = options.get("initial-advertise-peer-urls");
    // The other members dial the listed URL, and verify its host.
    match (listed.map(|member| &member.1), own_peer.as_ref()) {
        // With its scheme, the address outlasts a later start that has only the flag.
        (Some(listed), Some(own)) if !is_member && listed != own => {
            out.set("advertise-peer", listed, list);
        }
        (Some(listed), own)
            if own.is_none_or(|own| own.ip().is_some() && listed.ip().is_none()) =>
        {
            out.set("advertise-peer", &listed.address, list);
        }
        (_, Some(own)) => out.set("advertise-peer", &own.address, flag),
        (_, None) => {}
    }
    start(options, &members, is_member, out)
}

fn listener(url: &Url) -> String {
    if url.is_unix {
        return url.to_string();
    }
    // Go listens on both address families for the IPv4 wildcard.
    url.to_string().replace("//0.0.0.0:", "//*:")
}

fn advertise_client(value: &Value, listeners: &[Url], out: &mut Translation) -> Result<(), Error> {
    let mut all = urls(value)?;
    let origin = &value.origin;
    out.set("advertise-client-urls", join(&all), Some(value));
    // Where there is room for only one address, it should work from other hosts.
    all.sort_by_key(|url| (url.is_unix, url.is_local()));
    let url = all.swap_remove(0);
    if url.is_unix {
        if listeners[0] != url || listeners.iter().any(|other| !other.is_unix) {
            out.warnings.push(format!(
                "{origin} is ignored: hstore advertises its first TCP listener, or else its first \
                 Unix socket"
            ));
        }
        return Ok(());
    }
    if !listeners.iter().any(|other| other.is_tls == url.is_tls) {
        out.warnings
            .push(format!("{origin} has a scheme that no client listener has"));
    }
    out.set("advertise-client", url.address, Some(value));
    Ok(())
}

impl Options {
    /// Returns the name and the first peer URL of each member in `--initial-cluster`.
    pub fn initial_cluster(&self) -> Vec<(String, String)> {
        let mut members: Vec<(String, String)> = Vec::new();
        for entry in split_list(self.text("initial-cluster").unwrap_or_default()) {
            if let Some((name, url)) = entry.split_once('=')
                && let Some(url) = Url::parse(url)
                && members.iter().all(|other| other.0 != name)
            {
                members.push((name.to_owned(), url.to_string()));
            }
        }
        members
    }

    /// Returns the member's advertised client URLs, and then those of its listeners.
    pub fn client_urls(&self) -> Vec<String> {
        let advertised = self.text("advertise-client-urls").unwrap_or_default();
        let listeners = self
            .text("listen-client-urls")
            .unwrap_or("http://localhost:2379");
        let urls = split_list(advertised).chain(split_list(listeners));
        urls.map(|url| url.replace("//0.0.0.0:", "//127.0.0.1:"))
            .collect()
    }

    /// Returns whether `--initial-cluster-token` is given.
    pub fn has_cluster_token(&self) -> bool {
        self.get("initial-cluster-token").is_some()
    }

    /// Returns the cluster name that stands for `--initial-cluster-token`.
    pub fn cluster_name(&self) -> String {
        cluster_name(self.text("initial-cluster-token").unwrap_or("etcd-cluster"))
    }
}

/// Chooses between bootstrapping alone, bootstrapping with others and joining.
fn start(
    options: &Options,
    members: &[(&str, Url)],
    is_member: bool,
    out: &mut Translation,
) -> Result<(), Error> {
    let list = options.get("initial-cluster");
    // A seed without a scheme is dialed with the scheme of this node's peer listeners.
    let is_mixed = members
        .iter()
        .any(|(_, url)| url.is_tls != members[0].1.is_tls);
    let seed = |url: &Url| {
        if is_mixed {
            url.to_string()
        } else {
            url.address.clone()
        }
    };
    let addresses = |except: Option<&str>| {
        let members = members.iter().filter(|(name, _)| Some(*name) != except);
        let addresses: Vec<String> = members.map(|(_, url)| seed(url)).collect();
        addresses.join(",")
    };
    match options.get("initial-cluster-state") {
        Some(state) if state.text == "existing" => {
            if members.len() > 1 {
                out.start = Start::Join;
                out.set("join-peers", true, Some(state));
                out.set("seeds", addresses(Some(options.name())), list);
            } else if !is_member {
                return Err(state.invalid(
                    "the data directory is empty, and --initial-cluster names no other member to \
                     join; use the list that etcdctl member add prints",
                ));
            }
        }
        Some(state) if state.text != "new" => return Err(state.invalid("use new or existing")),
        _ if members.len() > 1 => {
            out.set("bootstrap-expect", members.len(), list);
            out.set("seeds", addresses(None), list);
            // A restored or imported data directory keeps its own cluster name.
            if !is_member {
                let token = options.get("initial-cluster-token");
                out.set("cluster", options.cluster_name(), token);
            }
        }
        _ => {}
    }
    Ok(())
}

/// Returns the members of `--initial-cluster`, each with one peer URL.
fn members<'a>(
    options: &'a Options,
    own_peer: Option<&Url>,
    listeners: &[Url],
) -> Result<Vec<(&'a str, Url)>, Error> {
    options.check_discovery()?;
    let Some(value) = options.get("initial-cluster") else {
        return Ok(Vec::new());
    };
    let mut members: Vec<(&str, Url)> = Vec::new();
    for entry in split_list(&value.text) {
        let member = entry.split_once('=');
        let member = member.and_then(|(name, url)| Some((name, Url::parse(url)?)));
        let (name, url) = member
            .ok_or_else(|| value.invalid(format!("\"{entry}\" is not NAME=http(s)://HOST:PORT")))?;
        if members
            .iter()
            .any(|other| other.0 != name && other.1.address == url.address)
        {
            return Err(value.invalid(format!("two members have the URL {url}")));
        }
        let is_advertised = name == options.name() && own_peer == Some(&url);
        match members.iter_mut().find(|other| other.0 == name) {
            Some(member) if is_advertised => member.1 = url,
            Some(_) => {}
            None => members.push((name, url)),
        }
    }
    let name = options.name();
    match (members.iter().find(|member| member.0 == name), own_peer) {
        (None, _) => Err(value.invalid(format!(
            "it has no member named {name}; add this node, or correct --name"
        ))),
        (Some((_, listed)), Some(own)) if listed.differs_from(own) => Err(value.invalid(format!(
            "member {name} has the URL {listed}, but --initial-advertise-peer-urls begins with \
             {own}; make them equal"
        ))),
        (Some((_, listed)), _) => {
            check_peer_scheme(value, listed, listeners)?;
            let has_certificate = options.get("peer-cert-file").is_some()
                || options.text("peer-auto-tls") == Some("true");
            if !listed.is_tls && !has_certificate && members.iter().any(|(_, url)| url.is_tls) {
                return Err(value.invalid(
                    "to reach an https member, pass --peer-cert-file and --peer-key-file",
                ));
            }
            Ok(members)
        }
    }
}

/// Checks that this node listens with the scheme of its own peer URL.
fn check_peer_scheme(value: &Value, url: &Url, listeners: &[Url]) -> Result<(), Error> {
    match listeners.iter().find(|other| other.is_tls != url.is_tls) {
        None => Ok(()),
        Some(listener) => Err(value.invalid(format!(
            "this member has the URL {url}, but --listen-peer-urls has {listener}; they need the \
             same scheme"
        ))),
    }
}

/// Returns the token if it is a valid name. Otherwise a hash keeps different tokens distinct.
fn cluster_name(token: &str) -> String {
    let is_allowed = |c: &char| c.is_ascii_alphanumeric() || "._-".contains(*c);
    let name = token.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
    let name: String = name.chars().filter(is_allowed).take(63).collect();
    if name == token {
        return name;
    }
    // FNV-1a, because all members must compute the same name whatever their version.
    let hash = token.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{name:.47}{hash:016x}")
}

fn join(urls: &[Url]) -> String {
    urls.iter()
        .map(Url::to_string)
        .collect::<Vec<_>>()
        .join(",")
}

/// Parses a list of at least one URL, dropping duplicates.
pub(crate) fn urls(value: &Value) -> Result<Vec<Url>, Error> {
    let mut urls = Vec::new();
    for text in value.text.split(',').map(str::trim) {
        let url = Url::parse(text)
            .or_else(|| Url::parse_unix(text))
            .ok_or_else(|| {
                value.invalid("use http://HOST:PORT or https://HOST:PORT, separated by commas")
            })?;
        if url.is_unix && value.flag.name.contains("peer") {
            return Err(
                value.invalid("hstore has no Unix sockets for peers; use a loopback address")
            );
        }
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    Ok(urls)
}
