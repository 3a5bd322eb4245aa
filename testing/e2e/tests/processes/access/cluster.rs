//! A cluster with authentication in each TLS mode, and a user on another machine who tries to enter.

use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use bytes::Bytes;
use hstore_client::Tls;
use hstore_harness::fleet::NodeConnection;
use hstore_harness::world::{
    Args, CommandOutput, Node, World, cli_binary, runtime, server_binary, until, wait_for,
};
use hstore_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse, RangeRequest};
use hstore_proto::hstore::v1::AllocateNodeRequest;
use prost::Message;
use serde_json::Value;

use super::{Credential, Event, Mode, Way};
use crate::import_tls::Authority;
use crate::worst_input::open;

const PASSWORD: &str = "first-password";

/// A voter that serves, and a replica in standby.
pub(super) struct Cluster {
    mode: Mode,
    world: World,
    /// The CA of the client port, in the modes with supplied certificates.
    authority: Authority,
    voter: Node,
    standby: Node,
}

/// Returns the flags of a node with the certificate `name`.
fn supplied_flags(mode: Mode, world: &World, name: &str) -> String {
    let dir = world.dir().display();
    let peer_ca = match mode {
        Mode::SeparateCas => "peer-ca",
        _ => "ca",
    };
    format!(
        "--cert-file {dir}/server.pem --key-file {dir}/server.key --trusted-ca-file {dir}/ca.pem \
         --client-cert-auth --client-crl-file {dir}/revoked.pem --peer-cert-file {dir}/{name}.pem \
         --peer-key-file {dir}/{name}.key --peer-trusted-ca-file {dir}/{peer_ca}.pem"
    )
}

impl Cluster {
    pub(super) fn start(mode: Mode) -> Cluster {
        let world = World::new();
        let authority = Authority::new(&world, "ca");
        for name in ["server", "root", "guest", "peer"] {
            authority.sign(&world, name, &["127.0.0.1"], false);
        }
        if mode == Mode::SeparateCas {
            Authority::new(&world, "peer-ca").sign(&world, "peer", &["127.0.0.1"], false);
        }
        world.file("revoked.pem", authority.revocation_list(&[]).as_bytes());
        world.file("secret", b"0123456789abcdef0123456789abcdef");
        world.file("root.txt", PASSWORD.as_bytes());
        let flags = match mode {
            Mode::Plaintext => String::new(),
            Mode::OwnCa => "--tls".to_owned(),
            Mode::PreSharedSecret => "--secret-file secret".to_owned(),
            Mode::SeparateCas | Mode::SharedCa => supplied_flags(mode, &world, "peer"),
            Mode::AllowedName => {
                supplied_flags(mode, &world, "peer") + " --peer-cert-allowed-cn peer"
            }
        };
        let flags =
            format!("{flags} --root-password-file root.txt --password-hash bcrypt --bcrypt-cost 4");
        let voter = world.start("n1", &flags);
        let join = format!("join {} --replica {flags}", voter.address());
        let standby = world.launch_with("n2", as_root(mode, &world, server_binary()), join);
        let cluster = Cluster {
            mode,
            standby: standby.ready(),
            voter,
            authority,
            world,
        };
        cluster.cli("set secret value").ok();
        cluster.server("stop n2 --standby").ok();
        cluster
    }

    fn cli(&self, args: impl Args) -> CommandOutput {
        self.cli_with_input(args, "")
    }

    fn cli_with_input(&self, args: impl Args, input: &str) -> CommandOutput {
        let mut command = as_root(self.mode, &self.world, cli_binary());
        command
            .args(["-h", &self.voter.address()])
            .args(args.words());
        self.world.run_with_input(&mut command, input)
    }

    fn server(&self, args: impl Args) -> CommandOutput {
        let mut command = as_root(self.mode, &self.world, server_binary());
        self.world.run(command.args(args.words()))
    }

    fn ca(&self) -> PathBuf {
        if self.mode.has_own_ca() {
            self.voter.data.join("tls/ca.pem")
        } else {
            self.world.path("ca.pem")
        }
    }
}

