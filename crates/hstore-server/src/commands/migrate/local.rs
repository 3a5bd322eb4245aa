//! Checks the member on this machine: its flags, certificates, disk and links to the others.

use std::io;
use std::time::Duration;

use futures::future::join_all;
use hstore_client::dns::await_lookup;
use hstore_client::tcp;
use hstore_client::{Address, describe_tls_error};
use hstore_doctor::{Code, certificate_expiry};
use hstore_etcd_flags::{Invocation, Options, is_server_variable};
use hstore_proto::etcdserverpb::Member;
use hstore_term::{CommandError, ErrorCode, command_error};
use hstore_tls::Security;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::dial::Dialer;
use super::report::Report;
use crate::args::Migrate;
use crate::commands::etcd_mode;
use crate::serve::{EtcdData, check_etcd_start};
use crate::settings::Settings;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A request to which etcd's peer port responds, and one for a member that already runs hstore.
/// Each program closes the connection on the other's.
const PEER_REQUESTS: [&[u8]; 2] = [
    b"GET /version HTTP/1.0\r\n\r\n",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0",
];

const REFUSAL_HINT: &str = "correct the certificate or the DNS records, and see that member's log; \
                            etcd still works only because its connections are already open";

const OWN_FLAGS_HINT: &str =
    "run this as etcd's user in its working directory, with all of its flags and variables";

/// A member whose flags and certificate files a start would accept.
pub(super) struct LocalMember {
    pub(super) options: Options,
    pub(super) settings: Settings,
    pub(super) security: Security,
}

/// The verdicts on this member's certificate for a new connection to a peer.
#[derive(Default)]
struct Admission {
    /// Whether the peer admitted it, or `None` if it did not respond in time.
    by_peer: Option<bool>,
    /// The reason that hstore's check refuses it on this host. The peer's may differ, because it
    /// can have another resolver, and see a translated address.
    own_refusal: Option<String>,
}

impl Admission {
    fn is_refused(&self) -> bool {
        !self.by_peer.unwrap_or(self.own_refusal.is_none())
    }

    fn report(&self, url: &str, report: &mut Report) {
        let reason = self.own_refusal.as_ref();
        if self.is_refused() {
            let reason = reason.map(|it| format!(": {it}")).unwrap_or_default();
            let message = format!("{url} refuses this member's peer certificate{reason}");
            report.fail("links", message, REFUSAL_HINT);
        } else if let Some(reason) = reason {
            let message = format!(
                "{url} admits this member's peer certificate, but as seen from this host, {reason}"
            );
            report.warn("links", message);
        }
    }
}

/// Returns the member's options, or `None` if neither arguments nor variables describe one.
pub(super) fn options(args: &Migrate) -> Result<Option<Options>, CommandError> {
    let variables = etcd_mode::variables()?;
    let has_variables = variables.iter().any(|(name, _)| is_server_variable(name));
    let invocation = match (&args.pod, &args.config_file) {
        (Some(pod), _) => Invocation::from_pod(pod),
        (_, Some(file)) => Invocation::parse(&[format!("--config-file={file}")], variables),
        _ if args.flags.is_empty() && !has_variables => return Ok(None),
        _ => Invocation::parse(&args.flags, variables),
    };
    match invocation.map_err(|error| command_error!(InvalidConfig, "{error}"))? {
        Invocation::Run(options) => Ok(Some(options)),
        _ => Err(command_error!(InvalidConfig, "remove --help or --version")),
    }
}

impl LocalMember {
    /// Runs the checks that need no connection.
    pub(super) fn check(options: Options, report: &mut Report) -> Result<Self, CommandError> {
        check_disk(&options, report);
        report.warn("backups", "after the takeover, a copy of member/ is no longer a backup; use etcdctl snapshot save");
        let (translation, sources, settings) = etcd_mode::translate(&options)?;
        let security = check_etcd_start(&sources)
            .map_err(|error| etcd_mode::in_etcd_terms(&error, &translation.settings))?;
        report.pass(
            "flags",
            "hstore accepts the flags and the files that they name",
        );
        for warning in translation.warnings {
            report.warn("flags", warning);
        }
        let member = LocalMember {
            options,
            settings,
            security,
        };
        let now = hstore_term::clock::now();
        for info in member.security.certificates() {
            match certificate_expiry(&info, &[member.name()], now.as_secs().cast_signed()) {
                None if info.role == "ca" => {}
                None => report.pass("certificates", format!("{} is current", info.file)),
                // A bundle may keep an expired CA that nothing uses.
                Some(it) if it.code == Code::CertificateExpiring || info.role == "ca" => {
                    report.warn("certificates", it.message);
                }
                Some(it) => report.fail("certificates", it.message, &it.help),
            }
        }
        Ok(member)
    }

