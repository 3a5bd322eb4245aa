//! The CA of a TLS fleet, the certificate of `root` that its nodes and clients share, and that of
//! one further user.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use hstore_client::Tls;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

const CA: &str = "ca.pem";
const CERTIFICATE: &str = "cert.pem";
const KEY: &str = "key.pem";
const USER_CERTIFICATE: &str = "user.pem";
const USER_KEY: &str = "user-key.pem";

/// The common name of the further user's certificate.
pub const USER: &str = "app";

/// Writes the files to `dir` and returns a client configuration that uses them.
pub(super) fn generate(dir: &Path) -> Result<Tls> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "ca");
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    // The listen and proxy addresses of the first ten nodes.
    let hosts = (1..=10).chain(101..=110).map(|n| format!("127.0.0.{n}"));
    let mut params = CertificateParams::new(hosts.collect::<Vec<_>>())?;
    params.distinguished_name.push(DnType::CommonName, "root");
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, &ca)?.pem();
    let mut user = CertificateParams::default();
    let user_key = KeyPair::generate()?;
    user.distinguished_name.push(DnType::CommonName, USER);
    let user = user.signed_by(&user_key, &ca)?;
    fs::write(dir.join(USER_CERTIFICATE), user.pem())?;
    fs::write(dir.join(USER_KEY), user_key.serialize_pem())?;
    let ca = ca.pem();
    let key = key.serialize_pem();
    for (name, pem) in [(CA, &ca), (CERTIFICATE, &certificate), (KEY, &key)] {
        fs::write(dir.join(name), pem)?;
    }
    let identity = (certificate.as_bytes(), key.as_bytes());
    Ok(Tls::from_pem(Some(ca.as_bytes()), Some(identity))?)
}

pub(super) fn user_files(dir: &Path) -> [PathBuf; 3] {
    [CA, USER_CERTIFICATE, USER_KEY].map(|name| dir.join(name))
}

/// Appends the flags for mutual TLS on both ports. They are the same for hstore and etcd.
pub(super) fn add_flags(command: &mut Command, dir: &Path) {
    for prefix in ["--", "--peer-"] {
        command.arg(format!("{prefix}client-cert-auth"));
        for (flag, name) in [("trusted-ca", CA), ("cert", CERTIFICATE), ("key", KEY)] {
            command.arg(format!("{prefix}{flag}-file"));
            command.arg(dir.join(name));
        }
    }
}
