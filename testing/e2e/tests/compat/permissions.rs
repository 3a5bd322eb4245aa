//! Calls every etcd method as every kind of caller, by password and by certificate, on hstore and
//! on the reference etcd. hstore may allow a call that etcd denies only if the table of permissions
//! in `docs/etcd-compatibility.md` lists the method.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::sync::Arc;

use hstore_client::{Connector, Tls};
use hstore_harness::process::Process;
use hstore_harness::{launch, tools, wait};
use hstore_links::take_port;
use hstore_net::tls::Http2Dial;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tonic::transport::{Channel, Endpoint};

use super::differences::DOC_PATH;
use super::protos::Protos;
use super::rpc::{self, Metadata, Next, Stream};
use super::servers::selected_etcd;

/// Root comes last, because its calls take effect.
const CALLERS: [&str; 5] = ["anonymous", "roleless", "restricted", "deleted", "root"];

const DENIALS: [&str; 4] = [
    "permission denied",
    "user name is empty",
    "invalid auth token",
    "auth store is old",
];

/// Whether each call was allowed, by method and a description of the caller and the target.
type Matrix = BTreeMap<(String, String), bool>;

struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// Returns a certificate and its key. An anonymous caller's has no common name.
    fn issue(&self, name: &str) -> String {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.remove(DnType::CommonName);
        let field = if name == "anonymous" {
            DnType::OrganizationName
        } else {
            DnType::CommonName
        };
        params.distinguished_name.push(field, name);
        let key = KeyPair::generate().unwrap();
        params.signed_by(&key, &self.0).unwrap().pem() + &key.serialize_pem()
    }
}

/// A server with a plaintext listener for passwords and a TLS listener for certificates.
struct Server<'a> {
    program: String,
    protos: &'a Protos,
    authority: &'a Authority,
    plain: Channel,
    secure: String,
    /// An address for a new member, where nothing listens.
    spare: String,
    _process: Process,
    _dir: tempfile::TempDir,
}

