//! Checks certificates, unfinished changes to TLS, and that all endpoints form one cluster.

use std::collections::BTreeMap;

use hstore_client::v1::{CertificateInfo, GetTrustResponse, TlsMode};
use hstore_client::{Address, Cause, Error};

use crate::Severity::{Note, Outage, Problem};
use crate::text;
use crate::{Code, Facts, Finding, NodeFacts, Probe};

/// A certificate is reported in the last sixth of its lifetime, but at most this long before it expires.
const EXPIRY_NOTICE_S: i64 = 30 * 86_400;

/// A certificate may be issued while the facts are gathered.
const ISSUE_MARGIN_S: i64 = 60;

const SPLIT_HELP: &str = "choose the cluster to keep, and save what you need from the other with \
    `hstore-cli export`; then stop its nodes and join them with empty data directories. If both \
    are intended, correct the addresses";

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    check_anonymous_access(facts, findings);
    check_certificates(facts, findings);
    check_transitions(facts, findings);
    check_reported_problems(facts, findings);
    check_clusters(facts, findings);
}

/// Reports a failed TLS handshake with the node `name`.
pub(super) fn handshake_failed(name: &str, error: &Error) -> Finding {
    let reason = &error.to_string();
    let (cause, remedy) = reason.rsplit_once(". ").unwrap_or((reason, "see its log"));
    let message = format!("cannot connect to {cause}");
    let help = text::lowercase_first(remedy);
    if let Some(code) = validity_problem(error) {
        Outage.finding(code, &[name], message, help)
    } else {
        Problem.finding(Code::TlsFailed, &[name], message, help)
    }
}

pub(crate) fn validity_problem(error: &Error) -> Option<Code> {
    match error.typed_cause()? {
        Cause::NotYetValid => Some(Code::CertificateNotYetValid),
        Cause::Expired => Some(Code::CertificateExpired),
        _ => None,
    }
}

fn check_anonymous_access(facts: &Facts, findings: &mut Vec<Finding>) {
    let mut nodes = facts.nodes.iter();
    let is_mixed =
        nodes.any(|node| node.admits_anonymous == Some(false) || node.probe == Probe::AwaitingAuth);
    let is_local = |node: &NodeFacts| {
        node.address
            .parse()
            .is_ok_and(|it: Address| it.is_loopback())
    };
    let open = facts.nodes.iter();
    let open =
        open.filter(|node| node.admits_anonymous == Some(true) && (is_mixed || !is_local(node)));
    let names: Vec<&str> = open.map(|node| &node.name[..]).collect();
    if names.is_empty() {
        return;
    }
    let message = format!("anyone who reaches {} has full access", names.join(", "));
    let help = "start the nodes with --root-password-file, or run `hstore-cli auth enable`";
    findings.push(if is_mixed {
        let message = format!("{message}, although other members require credentials");
        Problem.finding(Code::AnonymousAccess, &names, message, help)
    } else {
        Note.finding(Code::AnonymousAccess, &names, message, help)
    });
}

fn check_certificates(facts: &Facts, findings: &mut Vec<Finding>) {
    // Nodes share CAs, and a node may use one certificate on both ports.
    let mut users: BTreeMap<&str, (&CertificateInfo, Vec<&str>)> = BTreeMap::new();
    for node in &facts.nodes {
        for info in node.trust.iter().flat_map(|trust| &trust.certificates) {
            let (_, names) = users.entry(&info.fingerprint).or_insert((info, Vec::new()));
            if !names.contains(&node.name.as_str()) {
                names.push(&node.name);
            }
        }
    }
    let expiring = users
        .values()
        .filter_map(|(info, nodes)| expiry(info, nodes, facts.now_s));
    findings.extend(expiring);
}

/// Reports a certificate of `nodes` that is not valid at `now_s`, or expires soon.
pub fn expiry(info: &CertificateInfo, nodes: &[&str], now_s: i64) -> Option<Finding> {
    let names = nodes.join(", ");
    let file = &info.file;
    if info.valid_from_s > now_s.saturating_add(ISSUE_MARGIN_S) {
        let wait = text::duration(info.valid_from_s.abs_diff(now_s).saturating_mul(1000));
        let role = info.role.replace("ca", "CA");
        let message = format!("the {role} certificate on {names} becomes valid only in {wait}");
        let help = "check the clocks of this host, the nodes and the certificate's issuer";
        return Some(Problem.finding(Code::CertificateNotYetValid, nodes, message, help));
    }
    let notice_s = EXPIRY_NOTICE_S.min(info.expires_s.saturating_sub(info.valid_from_s) / 6);
    let (subject, help) = match (info.role.as_str(), file.is_empty()) {
        ("ca", true) => (
            "the cluster's CA".to_owned(),
            "replace it with `hstore-server tls rotate-ca`",
        ),
        (_, true) => (
            format!("the certificate of {names}, which is overdue for automatic renewal,"),
            "check the node's log and its clock",
        ),
        (role, false) => (
            format!(
                "the {} certificate in {file} on {names}",
                role.replace("ca", "CA")
            ),
            "replace the file; the node reloads it without a restart",
        ),
    };
    let left_s = info.expires_s.saturating_sub(now_s);
    let span = text::duration(left_s.unsigned_abs().saturating_mul(1000));
    if left_s < 0 {
        let message = format!("{subject} expired {span} ago");
        return Some(Outage.finding(Code::CertificateExpired, nodes, message, help));
    }
    let message = format!("{subject} expires in {span}");
    (left_s < notice_s).then(|| Problem.finding(Code::CertificateExpiring, nodes, message, help))
}

