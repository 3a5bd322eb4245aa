//! Checks single decisions of a bootstrap and the reasons that they give.

use crate::discovery::Candidate;
use crate::discovery::bootstrap::{Agreement, Decision, SeedResult};
use hstore_proto::hstore::v1::ProbeResponse;

fn empty(incarnation: u64) -> ProbeResponse {
    ProbeResponse {
        incarnation,
        cluster_name: "prod".to_owned(),
        bootstrap_expect: 3,
        observed: vec![1, 2, 3],
        ..ProbeResponse::default()
    }
}

fn member(cluster_id: u64, name: &str) -> ProbeResponse {
    ProbeResponse {
        cluster_id,
        cluster_name: name.to_owned(),
        ..empty(9)
    }
}

/// Returns the second decision of a node whose seeds a, b, ... respond the same way twice.
fn decide(own: u64, expect: u32, seeds: &[Option<ProbeResponse>]) -> Decision {
    let result = |(name, response): (char, &Option<ProbeResponse>)| SeedResult {
        seed: name.to_string(),
        responses: response.iter().cloned().collect(),
    };
    let round: Vec<SeedResult> = ('a'..).zip(seeds).map(result).collect();
    let mut agreement = Agreement::new(own, expect, "prod".to_owned());
    agreement.round(&round);
    agreement.round(&round)
}

#[test]
fn lowest_node_founds_whether_or_not_it_is_a_seed() {
    let all = [1, 2, 3, 3].map(|incarnation| Some(empty(incarnation)));
    assert_eq!(decide(1, 3, &all), Decision::Found);
    assert_eq!(decide(1, 3, &all[1..]), Decision::Found);
    let waiting = Decision::Wait("waiting for a to found the cluster".to_owned());
    assert_eq!(decide(2, 3, &all), waiting);
}

#[test]
fn reasons_name_the_seed_that_prevents_a_bootstrap() {
    let changed = |change: fn(&mut ProbeResponse)| {
        let mut response = empty(3);
        change(&mut response);
        Some(response)
    };
    for (response, expected) in [
        (None, "no response from b"),
        (Some(empty(2)), "found 2 of 3"),
        (changed(|node| node.bootstrap_expect = 5), "b expects 5"),
        (
            changed(|node| node.cluster_name.clear()),
            "b expects cluster",
        ),
        (
            changed(|node| node.observed[2] = 4),
            "waiting for b to find",
        ),
    ] {
        let decision = decide(1, 3, &[Some(empty(2)), response]);
        let matches = matches!(&decision, Decision::Wait(reason) if reason.contains(expected));
        assert!(matches, "{expected}: {decision:?}");
    }
}

#[test]
fn node_with_a_silent_seed_confirms_nothing() {
    let mut round = vec![SeedResult {
        seed: "a".to_owned(),
        responses: vec![empty(1), empty(3)],
    }];
    let mut agreement = Agreement::new(2, 3, "prod".to_owned());
    agreement.round(&round);
    assert_eq!(agreement.observed(), [1, 2, 3]);
    round.push(SeedResult::default());
    agreement.round(&round);
    assert!(agreement.observed().is_empty());
}

#[test]
fn only_a_single_cluster_with_the_expected_name_is_joined() {
    let prod = Some(member(7, "prod"));
    let join = Decision::Join(vec![member(7, "prod")]);
    assert_eq!(decide(1, 3, &[None, Some(empty(2)), prod.clone()]), join);
    assert_eq!(decide(1, 1, std::slice::from_ref(&prod)), join);
    for seeds in [
        [prod, Some(member(8, "prod"))],
        [None, Some(member(7, "test"))],
    ] {
        assert!(matches!(decide(1, 3, &seeds), Decision::Conflict(_)));
    }
}

#[test]
fn single_node_founds_at_once_unless_a_seed_is_silent() {
    let mut agreement = Agreement::new(1, 1, String::new());
    assert_eq!(agreement.round(&[]), Decision::Found);
    assert_eq!(decide(1, 1, &[Some(empty(1))]), Decision::Found);
    assert!(matches!(decide(1, 1, &[None]), Decision::Wait(_)));
}

#[test]
fn node_that_expects_no_nodes_only_joins() {
    for seeds in [&[][..], &[None], &[Some(empty(1))], &[Some(empty(2))]] {
        assert!(matches!(decide(1, 0, seeds), Decision::Wait(_)));
    }
    let seeds = [None, Some(member(7, "prod"))];
    assert_eq!(
        decide(1, 0, &seeds),
        Decision::Join(vec![member(7, "prod")])
    );
}

#[test]
fn every_address_of_a_name_must_respond_except_in_an_unused_family() {
    let silent = |probes: &[(&str, bool)]| {
        let probe = |(address, responds): &(&str, bool)| {
            let host = "db:1".to_owned();
            let address = address.parse().expect("a socket address");
            (Candidate { host, address }, responds.then(|| empty(1)))
        };
        let results = SeedResult::per_address("db", &probes.iter().map(probe).collect::<Vec<_>>());
        let silent = results.into_iter().filter(|seed| seed.responses.is_empty());
        silent.map(|result| result.seed).collect::<Vec<_>>()
    };
    let probes = [
        ("10.0.0.1:1", true),
        ("10.0.0.2:1", false),
        ("[::1]:1", false),
    ];
    assert_eq!(silent(&probes), ["db:1 (10.0.0.2:1)"]);
    assert_eq!(silent(&probes[1..]).len(), 2);
    assert_eq!(silent(&[]), ["db"]);
}
