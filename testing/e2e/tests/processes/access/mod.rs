//! Every kind of credential, on every way into a cluster, before and after its access ends.

mod cluster;
mod members;
mod owner;

use hstore_harness::world::{probe, require, wait_for};

use self::Credential::{
    Announcement, Certificate, JoinToken, LoginToken, MemberFiles, Nothing, Password,
    PeerCertificate, Secret,
};
use self::Way::{ClientPort, Http, Join, PeerPort, Standby};
use self::cluster::{Cluster, Holder};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    Plaintext,
    OwnCa,
    /// The cluster's own CA, with a pre-shared secret.
    PreSharedSecret,
    /// Supplied certificates, from one CA for each port.
    SeparateCas,
    /// Supplied certificates, from one CA for both ports.
    SharedCa,
    /// Like `SharedCa`, with `--peer-cert-allowed-cn`.
    AllowedName,
}

/// All but the first belong to an administrator, or were given out by one.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Credential {
    Nothing,
    Password,
    LoginToken,
    Certificate,
    JoinToken,
    Secret,
    PeerCertificate,
    /// A peer address from `member add`.
    Announcement,
    /// The administrator's certificate that a member's directory yields.
    MemberFiles,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    /// Reads a key over gRPC.
    ClientPort,
    /// Reads a key over REST.
    Http,
    /// Reads the log of a node in standby.
    Standby,
    /// Obtains a node ID.
    PeerPort,
    /// Runs `hstore-server join` against both ports.
    Join,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Nothing,
    UserDeleted,
    /// The user is deleted, and another administrator gets its name.
    UserReplaced,
    RoleRevoked,
    PasswordChanged,
    SigningKeyRotated,
    CertificateRevoked,
    JoinTokenRevoked,
    Expired,
    MemberRemoved,
    CaRotated,
}

impl Mode {
    fn has_own_ca(self) -> bool {
        matches!(self, Mode::OwnCa | Mode::PreSharedSecret)
    }

    fn is_supplied(self) -> bool {
        matches!(self, Mode::SeparateCas | Mode::SharedCa | Mode::AllowedName)
    }

    fn credentials(self) -> Vec<Credential> {
        let particular: &[_] = match self {
            Mode::Plaintext => &[],
            Mode::OwnCa => &[Certificate, JoinToken, MemberFiles],
            Mode::PreSharedSecret => &[Certificate, JoinToken, MemberFiles, Secret],
            _supplied => &[Certificate, PeerCertificate],
        };
        [&[Nothing, Password, LoginToken, Announcement], particular].concat()
    }

    /// Returns the ways that a valid `credential` opens.
    fn ways(self, credential: Credential) -> &'static [Way] {
        let peer_port_accepts_users = matches!(self, Mode::Plaintext | Mode::SharedCa);
        match credential {
            Password | Certificate | MemberFiles
                if peer_port_accepts_users || self.has_own_ca() =>
            {
                &[ClientPort, Http, Standby, Join]
            }
            Password | Certificate | MemberFiles | LoginToken => &[ClientPort, Http, Standby],
            JoinToken | Secret => &[Join],
            PeerCertificate if self != Mode::SharedCa => &[PeerPort, Join],
            Announcement if peer_port_accepts_users => &[PeerPort, Join],
            Nothing | PeerCertificate | Announcement => &[],
        }
    }

    /// Returns the credentials that `event` ends, or `None` if this mode has no such event.
    fn ends(self, event: Event) -> Option<&'static [Credential]> {
        Some(match event {
            Event::Nothing => &[],
            // A supplied certificate has only the name, and cannot tell the two users apart.
            Event::UserReplaced if self.is_supplied() => &[Password, LoginToken],
            Event::UserDeleted | Event::UserReplaced | Event::RoleRevoked => {
                &[Password, LoginToken, Certificate, JoinToken]
            }
            Event::PasswordChanged => &[Password, LoginToken],
            Event::SigningKeyRotated => &[LoginToken],
            Event::MemberRemoved => &[Announcement, MemberFiles],
            Event::CertificateRevoked if self != Mode::Plaintext => &[Certificate, JoinToken],
            Event::JoinTokenRevoked if self.has_own_ca() => &[JoinToken],
            Event::Expired if self.has_own_ca() => &[Certificate, JoinToken],
            // Members have been removed by then, so the signing key is replaced too.
            Event::CaRotated if self.has_own_ca() => {
                &[Certificate, JoinToken, MemberFiles, LoginToken]
            }
            _ => return None,
        })
    }
}

const EVENTS: [Event; 11] = [
    Event::Nothing,
    Event::UserDeleted,
    Event::UserReplaced,
    Event::RoleRevoked,
    Event::PasswordChanged,
    Event::SigningKeyRotated,
    Event::CertificateRevoked,
    Event::JoinTokenRevoked,
    Event::Expired,
    Event::MemberRemoved,
    Event::CaRotated,
];

/// `Join` is last, because it uses up an announcement.
const WAYS: [Way; 5] = [ClientPort, Http, Standby, PeerPort, Join];

fn check_table(mode: Mode) {
    require!(probe("curl --version"));
    let cluster = Cluster::start(mode);
    for event in EVENTS {
        let Some(ended) = mode.ends(event) else {
            continue;
        };
        let holder = Holder::new(&cluster, event);
        holder.cause(event);
        for credential in mode.credentials() {
            for way in WAYS {
                let is_open = mode.ways(credential).contains(&way) && !ended.contains(&credential);
                let cell = format!("{credential:?} on {way:?} after {event:?} is open: {is_open}");
                if way == Join || way == PeerPort {
                    assert_eq!(holder.enters(credential, way), is_open, "{cell}");
                } else {
                    // A node in standby learns of a change a moment later.
                    wait_for(&cell, || holder.enters(credential, way) == is_open);
                }
            }
        }
    }
}

#[test]
fn plaintext() {
    check_table(Mode::Plaintext);
}

#[test]
fn own_ca() {
    check_table(Mode::OwnCa);
}

#[test]
fn pre_shared_secret() {
    check_table(Mode::PreSharedSecret);
}

#[test]
fn separate_cas() {
    check_table(Mode::SeparateCas);
}

#[test]
fn shared_ca() {
    check_table(Mode::SharedCa);
}

#[test]
fn shared_ca_with_allowed_name() {
    check_table(Mode::AllowedName);
}