    pub(super) fn name(&self) -> &str {
        self.settings.name.as_deref().unwrap_or_default()
    }

    /// Checks that the member is one of `members`, and that hstore could reach them.
    pub(super) async fn check_in(&self, members: &[Member], report: &mut Report) {
        if members.iter().all(|member| member.name != self.name()) {
            let message = format!("etcd has no member named {}", self.name());
            report.fail("flags", message, OWN_FLAGS_HINT);
        }
        if members.len() == 1 {
            return;
        }
        if self.options.forces_new_cluster() {
            report.fail(
                "flags",
                "--force-new-cluster would split the cluster",
                "remove it",
            );
        }
        let others = members.iter().filter(|it| it.name != self.name());
        let voters = others.filter(|it| !it.is_learner);
        let urls = voters.clone().filter_map(|it| it.peer_ur_ls.first());
        let results = join_all(urls.clone().map(|url| self.dial_peer(url))).await;
        let is_admitted =
            |result: &io::Result<Admission>| result.as_ref().is_ok_and(|it| !it.is_refused());
        if results.iter().all(is_admitted) {
            report.pass("links", "hstore reaches the peer port of every other voter");
        }
        for (url, result) in urls.zip(results) {
            match result {
                Ok(admission) => admission.report(url, report),
                Err(error) => {
                    let cause = describe_tls_error(&error).unwrap_or_else(|| error.to_string());
                    let hint =
                        "check the firewall, the certificates and that member's first peer URL";
                    report.fail("links", format!("cannot connect to {url}: {cause}"), hint);
                }
            }
        }
        let dialer = Dialer::of_member(self);
        let urls = voters.flat_map(|it| &it.client_ur_ls);
        let results = join_all(urls.map(|url| dialer.connect(url))).await;
        for error in results.into_iter().filter_map(Result::err) {
            report.warn("links", format!("hstore cannot forward clients: {error}"));
        }
    }

    async fn dial_peer(&self, url: &str) -> io::Result<Admission> {
        let address: Address = url.parse().map_err(io::Error::other)?;
        await_lookup(&[&address]).await;
        let Some(tls) = self.security.peer_dialer(url)? else {
            timeout(CONNECT_TIMEOUT, tcp::connect(&address)).await??;
            return Ok(Admission::default());
        };
        let mut admission = Admission::default();
        for request in PEER_REQUESTS {
            let mut stream = timeout(CONNECT_TIMEOUT, tls.connect(&address)).await??;
            let source = stream.get_ref().0.local_addr()?.ip();
            // The peer checks the certificate after the handshake, and refuses it by closing.
            let response = async {
                stream.write_all(request).await?;
                stream.flush().await?;
                stream.read_u8().await
            };
            let (response, own_refusal) = tokio::join!(
                timeout(CONNECT_TIMEOUT, response),
                self.security.own_refusal(source)
            );
            admission.own_refusal = own_refusal;
            admission.by_peer = match response {
                Ok(Err(alert)) if describe_tls_error(&alert).is_some() => return Err(alert),
                Ok(response) => Some(response.is_ok()),
                Err(_elapsed) => None,
            };
            if admission.by_peer != Some(false) {
                break;
            }
        }
        Ok(admission)
    }
}

fn check_disk(options: &Options, report: &mut Report) {
    let data = options.data_dir();
    let wal_dir = options.wal_dir();
    let shown = data.display();
    let wal_dir = wal_dir.as_deref();
    // etcd's lock tells its directory from an old copy.
    if !EtcdData::open(&data, wal_dir).is_err_and(|it| it.code == ErrorCode::DataInUse) {
        let message = format!("{shown} is not the readable directory of a running etcd");
        report.fail("disk", message, OWN_FLAGS_HINT);
    } else if let Some(()) = report.require("disk", EtcdData::check_disk_of(&data, wal_dir)) {
        report.pass("disk", format!("{shown} has space for the conversion"));
    }
}
