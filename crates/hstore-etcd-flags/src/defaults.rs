//! The settings that give a node etcd's defaults instead of hstore's own.
//!
//! A default that is missing here must equal etcd's, or have its reason in
//! docs/etcd-compatibility.md. The process test `every_default_is_etcds_or_has_a_reason` checks this
//! against `etcd --help`.

use crate::translate::Translation;

/// As in etcd, the value 0 of their flags also selects these two defaults.
pub(crate) const QUOTA: &str = "2GiB";
pub(crate) const TOKEN_IDLE_TIMEOUT: &str = "300s";

/// Each setting applies unless a flag sets it. The previous release must be able to read all of
/// them from the start record. `heartbeat` and `election` are computed from two flags together.
const DEFAULTS: &[(&str, &str)] = &[
    ("allowed-hosts", "*"),
    ("auth-token-idle-timeout", TOKEN_IDLE_TIMEOUT),
    ("auto-compaction", "off"),
    ("etcd-peer-urls", "true"),
    ("insecure", "true"),
    ("keepalive-interval", "120m"),
    ("keepalive-timeout", "20s"),
    ("log-format", "etcd"),
    ("max-key-bytes", "1572864"),
    ("max-request-bytes", "1572864"),
    ("no-mdns", "true"),
    ("password-hash", "bcrypt"),
    ("quota-bytes", QUOTA),
    ("ready-with-leader", "true"),
    // Existing backup jobs verify their files with etcdutl, and may restore them into etcd.
    ("snapshot-format", "etcd"),
];

/// Adds the default of each setting that no flag has set.
pub(crate) fn fill(out: &mut Translation) {
    for (key, value) in DEFAULTS {
        if out.settings.iter().all(|setting| setting.key != *key) {
            out.set(key, value, None);
        }
    }
}