impl<'a> Server<'a> {
    fn start(
        program: &Path,
        flags: &[&str],
        protos: &'a Protos,
        authority: &'a Authority,
    ) -> Server<'a> {
        let dir = tempfile::TempDir::with_prefix("hstore-compat-").unwrap();
        fs::write(dir.path().join("ca.pem"), authority.0.pem()).unwrap();
        fs::write(dir.path().join("own.pem"), authority.issue("server")).unwrap();
        let [plain, secure, peer, spare] =
            [(); 4].map(|()| format!("127.0.0.1:{}", take_port(&[Ipv4Addr::LOCALHOST]).unwrap()));
        let args = format!(
            "--listen-client-urls=http://{plain},https://{secure} --advertise-client-urls=http://{plain} \
             --listen-peer-urls=http://{peer} --initial-advertise-peer-urls=http://{peer} \
             --initial-cluster=default=http://{peer} --client-cert-auth --trusted-ca-file=ca.pem \
             --cert-file=own.pem --key-file=own.pem"
        );
        let mut command = launch::isolated(program, dir.path());
        command
            .current_dir(dir.path())
            .args(args.split(' '))
            .args(flags);
        let process = Process::start(&mut command, &dir.path().join("output")).unwrap();
        wait::until("the server listens", || TcpStream::connect(&plain).ok());
        let plain = Endpoint::from_shared(format!("http://{plain}"))
            .unwrap()
            .connect_lazy();
        Server {
            program: program.display().to_string(),
            protos,
            authority,
            plain,
            secure,
            spare,
            _process: process,
            _dir: dir,
        }
    }

    /// Makes a call that must succeed.
    async fn run(&self, metadata: &Metadata, method: &str, text: &str) -> DynamicMessage {
        let descriptor = self.protos.method(method).unwrap();
        let message = DynamicMessage::parse_text_format(descriptor.input(), text).unwrap();
        let response = rpc::unary(&self.plain, &descriptor, metadata, message).await;
        response.unwrap_or_else(|error| panic!("{method} {text}: {error}"))
    }

    async fn log_in(&self, user: &str) -> Vec<(String, String)> {
        let response = self
            .run(
                &[],
                "Auth.Authenticate",
                &format!("name: '{user}' password: 'p'"),
            )
            .await;
        let token = response.get_field_by_name("token").unwrap();
        vec![("token".to_owned(), token.as_str().unwrap().to_owned())]
    }

    async fn create_users(&self) {
        for name in ["root", "roleless", "restricted", "other"] {
            self.run(
                &[],
                "Auth.UserAdd",
                &format!("name: '{name}' password: 'p'"),
            )
            .await;
            if name != "roleless" {
                let keys = format!("permType: READWRITE key: '{name}/' range_end: '{name}0'");
                self.run(&[], "Auth.RoleAdd", &format!("name: '{name}'"))
                    .await;
                self.run(
                    &[],
                    "Auth.RoleGrantPermission",
                    &format!("name: '{name}' perm {{ {keys} }}"),
                )
                .await;
                self.run(
                    &[],
                    "Auth.UserGrantRole",
                    &format!("user: '{name}' role: '{name}'"),
                )
                .await;
            }
        }
    }

    /// Returns the connection and the metadata of a caller.
    async fn connect(
        &self,
        root: &Metadata,
        caller: &str,
        by_certificate: bool,
    ) -> (Channel, Vec<(String, String)>) {
        if caller == "deleted" {
            self.run(root, "Auth.UserAdd", "name: 'deleted' password: 'p'")
                .await;
            self.run(root, "Auth.UserGrantRole", "user: 'deleted' role: 'root'")
                .await;
        }
        let connection = if by_certificate {
            let ca = self.authority.0.pem();
            let own = self.authority.issue(caller);
            let tls = Tls::from_pem(Some(ca.as_bytes()), Some((own.as_bytes(), own.as_bytes())));
            let dial = Arc::new(Http2Dial::new(tls.unwrap()));
            let endpoint = Endpoint::from_shared(format!("http://{}", self.secure)).unwrap();
            (
                endpoint.connect_with_connector_lazy(Connector::new(dial)),
                Vec::new(),
            )
        } else if caller == "anonymous" {
            (self.plain.clone(), Vec::new())
        } else {
            (self.plain.clone(), self.log_in(caller).await)
        };
        if caller == "deleted" {
            self.run(root, "Auth.UserDelete", "name: 'deleted'").await;
        }
        connection
    }

    /// Fills a request with the names, keys and lease of the user `owner`.
    fn request(&self, method: &MethodDescriptor, owner: &str, lease: usize) -> DynamicMessage {
        let service = method.parent_service();
        let key = format!("'{owner}/{lease}'");
        let fields: Vec<_> = method.input().fields().collect();
        let values = fields.iter().filter_map(|field| {
            let value = match (field.name(), service.name(), method.name()) {
                ("name" | "user" | "role", "Auth", _) => format!("'{owner}'"),
                // A name that nobody holds, so that the call does not wait.
                ("name", _, "Lock" | "Campaign") => {
                    format!("'{owner}/free-{lease}-{}'", method.name())
                }
                ("key" | "name", ..) => key.clone(),
                ("ID" | "lease" | "TTL", ..) => lease.to_string(),
                ("keys" | "isLearner", ..) => "true".to_owned(),
                ("password", ..) => "'p'".to_owned(),
                ("peerURLs", ..) => format!("'http://{}'", self.spare),
                ("perm" | "create_request", ..) => format!("{{ key: {key} }}"),
                ("success", ..) => format!("{{ request_put {{ key: {key} }} }}"),
                ("leader", ..) => format!("{{ name: {key} key: {key} lease: {lease} }}"),
                _ => return None,
            };
            Some(format!("{}: {value} ", field.name()))
        });
        DynamicMessage::parse_text_format(method.input(), &values.collect::<String>()).unwrap()
    }

    async fn matrix(&self) -> Matrix {
        self.create_users().await;
        let mut methods = self.protos.methods();
        // These remove what other calls need.
        methods.sort_by_key(|method| {
            ["LeaseRevoke", "AuthDisable"]
                .iter()
                .position(|last| *last == method.name())
        });
        let mut matrix = Matrix::new();
        let mut lease = 1000;
        self.run(&[], "Auth.AuthEnable", "").await;
        let mut root = self.log_in("root").await;
        for (caller, by_certificate) in CALLERS.into_iter().flat_map(|it| [(it, false), (it, true)])
        {
            let (channel, metadata) = self.connect(&root, caller, by_certificate).await;
            for owner in ["restricted", "other"]
                .into_iter()
                .skip(usize::from(caller == "root"))
            {
                lease += 1;
                self.run(&root, "Lease.LeaseGrant", &format!("ID: {lease} TTL: 600"))
                    .await;
                self.run(
                    &root,
                    "Election.Campaign",
                    &format!("name: '{owner}/{lease}' lease: {lease}"),
                )
                .await;
                for method in &methods {
                    if method.parent_service().name() == "Cluster" {
                        // etcd responds to a membership change before Raft counts it as applied,
                        // and drops another until then. A linearizable read waits for that.
                        self.run(&root, "KV.Range", "key: 'k'").await;
                    }
                    let mut stream = Stream::open(&channel, method.clone(), &metadata);
                    stream.send(self.request(method, owner, lease)).await;
                    if !method.is_client_streaming() {
                        stream.half_close();
                    }
                    let name = format!("{}.{}", method.parent_service().name(), method.name());
                    let proof = if by_certificate {
                        "certificate"
                    } else {
                        "password"
                    };
                    let call = format!("{caller} by {proof} on {owner}");
                    let is_allowed = match stream.next().await {
                        Next::Message(response) => response
                            .get_field_by_name("canceled")
                            .is_none_or(|it| it.as_bool() == Some(false)),
                        Next::End => false,
                        Next::Failed(error)
                            if caller == "deleted"
                                && error.message().contains("user name not found") =>
                        {
                            false
                        }
                        Next::Failed(error) => {
                            !DENIALS.iter().any(|text| error.message().contains(text))
                        }
                        Next::TimedOut => panic!("{}: {name} timed out for {call}", self.program),
                    };
                    assert!(is_allowed || caller != "root", "{name} is denied to {call}");
                    matrix.insert((name, call), is_allowed);
                }
            }
            if caller == "root" {
                self.run(&[], "Auth.AuthEnable", "").await;
                root = self.log_in("root").await;
            }
        }
        matrix
    }
}

