//! Checks that each member's client address can lead to that member from another host.

use std::collections::{BTreeMap, BTreeSet};

use hstore_client::Address;

use crate::facts::Facts;
use crate::finding::Severity::{Note, Problem};
use crate::finding::{Code, Finding};

pub(super) const HELP: &str = "give each member an address of its own that other hosts can reach, with \
                    --listen and --advertise, or --listen-client-urls and --advertise-client-urls";

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    let rows = facts.cluster.iter().flat_map(|cluster| &cluster.members);
    let mut names = BTreeMap::<Address, BTreeSet<&str>>::new();
    for member in rows.flat_map(|row| &row.member) {
        if let Ok(address) = member.client_address.parse() {
            // A member that is replacing itself is listed twice under one name.
            names.entry(address).or_default().insert(&member.name);
        }
    }
    for (address, names) in names {
        let names = Vec::from_iter(names);
        let list = names.join(", ");
        if names.len() > 1 {
            let message = format!("{list} advertise the same client address, {address}");
            findings.push(Problem.finding(Code::SharedAddress, &names, message, HELP));
        } else if (address.is_loopback() || address.is_unspecified()) && spans_hosts(facts) {
            let message = format!("{list} advertises {address}, which works only on its own host");
            findings.push(Note.finding(Code::LoopbackAddress, &names, message, HELP));
        }
    }
}

/// Returns whether the peer addresses name more than one host.
pub(super) fn spans_hosts(facts: &Facts) -> bool {
    let rows = facts.cluster.iter().flat_map(|cluster| &cluster.members);
    let peers = rows.filter_map(|row| row.member.as_ref()?.peer_address.parse::<Address>().ok());
    let hosts = peers
        .filter(|it| !it.is_loopback())
        .map(|it| it.host().to_owned());
    hosts.collect::<BTreeSet<_>>().len() > 1
}