fn as_root(mode: Mode, world: &World, program: PathBuf) -> Command {
    let mut command = world.command(program, "");
    if mode.is_supplied() {
        command.env("HSTORE_CACERT", "ca.pem");
        command
            .env("HSTORE_CERT", "root.pem")
            .env("HSTORE_KEY", "root.key");
    } else if mode == Mode::Plaintext {
        command.env("HSTORE_USER", format!("root:{PASSWORD}"));
    }
    command
}

/// An administrator with one credential of each kind.
pub(super) struct Holder<'a> {
    cluster: &'a Cluster,
    /// Has no node of the cluster, and so none of its credentials.
    laptop: World,
    user: String,
    login_token: String,
    /// The output of `token create`.
    join_token: Value,
    /// The member ID of the announcement.
    announced: String,
    joins: Cell<usize>,
}

impl Holder<'_> {
    pub(super) fn new(cluster: &Cluster, event: Event) -> Holder<'_> {
        let user = format!("{event:?}").to_lowercase();
        cluster
            .cli_with_input(format!("user add {user}"), PASSWORD)
            .ok();
        cluster.cli(format!("user grant {user} root")).ok();
        let laptop = World::new();
        let peer = laptop.addresses("announced").peer;
        let added = cluster.cli(format!("member add {peer} --learner -o json"));
        let mut holder = Holder {
            announced: added.json()["members"][0]["id"].to_string(),
            login_token: String::new(),
            join_token: Value::Null,
            joins: Cell::new(0),
            cluster,
            laptop,
            user,
        };
        let user = &holder.user;
        let world = &cluster.world;
        if cluster.mode.has_own_ca() {
            let ttl = if event == Event::Expired { "2s" } else { "1h" };
            cluster
                .server(format!("credentials {user} --dir {user} --ttl {ttl}"))
                .ok();
            let host = cluster.voter.address();
            let ca = cluster.ca();
            let create = format!("token create -h {host} --ttl {ttl} --output json --cacert");
            let mut create = holder.laptop.command(server_binary(), create);
            create
                .arg(ca)
                .env("HSTORE_USER", format!("{user}:{PASSWORD}"));
            holder.join_token = holder.laptop.run(&mut create).json();
            let admin = cluster.standby.data.join("tls/admin.pem");
            fs::copy(admin, holder.laptop.path("admin.pem")).unwrap();
        } else {
            cluster.authority.sign(world, user, &["127.0.0.1"], false);
        }
        holder.login_token = holder.log_in(&cluster.voter.address()).unwrap();
        holder
    }

    pub(super) fn cause(&self, event: Event) {
        let cluster = self.cluster;
        let user = &self.user;
        let run = |args: String| drop(cluster.cli(args).ok());
        match event {
            Event::Nothing => {}
            Event::UserDeleted => run(format!("user delete {user}")),
            Event::UserReplaced => {
                run(format!("user delete {user}"));
                cluster
                    .cli_with_input(format!("user add {user}"), "other")
                    .ok();
                run(format!("user grant {user} root"));
            }
            Event::RoleRevoked => run(format!("user revoke {user} root")),
            Event::PasswordChanged => {
                cluster
                    .cli_with_input(format!("user password {user}"), "other")
                    .ok();
            }
            Event::SigningKeyRotated => run("auth rotate-key".to_owned()),
            Event::CertificateRevoked if cluster.mode.has_own_ca() => {
                cluster
                    .server(format!("certificate revoke --all-of {user}"))
                    .ok();
            }
            Event::CertificateRevoked => {
                let list = cluster.authority.revocation_list(&[user]);
                let next = cluster.world.file("next.pem", list.as_bytes());
                fs::rename(next, cluster.world.path("revoked.pem")).unwrap();
            }
            Event::JoinTokenRevoked => {
                let id = self.join_token["id"].as_str().unwrap();
                cluster.server(format!("token revoke {id}")).ok();
            }
            Event::Expired => {
                let id = self.join_token["id"].as_str().unwrap();
                wait_for("the token expires", || {
                    !cluster.server("token list").ok().contains(id)
                });
            }
            Event::MemberRemoved => {
                run(format!("member remove {} --yes", self.announced));
                if cluster.mode.has_own_ca() {
                    self.take_files_of_removed_member();
                }
            }
            Event::CaRotated => {
                cluster.server("restart n2").ok();
                cluster.server("tls rotate-ca").ok();
                cluster.server("tls rotate-ca --finish --yes").ok();
                cluster.server("stop n2 --standby").ok();
            }
        }
    }

    /// Makes a cluster of a removed member's directory, and takes its administrator's certificate.
    fn take_files_of_removed_member(&self) {
        let site = World::new();
        let token = self.join_token["token"].as_str().unwrap();
        site.file("token", token.as_bytes());
        let mut member = site
            .launch("former", "join --replica --token-file token")
            .ready();
        self.cluster.cli("member remove former --yes").ok();
        let (code, output) = member.wait_exit();
        assert_eq!(code, 0, "{output}");
        site.server("recover --data data-former --yes --assume-down")
            .ok();
        member.restart();
        assert_eq!(member.cli("get secret").ok().trim(), "value");
        fs::copy(
            member.data.join("tls/admin.pem"),
            self.laptop.path("admin.pem"),
        )
        .unwrap();
    }

    /// Returns the certificate and the key that go with `credential`. A port with a supplied CA
    /// requires one, so the default is that of a user without rights.
    fn identity(&self, credential: Credential) -> Option<(PathBuf, PathBuf)> {
        let world = &self.cluster.world;
        let user = &self.user;
        if self.cluster.mode.is_supplied() {
            let name = self.certificate_name(credential);
            return Some((
                world.path(&format!("{name}.pem")),
                world.path(&format!("{name}.key")),
            ));
        }
        let dir = world.path(user);
        let admin = self.laptop.path("admin.pem");
        match credential {
            Credential::Certificate => Some((dir.join("cert.pem"), dir.join("key.pem"))),
            Credential::MemberFiles => Some((admin.clone(), admin)),
            _ => None,
        }
    }

    fn certificate_name(&self, credential: Credential) -> &str {
        match credential {
            Credential::Certificate => &self.user,
            Credential::PeerCertificate => "peer",
            _ => "guest",
        }
    }

    /// Makes a gRPC call, and returns its response if it succeeds.
    fn call(
        &self,
        address: &str,
        credential: Credential,
        token: &str,
        (path, request): (&str, Vec<u8>),
    ) -> Option<Bytes> {
        let cluster = self.cluster;
        let is_peer_port = address == cluster.voter.record().peer_address;
        let ca = match cluster.mode {
            Mode::SeparateCas if is_peer_port => cluster.world.path("peer-ca.pem"),
            _ => cluster.ca(),
        };
        let identity = self.identity(credential);
        let identity = identity.as_ref().map(|(cert, key)| (&**cert, &**key));
        let tls = (cluster.mode != Mode::Plaintext)
            .then(|| Tls::from_files(Some(&ca), identity).unwrap());
        let address: SocketAddr = address.parse().unwrap();
        let header = if token.is_empty() {
            "x-unused"
        } else {
            "token"
        };
        runtime().block_on(async {
            let channel = NodeConnection::with_tls(address, tls.as_ref()).channel();
            let responses = open(channel, path, (header, token), request.into()).await;
            responses.ok()?.message().await.ok()?
        })
    }

    fn log_in(&self, address: &str) -> Option<String> {
        let request = AuthenticateRequest {
            name: self.user.clone(),
            password: PASSWORD.to_owned(),
        };
        let method = ("/etcdserverpb.Auth/Authenticate", request.encode_to_vec());
        let response = self.call(address, Credential::Password, "", method)?;
        Some(AuthenticateResponse::decode(response).unwrap().token)
    }

    pub(super) fn enters(&self, credential: Credential, way: Way) -> bool {
        let cluster = self.cluster;
        let client = cluster.voter.address();
        let peer = &cluster.voter.record().peer_address;
        if way == Way::Join {
            return self.joins(credential, &client) || self.joins(credential, peer);
        }
        let standby = cluster.standby.address();
        // An intruder would present each secret wherever a token is accepted.
        let token = match credential {
            Credential::Password if way == Way::Standby => self.log_in(&standby),
            Credential::Password => self.log_in(&client),
            Credential::LoginToken => Some(self.login_token.clone()),
            Credential::JoinToken => self.join_token["token"].as_str().map(str::to_owned),
            Credential::Secret => fs::read_to_string(cluster.world.path("secret")).ok(),
            _ => None,
        };
        let token = token.unwrap_or_default();
        let call = |address, method| self.call(address, credential, &token, method).is_some();
        let range = RangeRequest {
            key: "secret".into(),
            ..RangeRequest::default()
        };
        let range = ("/etcdserverpb.KV/Range", range.encode_to_vec());
        match way {
            Way::ClientPort => call(&client, range),
            Way::Http => self.reads_over_http(credential, &token),
            Way::Standby => {
                assert!(!call(&standby, range), "standby serves keys");
                call(&standby, ("/hstore.v1.Node/Logs", Vec::new()))
            }
            _peer_port => {
                assert!(!call(peer, range), "the peer port serves keys");
                let request = AllocateNodeRequest {
                    incarnation: rand::random::<u64>() | 1,
                    name: "new".to_owned(),
                    peer_address: self.addresses(credential).peer.to_string(),
                    ..AllocateNodeRequest::default()
                };
                call(
                    peer,
                    ("/hstore.v1.Cluster/AllocateNode", request.encode_to_vec()),
                )
            }
        }
    }

    fn addresses(&self, credential: Credential) -> hstore_links::Addresses {
        self.laptop.addresses(match credential {
            Credential::Announcement => "announced",
            _ => "unannounced",
        })
    }

    fn reads_over_http(&self, credential: Credential, token: &str) -> bool {
        let cluster = self.cluster;
        let scheme = if cluster.mode == Mode::Plaintext {
            "http"
        } else {
            "https"
        };
        let url = format!("{scheme}://{}/read/secret", cluster.voter.address());
        let mut curl = self
            .laptop
            .command("curl", &["-fs", "--noproxy", "*", &url]);
        curl.arg("--cacert").arg(cluster.ca());
        if !token.is_empty() {
            curl.args(["-H", &format!("Authorization: Bearer {token}")]);
        }
        if let Some((cert, key)) = self.identity(credential) {
            curl.arg("--cert").arg(cert).arg("--key").arg(key);
        }
        self.laptop.run(&mut curl).stdout.contains("value")
    }

    /// Returns whether a new node gets the cluster's data through `host`.
    fn joins(&self, credential: Credential, host: &str) -> bool {
        let cluster = self.cluster;
        let laptop = &self.laptop;
        let mut command = laptop.command(server_binary(), "");
        let mut flags = format!("join {host} --replica");
        if cluster.mode.is_supplied() {
            let name = self.certificate_name(credential);
            flags = format!(
                "{flags} {}",
                supplied_flags(cluster.mode, &cluster.world, name)
            );
        }
        if cluster.mode == Mode::AllowedName && credential != Credential::PeerCertificate {
            // The port closes the connection like a node that is stopping, so `join` would retry.
            flags += " --wait=1ms";
        }
        if cluster.mode != Mode::Plaintext {
            command.env("HSTORE_CACERT", cluster.ca());
        }
        if let Some((cert, key)) = self.identity(credential) {
            command.env("HSTORE_CERT", cert).env("HSTORE_KEY", key);
        }
        match credential {
            Credential::Password => command.env("HSTORE_USER", format!("{}:{PASSWORD}", self.user)),
            Credential::JoinToken => {
                command.env("HSTORE_TOKEN", self.join_token["token"].as_str().unwrap())
            }
            Credential::Secret => command.env("HSTORE_SECRET_FILE", cluster.world.path("secret")),
            _ => &mut command,
        };
        let name = format!("{}-{}", self.user, self.joins.replace(self.joins.get() + 1));
        let addresses = self.addresses(credential);
        laptop.reserve(&name, || addresses);
        let mut node = laptop.launch_with(&name, command, flags);
        let has_joined = until("the join ends", || {
            let is_ready = node.process.is_ready();
            (is_ready || node.process.has_exited()).then_some(is_ready)
        });
        if has_joined {
            node.kill();
            cluster.cli(format!("member remove {name} --yes")).ok();
        }
        has_joined
    }
}
