//! Translates `--auto-tls`, `--peer-auto-tls`, `--bcrypt-cost` and `--auth-token`.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::input::{Options, Value};
use crate::translate::Translation;
use crate::{Error, go};

pub(crate) fn translate(options: &Options, out: &mut Translation) -> Result<(), Error> {
    auto_tls(
        options,
        "client",
        [
            "auto-tls",
            "cert-file",
            "key-file",
            "skip-server-verification",
        ],
        out,
    )?;
    auto_tls(
        options,
        "peer",
        [
            "peer-auto-tls",
            "peer-cert-file",
            "peer-key-file",
            "peer-skip-server-verification",
        ],
        out,
    )?;
    if let Some(value) = options.get("bcrypt-cost") {
        bcrypt_cost(value, out)?;
    }
    options
        .get("auth-token")
        .map_or(Ok(()), |value| auth_token(value, out))
}

impl Options {
    /// Returns the years for which a new self-signed certificate is valid. The server must create
    /// one for each port whose translation skips server verification.
    pub fn self_signed_years(&self) -> Result<u16, Error> {
        let years = |text: &str| u16::try_from(go::integer(text)?).ok().filter(|n| *n > 0);
        let parse = |value: &Value| value.parse(years, "use a number of years from 1 to 65535");
        self.get("self-signed-cert-validity").map_or(Ok(1), parse)
    }
}

/// Selects the files that etcd uses, so that clients see the same certificate after a takeover.
fn auto_tls(
    options: &Options,
    port: &str,
    [flag, certificate, key, unverified]: [&'static str; 4],
    out: &mut Translation,
) -> Result<(), Error> {
    let Some(auto) = options.get(flag).filter(|value| value.text == "true") else {
        return Ok(());
    };
    options.self_signed_years()?;
    let origin = &auto.origin;
    if let Some(given) = options.get(certificate).or(options.get(key)) {
        out.warnings
            .push(format!("{origin} is ignored: {} is set", given.origin));
        return Ok(());
    }
    // etcd discards the other TLS options of the port, so its clients may not satisfy them.
    for value in options.values.values() {
        if value.flag.row.flags.starts_with(certificate) && value.text != "false" {
            out.settings
                .retain(|setting| setting.key != value.flag.name);
            out.warnings.push(format!(
                "{} is ignored, as in etcd: with {origin}, no certificate is checked",
                value.origin
            ));
        }
    }
    // A member with an http peer listener still needs TLS for the peers that have https.
    let mut settings = out.settings.iter();
    if port == "client"
        && !settings.any(|urls| urls.key == "listen-client-urls" && urls.value.contains("s://"))
    {
        out.warnings
            .push(format!("{origin} is ignored: no client URL is https"));
        return Ok(());
    }
    let dir = options.data_dir().join("fixtures").join(port);
    out.set(certificate, dir.join("cert.pem").display(), Some(auto));
    out.set(key, dir.join("key.pem").display(), Some(auto));
    out.set(unverified, true, Some(auto));
    Ok(())
}

fn bcrypt_cost(value: &Value, out: &mut Translation) -> Result<(), Error> {
    match value.parse(go::integer, "use a whole number")? {
        cost @ 4..=31 => out.set("bcrypt-cost", cost, Some(value)),
        _ => out.warnings.push(format!(
            "{} is ignored, as in etcd: bcrypt has no such cost",
            value.origin
        )),
    }
    Ok(())
}

fn auth_token(value: &Value, out: &mut Translation) -> Result<(), Error> {
    let invalid = || {
        value.invalid("use simple, or jwt,sign-method=NAME,priv-key=FILE[,pub-key=FILE][,ttl=5m]")
    };
    let mut parts = value.text.split(',');
    match parts.next() {
        Some("simple") => return Ok(()),
        Some("jwt") => {}
        _ => return Err(invalid()),
    }
    let mut seen = BTreeSet::new();
    let mut lifetime = Duration::from_mins(5);
    for part in parts {
        match part.split_once('=').ok_or_else(invalid)? {
            (_, "") => {}
            (name, _) if !seen.insert(name) => {
                return Err(value.invalid(format!("set {name} only once")));
            }
            ("sign-method", name) => out.set("jwt-sign-method", name, Some(value)),
            ("priv-key", path) => out.set("jwt-private-key-file", path, Some(value)),
            ("pub-key", path) => out.set("jwt-public-key-file", path, Some(value)),
            ("ttl", text) => lifetime = go::duration(text).ok_or_else(invalid)?,
            (name, _) => out.warnings.push(format!(
                "{name} in {} is ignored: etcd has no such option",
                value.origin
            )),
        }
    }
    if !seen.contains("sign-method") {
        return Err(invalid());
    }
    let seconds = lifetime.as_secs().clamp(1, 3650 * 24 * 3600);
    out.set("auth-token-lifetime", format!("{seconds}s"), Some(value));
    Ok(())
}
