//! The expiry times of the certificates that the node presents and trusts, and the state of its
//! revocation lists.

use hstore_tls::Security;

use super::text::{Kind, TextEncoder, escape};
use crate::stats::credentials;

const NAME: &str = "hstore_certificate_expiry_timestamp_seconds";

pub(super) fn write(security: &Security, text: &mut TextEncoder) {
    let certificates = security.certificates();
    if certificates.is_empty() {
        return;
    }
    text.gauge(
        "hstore_revocation_lists_unusable",
        "Revocation lists that cannot be read. New connections with a certificate are refused.",
        security.revocation_errors().len(),
    );
    let now_s = crate::clock::now_s() as i64;
    text.gauge(
        "hstore_certificates_not_yet_valid",
        "Certificates and CAs whose validity has not begun by this node's clock.",
        certificates
            .iter()
            .filter(|it| it.valid_from_s > now_s)
            .count(),
    );
    let help = "The Unix time at which a certificate expires.";
    text.family(NAME, Kind::Gauge, help);
    for certificate in certificates {
        let file = escape(&certificate.file);
        let labels = [
            ("role", certificate.role.as_str()),
            ("file", &file),
            ("fingerprint", &certificate.fingerprint),
        ];
        text.sample(NAME, &labels, certificate.expires_s);
    }
}

/// No user is named, because metrics need no login.
pub(super) fn write_credentials(auth: &hstore_core::auth::Auth, text: &mut TextEncoder) {
    text.gauge(
        "hstore_credentials_expiring",
        "Users whose last credentials expire soon, or just have.",
        credentials::expiring(auth).len(),
    );
    let times = credentials::last(auth).map(|(_user, it)| it.expires);
    text.gauge(
        "hstore_credential_expiry_timestamp_seconds",
        "The next Unix time at which a user's last credentials expire, or 0.",
        times
            .filter(|it| *it >= crate::clock::now_s() as u64)
            .min()
            .unwrap_or(0),
    );
}
