//! Differential test against etcd. Runs the same cases on both servers over raw gRPC, and compares
//! responses field by field and errors by code and message.
//!
//! The cases are in `cases/`, in the language defined by `script.rs`. Messages are encoded through
//! reflection, so a new RPC needs cases but no code. Known differences are read from the table in
//! `docs/etcd-compatibility.md`.
//!
//! Invariants:
//! - Every etcd RPC that hstore serves, and every field of its request, is used by a case.
//! - An unlisted difference fails the test, as does a listed one that no longer occurs.
//! - Without an etcd binary the test reports "not run", and fails in CI.
#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "process tests use real clocks and threads, and fail by panicking"
)]

mod differences;
mod http;
mod permissions;
mod protos;
mod response;
mod rpc;
mod run;
mod script;
mod servers;

use std::path::Path;

use differences::KnownDifferences;
use protos::Protos;
use response::Transcript;
use script::Case;
use servers::Server;

const CASES_MIN: usize = 300;

#[test]
fn responses_match_etcd() {
    let oracles = servers::oracles();
    if oracles.is_empty() {
        return;
    }
    let protos = Protos::load();
    let cases = script::load_all(&protos);
    protos.assert_all_methods_covered(&cases);
    protos.assert_all_fields_covered(&cases);
    let runtime = hstore_harness::runtime().unwrap();
    let _guard = runtime.enter();
    let mut known = KnownDifferences::read(Path::new(differences::DOC_PATH));
    let mut observed = Vec::new();
    let mut responses = 0;
    for group in cases.chunk_by(Case::shares_servers) {
        let servers = servers::start(&oracles);
        let transcripts = runtime.block_on(run_on_all(&protos, group, &servers));
        let (ours, theirs) = transcripts
            .split_first()
            .expect("hstore is the first server");
        for (server, theirs) in servers[1..].iter().zip(theirs) {
            for ((case, ours), theirs) in group.iter().zip(ours).zip(theirs) {
                responses += ours.len();
                observed.extend(differences::compare(case, &server.name, ours, theirs));
            }
        }
    }
    let names: Vec<_> = oracles.iter().map(|oracle| oracle.name.as_str()).collect();
    println!(
        "{} cases, {responses} responses compared with {}; {} differences, {} kinds listed",
        cases.len(),
        names.join(" and "),
        observed.len(),
        known.len()
    );
    let unknown = known.find_unlisted(&observed);
    for difference in &unknown {
        eprintln!("{difference}\n");
    }
    let obsolete = known.unseen(&names);
    for (oracle, line) in &obsolete {
        eprintln!(
            "{oracle} does not differ here; update this row of {}: {line}",
            differences::DOC_PATH
        );
    }
    assert!(
        unknown.is_empty(),
        "{} differences are not listed",
        unknown.len()
    );
    assert!(
        obsolete.is_empty(),
        "{} listed differences no longer occur",
        obsolete.len()
    );
    assert!(cases.len() >= CASES_MIN, "only {} cases", cases.len());
}

/// Returns the transcripts of `cases` for each server, hstore first.
async fn run_on_all(protos: &Protos, cases: &[Case], servers: &[Server]) -> Vec<Vec<Transcript>> {
    let all = servers.iter().map(|server| run_on(protos, cases, server));
    futures::future::join_all(all).await
}

async fn run_on(protos: &Protos, cases: &[Case], server: &Server) -> Vec<Transcript> {
    let mut transcripts = Vec::new();
    for case in cases {
        transcripts.push(run::case(protos, case, server).await);
    }
    transcripts
}