#[test]
fn hstore_allows_no_more_than_etcd_unless_it_is_listed() {
    let etcd = match selected_etcd().map_or_else(|| tools::find("etcd", "etcd"), Ok) {
        Ok(etcd) => etcd,
        Err(error) => return tools::skip("comparison of permissions", &error.to_string()),
    };
    let protos = Protos::load();
    let authority = Authority::new();
    let runtime = hstore_harness::runtime().unwrap();
    let _guard = runtime.enter();
    let ours = Server::start(
        &tools::under_test("hstore-server"),
        &[],
        &protos,
        &authority,
    );
    let theirs = Server::start(&etcd, &["--bcrypt-cost=4"], &protos, &authority);
    let (ours, theirs) = runtime.block_on(futures::future::join(ours.matrix(), theirs.matrix()));
    let denied = theirs.values().filter(|is_allowed| !**is_allowed).count();
    println!("{} calls, of which etcd denies {denied}", theirs.len());
    assert!(denied > theirs.len() / 2);

    let page = fs::read_to_string(DOC_PATH).unwrap();
    let table = page.split("<!-- permissions: ").nth(1).unwrap();
    let listed: BTreeSet<&str> = table
        .lines()
        .filter_map(|row| row.strip_prefix("| `")?.split('`').next())
        .collect();
    let wider: Vec<_> = ours
        .iter()
        .filter(|(call, is_allowed)| **is_allowed && !theirs[*call])
        .map(|(call, _)| call)
        .collect();
    let methods: BTreeSet<&str> = wider.iter().map(|(method, _)| method.as_str()).collect();
    assert!(
        methods.is_subset(&listed),
        "allowed only by hstore: {wider:#?}"
    );
    // The table describes the reference. Another release may allow more.
    if selected_etcd().is_none() {
        assert_eq!(methods, listed, "a listed difference no longer occurs");
    }
}
