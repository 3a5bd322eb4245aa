//! The table of etcd's flags, for parsing, `--help` and docs/reference/etcd-command-line.md.

use std::fmt::Write as _;

/// Flags that are handled alike.
#[derive(Debug)]
pub(crate) struct Row {
    /// Space-separated flags: `name` for a boolean, otherwise `name=PLACEHOLDER`. The prefix
    /// `[experimental-]` means that both spellings exist.
    pub(crate) flags: &'static str,
    pub(crate) handling: Handling,
    pub(crate) is_security: bool,
    /// The effect of an honored flag; otherwise the cause and the remedy.
    pub(crate) note: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handling {
    /// Honored: hstore has a setting with the same name and syntax.
    Copied,
    /// Honored by code in `translate` or `cluster`.
    Translated,
    /// Ignored with a warning.
    Ignored,
    /// Ignored with a warning if the member has data, and otherwise refused.
    RefusedWithoutData,
    /// Refused unless it has this value, which is etcd's default.
    RefusedUnless(&'static str),
}

use Handling::{Copied, Ignored, RefusedUnless, RefusedWithoutData, Translated};

const fn row(handling: Handling, flags: &'static str, note: &'static str) -> Row {
    Row {
        flags,
        handling,
        is_security: false,
        note,
    }
}

const fn security(handling: Handling, flags: &'static str, note: &'static str) -> Row {
    Row {
        is_security: true,
        ..row(handling, flags, note)
    }
}

#[rustfmt::skip]
pub(crate) const ROWS: &[Row] = &[
    row(Translated, "config-file=FILE", "YAML or JSON; replaces all other flags and variables"),
    row(Translated, "name=NAME", "up to 253 letters, digits, '.', '_' or '-' (default: default)"),
    row(Translated, "data-dir=DIR", "the data directory (default: NAME.etcd)"),
    row(Translated, "listen-client-urls=URLS listen-peer-urls=URLS",
        "http or https URLs, and for clients also unix or unixs \
         (default: http://localhost:2379 and http://localhost:2380)"),
    row(Translated, "listen-client-http-urls=URLS",
        "more client listeners; each one serves both gRPC and HTTP"),
    row(Translated, "listen-metrics-urls=URLS", "listeners for metrics and health checks"),
    row(Translated, "advertise-client-urls=URLS initial-advertise-peer-urls=URLS",
        "the URLs in the member list, up to 16 of each kind"),
    row(Translated, "initial-cluster=MEMBERS initial-cluster-state=STATE",
        "the members to bootstrap with (new) or to join (existing)"),
    row(Translated, "discovery-srv=DOMAIN discovery-srv-name=NAME",
        "reads the members from DNS SRV records, instead of --initial-cluster"),
    row(Translated, "initial-cluster-token=NAME", "joining a cluster with another needs member add"),
    row(Translated, "force-new-cluster",
        "runs hstore-server recover --yes --accept-loss first; ignored if the previous start had it too"),
    row(Translated, "heartbeat-interval=MS election-timeout=MS",
        "Raft timing (default: 100 and 1000)"),
    row(Translated, "quota-backend-bytes=N",
        "maximum store size; 0 means 2 GiB, and a negative number no limit"),
    row(Translated, "auto-compaction-mode=MODE auto-compaction-retention=HISTORY",
        "periodic or revision (default: no compaction)"),
    row(Translated, "max-request-bytes=N max-txn-ops=N",
        "request limits, up to 32 MiB and 65,536 operations; a key can have 8 MiB"),
    row(Translated, "max-concurrent-streams=N",
        "limits the calls of each connection, and those of the whole gateway"),
    row(Translated, "[experimental-]watch-progress-notify-interval=DURATION",
        "interval between progress notifications"),
    row(Translated, "grpc-keepalive-interval=DURATION grpc-keepalive-timeout=DURATION",
        "HTTP/2 pings to clients; 0 disables them (default: 2h and 20s)"),
    row(Translated, "log-level=LEVEL log-format=FORMAT",
        "panic and fatal mean error; the default format is json"),
    row(Translated, "debug logger=NAME", "debug selects that level, and the logger capnslog text"),
    row(Translated, "log-outputs=LIST log-output=LIST",
        "the log goes to stderr; another output causes a warning"),
    row(Translated,
        "[experimental-]enable-distributed-tracing [experimental-]distributed-tracing-address=ADDR \
         [experimental-]distributed-tracing-sampling-rate=N",
        "OpenTelemetry traces"),
    security(Copied,
        "cert-file=FILE key-file=FILE trusted-ca-file=FILE client-cert-auth client-crl-file=FILE \
         client-cert-allowed-hostname=LIST client-cert-file=FILE client-key-file=FILE",
        "TLS for clients; a certificate's common name is the user"),
    security(Copied,
        "peer-cert-file=FILE peer-key-file=FILE peer-trusted-ca-file=FILE peer-client-cert-auth \
         peer-client-cert-file=FILE peer-client-key-file=FILE peer-crl-file=FILE \
         peer-cert-allowed-cn=LIST peer-cert-allowed-hostname=LIST \
         [experimental-]peer-skip-client-san-verification",
        "TLS between peers"),
    security(Translated, "auto-tls peer-auto-tls self-signed-cert-validity=YEARS",
        "self-signed certificates in DATA/fixtures, which encrypt but do not authenticate"),
    security(Copied, "cipher-suites=LIST tls-min-version=VERSION tls-max-version=VERSION",
        "TLS parameters for all listeners"),
    security(Translated, "host-whitelist=LIST",
        "host names for HTTP requests, in addition to IP addresses and the node's own names \
         (default: any)"),

    row(Translated, "wal-dir=DIR", "where a takeover finds etcd's log; hstore keeps its own in the data directory"),
    row(Ignored,
        "snapshot-count=N [experimental-]snapshot-catchup-entries=N max-snapshots=N max-wals=N",
        "hstore takes snapshots and purges its log by size; see HSTORE_SNAPSHOT_LOG_BYTES"),
    row(Ignored,
        "backend-batch-interval=DURATION backend-batch-limit=N \
         [experimental-]backend-bbolt-freelist-type=TYPE \
         [experimental-]bootstrap-defrag-threshold-megabytes=N [experimental-]memory-mlock \
         [experimental-]compaction-batch-limit=N [experimental-]compaction-sleep-interval=DURATION \
         experimental-stop-grpc-service-on-defrag experimental-txn-mode-write-with-shared-buffer",
        "it tunes etcd's storage engine"),
    row(Ignored, "unsafe-no-fsync", "hstore always syncs its log"),
    row(Ignored,
        "pre-vote initial-election-tick-advance strict-reconfig-check max-learners=N \
         raft-read-timeout=DURATION raft-write-timeout=DURATION",
        "hstore's Raft implementation has no such option"),
    row(Ignored, "grpc-keepalive-min-time=DURATION socket-reuse-address socket-reuse-port",
        "hstore's listeners have no such option"),
    row(Ignored,
        "experimental-initial-corrupt-check [experimental-]corrupt-check-time=DURATION \
         experimental-compact-hash-check-enabled [experimental-]compact-hash-check-time=DURATION",
        "hstore compares the members' data in every scrub; see the cluster setting scrub-interval"),
    row(Ignored,
        "experimental-enable-lease-checkpoint experimental-enable-lease-checkpoint-persist",
        "hstore always replicates the remaining time of leases"),
    row(Ignored,
        "feature-gates=LIST [experimental-]downgrade-check-time=DURATION \
         next-cluster-version-compatible",
        "hstore has neither feature gates nor etcd's downgrade procedure"),
    row(Ignored,
        "metrics=LEVEL enable-pprof [experimental-]warning-apply-duration=DURATION \
         [experimental-]warning-unary-request-duration=DURATION \
         [experimental-]distributed-tracing-service-name=NAME \
         [experimental-]distributed-tracing-instance-id=ID",
        "hstore's diagnostics have no such option"),
    row(Ignored, "log-package-levels=LIST", "hstore does not have etcd's packages; use --log-level"),
    row(Ignored, "enable-log-rotation log-rotation-config-json=JSON", "the log goes to stderr"),
    row(Ignored, "enable-v2 experimental-enable-v2v3=PREFIX v2-deprecation=PHASE",
        "like etcd 3.6, hstore has no v2 API"),
    row(Ignored,
        "proxy-failure-wait=MS proxy-refresh-interval=MS proxy-dial-timeout=MS \
         proxy-write-timeout=MS proxy-read-timeout=MS discovery-fallback=MODE discovery-proxy=URL \
         discovery-dial-timeout=DURATION \
         discovery-request-timeout=DURATION discovery-keepalive-time=DURATION \
         discovery-keepalive-timeout=DURATION discovery-cert=FILE discovery-key=FILE \
         discovery-cacert=FILE discovery-user=NAME discovery-password=PASSWORD \
         discovery-insecure-transport discovery-insecure-skip-tls-verify",
        "it applies only to the v2 proxy or to a discovery service"),

    row(RefusedUnless("off"), "proxy=MODE", "hstore has no v2 proxy; connect clients to the members"),
    row(RefusedWithoutData, "discovery=URL discovery-endpoints=LIST discovery-token=TOKEN",
        "hstore does not contact a discovery service; a new member needs --initial-cluster or \
         --discovery-srv"),
    security(Copied, "cors=LIST",
        "origins whose pages may use etcd's HTTP paths, or * for any (default: none)"),
    security(RefusedUnless("true"), "enable-grpc-gateway",
        "the HTTP gateway cannot be disabled; it has the same access control as gRPC, so remove \
         the flag"),
    security(Translated, "auth-token=TYPE",
        "simple, or jwt with the options sign-method, priv-key, pub-key and ttl"),
    security(Translated, "auth-token-ttl=SECONDS",
        "a simple token ends once it has gone unused for this long (default: 300)"),
    security(Translated, "bcrypt-cost=N", "cost of new password hashes, from 4 to 14 (default: 10)"),
];

/// Flags that etcd itself ignores. Like booleans, they take a value only after `=`. `config` and
/// `v` are left out, or a mistyped hstore command would start a node with etcd's defaults.
#[rustfmt::skip]
pub(crate) const OBSOLETE: [&str; 11] = [
    "cluster-active-size", "cluster-remove-delay", "cluster-sync-interval", "force",
    "max-result-buffer", "max-retry-attempts", "peer-election-timeout", "peer-heartbeat-interval",
    "retry-interval", "snapshot", "vv",
];

/// One flag of a row.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flag {
    /// The name, without an optional `experimental-` prefix.
    pub(crate) name: &'static str,
    /// `None` for a boolean.
    pub(crate) placeholder: Option<&'static str>,
    may_be_experimental: bool,
    pub(crate) row: &'static Row,
}

impl Flag {
    pub(crate) fn all() -> impl Iterator<Item = Flag> {
        ROWS.iter().flat_map(|row| {
            row.flags.split(' ').map(move |text| {
                let bare = text.strip_prefix("[experimental-]");
                let mut parts = bare.unwrap_or(text).split('=');
                Flag {
                    name: parts.next().unwrap_or_default(),
                    placeholder: parts.next(),
                    may_be_experimental: bare.is_some(),
                    row,
                }
            })
        })
    }