fn check_transitions(facts: &Facts, findings: &mut Vec<Finding>) {
    let nodes_with = |test: fn(&GetTrustResponse) -> bool| -> Vec<&str> {
        let matches = |node: &&NodeFacts| node.trust.as_ref().is_some_and(test);
        facts
            .nodes
            .iter()
            .filter(matches)
            .map(|node| &node.name[..])
            .collect()
    };
    let rotating = nodes_with(|trust| trust.rotating);
    if !rotating.is_empty() {
        let message = "a CA rotation is unfinished: the previous CA is still trusted";
        let help =
            "issue new credentials to the clients, then run `hstore-server tls rotate-ca --finish`";
        findings.push(Problem.finding(Code::CaRotation, &rotating, message, help));
    }
    let optional =
        nodes_with(|trust| !matches!(trust.mode(), TlsMode::Unspecified | TlsMode::Required));
    if !optional.is_empty() {
        let message = format!(
            "the move to TLS is unfinished: plaintext is still accepted by {}",
            optional.join(", ")
        );
        let help = "complete `hstore-server tls enable`, move the clients to TLS, then run \
                    `hstore-server tls require`";
        findings.push(Problem.finding(Code::TlsOptional, &optional, message, help));
    }
}

fn check_reported_problems(facts: &Facts, findings: &mut Vec<Finding>) {
    if facts.nodes.iter().any(|node| node.security.ca_exposed) {
        let message = "a member that was removed or replaced had the key of the CA, which stays on its disk unless it learned of its removal";
        let help = "replace the CA with `hstore-server tls rotate-ca`, and finish the rotation";
        findings.push(Problem.finding(Code::CaExposed, &[], message, help));
    }
    for NodeFacts { name, security, .. } in &facts.nodes {
        for error in &security.revocation_list_errors {
            let message = format!("{name} cannot use a revocation list: {error}");
            let help = "replace the file; the node reloads it without a restart";
            findings.push(Problem.finding(Code::RevocationList, &[name], message, help));
        }
        let error = &security.audit_log_error;
        if !error.is_empty() {
            let message = format!("{name} cannot write its audit log: {error}");
            let help = "check the free space and the permissions of audit/ in its data directory";
            findings.push(Problem.finding(Code::AuditLog, &[name], message, help));
        }
    }
}

fn check_clusters(facts: &Facts, findings: &mut Vec<Finding>) {
    let mut clusters: BTreeMap<(u64, &str), Vec<&str>> = BTreeMap::new();
    let mut trusts = facts.nodes.iter().filter_map(|node| node.trust.as_ref());
    let has_own_ca = trusts.any(|trust| trust.version > 0);
    for endpoint in &facts.endpoints {
        let address = &endpoint.address;
        match &endpoint.identity {
            // A node that is waiting to join has no cluster yet.
            Ok(identity) if identity.cluster_id == 0 => {}
            Ok(identity) => {
                let cluster = (identity.cluster_id, identity.cluster_name.as_str());
                clusters.entry(cluster).or_default().push(address);
            }
            // Members get their own findings.
            Err(_) if facts.nodes.iter().any(|node| node.address == *address) => {}
            // Every member of a cluster with its own CA has a certificate from that CA.
            Err(reason) if has_own_ca && reason.typed_cause() == Some(Cause::UnknownCa) => {
                let message = format!("{address} belongs to another cluster, which has another CA");
                findings.push(Outage.finding(Code::SeveralClusters, &[], message, SPLIT_HELP));
            }
            Err(reason) => findings.push(handshake_failed(address, reason)),
        }
    }
    if clusters.len() > 1 {
        let groups = clusters.iter().map(|((id, name), addresses)| {
            format!("{name} ({id:016x}) at {}", addresses.join(", "))
        });
        let message = format!(
            "the hosts belong to {} clusters with separate data: {}",
            clusters.len(),
            groups.collect::<Vec<_>>().join("; ")
        );
        findings.push(Outage.finding(Code::SeveralClusters, &[], message, SPLIT_HELP));
    }
    for node in facts
        .nodes
        .iter()
        .filter(|node| !node.foreign_seeds.is_empty())
    {
        let name = &node.name;
        let seeds = node.foreign_seeds.join("; ");
        let message =
            format!("{name} has seeds or former members that belong to another cluster: {seeds}");
        findings.push(Outage.finding(Code::SeveralClusters, &[name], message, SPLIT_HELP));
    }
}