    pub(crate) fn find(name: &str) -> Option<Flag> {
        let bare = name.strip_prefix("experimental-");
        Flag::all()
            .find(|flag| flag.name == name || flag.may_be_experimental && bare == Some(flag.name))
    }

    pub(crate) fn for_variable(variable: &str) -> Option<Flag> {
        let name = variable.strip_prefix("ETCD_")?;
        if name.contains(|c: char| c.is_lowercase() || c == '-') {
            return None;
        }
        Flag::find(&name.to_lowercase().replace('_', "-"))
    }
}

impl Handling {
    pub(crate) fn describe(self) -> String {
        match self {
            Copied | Translated => "Honored".to_owned(),
            Ignored => "Ignored".to_owned(),
            RefusedWithoutData => "Refused unless the member has data".to_owned(),
            RefusedUnless(default) => format!("Refused unless `{default}`"),
        }
    }
}

/// Returns the output of `etcd --help`.
pub fn help() -> String {
    let mut text = "\
Run an hstore node with the command line of etcd 3.4 to 3.7.

Usage: etcd [FLAGS]
       hstore-server FLAGS

A flag can also be a variable: ETCD_DATA_DIR for --data-dir. An ignored flag causes a warning.
Settings that etcd lacks come from HSTORE_* variables; see hstore-server start --help.
"
    .to_owned();
    for row in ROWS {
        let flags = row.flags.replace(' ', "\n  --");
        let handling = row.handling.describe();
        write!(text, "\n  --{flags}\n        {handling}: {}\n", row.note)
            .expect("writing to a String cannot fail");
    }
    text
}
