//! The startup decision for every combination of facts.

use hstore_client::v1::ClusterDescription;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, Incarnation, LogIndex, NodeId};

use super::*;

/// The values of each fact, in the order of the columns of `TABLE`.
const VALUES: [&[&str]; 8] = [
    &[
        "none", "drawn", "founding", "joining", "member", "restored", "etcd", "leaving", "lost",
        "mixed", "reset", "stray",
    ],
    &["none", "name", "id", "other"],
    &["none", "own", "other"],
    &["none", "own", "other"],
    &["no", "yes"],
    &["no", "yes"],
    &["no", "yes"],
    &["no", "yes"],
];

/// A cell lists the values that it matches, or is `*` for all. Exactly one row matches each case.
const TABLE: &str = "
    directory               --cluster    join      host     expect hosts etcd seeds decision
    none                    *            none      *        no     *     no   no    found
    none                    *            none      *        no     *     no   yes   wait for a cluster
    drawn                   *            none      *        no     *     no   no    refuse: no cluster
    drawn                   *            none      *        no     *     no   yes   wait for a cluster as before
    none                    *            none      *        yes    *     no   *     wait for 3
    drawn                   *            none      *        yes    *     no   *     wait for 3 as before
    none                    *            own,other *        *      *     no   *     join
    drawn                   *            own,other *        *      *     no   *     join as before
    founding,joining,member other        *         *        *      *     *    *     refuse: other name
    restored                other        *         *        *      *     no   *     refuse: other name
    founding,joining,member none,name,id other     *        *      *     *    *     refuse: other cluster
    restored                none,name,id other     *        *      *     no   *     refuse: other cluster
    founding,joining,member none,name,id none      other    *      *     *    *     refuse: other cluster
    restored                none,name,id none      other    *      *     no   *     refuse: other cluster
    founding,joining,member none,name,id own       *        *      *     *    *     continue join
    restored                none,name,id own       *        *      *     no   *     continue join
    joining                 none,name,id none      none,own *      yes   *    *     join recorded hosts
    joining                 none,name,id none      none,own *      no    *    *     resume
    founding,member         none,name,id none      none,own *      *     *    *     resume
    restored                none,name,id none      none,own *      *     no   *     resume
    none,drawn              *            *         *        *      *     yes  no    form
    none,drawn              *            *         *        *      *     yes  yes   refuse: seeds
    restored                *            *         *        *      *     yes  *     form
    etcd,leaving            *            *         *        *      *     yes  *     form
    etcd,leaving            *            *         *        *      *     no   *     refuse: flags
    lost                    *            *         *        *      *     *    *     refuse: lost
    mixed                   *            *         *        *      *     *    *     refuse: mixed
    reset                   *            *         *        *      *     yes  *     form
    reset                   *            *         *        *      *     no   *     refuse: reset
    stray                   *            *         *        *      *     *    *     refuse: stray";

const OWN: ClusterId = ClusterId(0xc1);
const OTHER: ClusterId = ClusterId(0xc2);

fn identity(stage: &str) -> Option<Identity> {
    let drawn = Identity::unassigned(Incarnation(7));
    let joining = drawn.clone().join(OWN, "blue".to_owned(), NodeId(2));
    match stage {
        "none" => None,
        "drawn" => Some(drawn),
        "founding" => Some(Identity::bootstrap(OWN, "blue".to_owned(), Incarnation(7))),
        "joining" => Some(joining),
        "member" => Some(joining.member(LogIndex(5))),
        _ => panic!("unknown stage {stage}"),
    }
}

/// Both clusters have the same name, as a restored cluster and its source do.
fn cluster(which: &str) -> Option<ClusterView> {
    let id = match which {
        "none" => return None,
        "own" => OWN,
        _ => OTHER,
    };
    Some(ClusterView {
        description: ClusterDescription {
            cluster_id: id.0,
            cluster_name: "blue".to_owned(),
            ..ClusterDescription::default()
        },
        nodes: Vec::new(),
        is_peer: false,
    })
}

/// Returns the decision for one value of each fact, in the words of `TABLE`.
fn decision(case: &[&str], is_replica: bool) -> String {
    let directory = match case[0] {
        "none" | "drawn" => Directory::Empty(identity(case[0])),
        "restored" => Directory::Restored(identity("member").unwrap()),
        "etcd" => Directory::Etcd,
        "leaving" => Directory::Leaving,
        "lost" => Directory::LostIdentity,
        "mixed" => Directory::Mixed,
        "reset" => Directory::Reset,
        "stray" => Directory::StrayMarker,
        stage => Directory::Member(identity(stage).unwrap()),
    };
    let join = cluster(case[2]);
    let host = cluster(case[3]);
    let wanted = match case[1] {
        "none" => None,
        "name" => Some("blue".to_owned()),
        "id" => Some(OWN.to_string()),
        _ => Some("green".to_owned()),
    };
    let facts = Facts {
        directory: &directory,
        has_etcd_flags: case[6] == "yes",
        is_replica,
        wanted_cluster: wanted.as_deref(),
        join_cluster: join.as_ref(),
        host_cluster: host.as_ref(),
        bootstrap_expect: (case[4] == "yes").then_some(3),
        has_seeds: case[7] == "yes",
        has_join_hosts: case[5] == "yes",
    };
    let reuse = |unassigned: Option<&Identity>| unassigned.map_or("", |_| " as before");
    match decide(facts) {
        Ok(Decision::Resume(_)) => "resume".to_owned(),
        Ok(Decision::Found) => "found".to_owned(),
        Ok(Decision::Join(Join::New { unassigned, .. })) => format!("join{}", reuse(unassigned)),
        Ok(Decision::Join(Join::Continue { .. })) => "continue join".to_owned(),
        Ok(Decision::Join(Join::Recorded(_))) => "join recorded hosts".to_owned(),
        Ok(Decision::Wait { expect, unassigned }) => {
            let expect = expect.map_or("a cluster".to_owned(), |count| count.to_string());
            format!("wait for {expect}{}", reuse(unassigned))
        }
        Ok(Decision::Form(_)) => "form".to_owned(),
        Err(Refusal::NeedsEtcdFlags) => "refuse: flags".to_owned(),
        Err(Refusal::SeedsWithEtcdFlags) => "refuse: seeds".to_owned(),
        Err(Refusal::LostIdentity) => "refuse: lost".to_owned(),
        Err(Refusal::ReplicaWouldVote) => "refuse: replica".to_owned(),
        Err(Refusal::OutdatedCluster) => "refuse: outdated".to_owned(),
        Err(Refusal::Mixed) => "refuse: mixed".to_owned(),
        Err(Refusal::Reset) => "refuse: reset".to_owned(),
        Err(Refusal::StrayMarker) => "refuse: stray".to_owned(),
        Err(Refusal::OtherName { .. }) => "refuse: other name".to_owned(),
        Err(Refusal::OtherCluster { .. }) => "refuse: other cluster".to_owned(),
        Err(Refusal::NoCluster) => "refuse: no cluster".to_owned(),
    }
}

fn all_cases() -> Vec<Vec<&'static str>> {
    VALUES.iter().fold(vec![Vec::new()], |cases, values| {
        let extend = |case: Vec<_>| {
            values
                .iter()
                .map(move |value| [&case[..], &[*value]].concat())
        };
        cases.into_iter().flat_map(extend).collect()
    })
}

#[test]
fn every_combination_of_facts_has_the_decision_in_the_table() {
    let lines = TABLE.trim().lines().skip(1);
    let rows: Vec<Vec<&str>> = lines.map(|row| row.split_whitespace().collect()).collect();
    let allows = |(value, cell): (&&str, &&str)| {
        *cell == "*" || cell.split(',').any(|listed| listed == *value)
    };
    for case in all_cases() {
        let matching = rows.iter().filter(|row| case.iter().zip(*row).all(allows));
        let expected: Vec<String> = matching.map(|row| row[VALUES.len()..].join(" ")).collect();
        assert_eq!(expected, [decision(&case, false)], "{case:?}");
        let may_found = ["found", "wait", "form"]
            .iter()
            .any(|word| expected[0].starts_with(word));
        let expected = if may_found {
            "refuse: replica"
        } else {
            &expected[0]
        };
        assert_eq!(decision(&case, true), expected, "{case:?}");
    }
}

#[test]
fn refusal_names_the_cause_and_the_remedy() {
    let own = &identity("member").unwrap();
    let other = &cluster("other").unwrap();
    let wanted = "green";
    for (refusal, code, cause, remedy) in [
        (
            Refusal::OtherName { own, wanted },
            ErrorCode::ClusterMismatch,
            "/data belongs to cluster blue (00000000000000c1), not to green",
            "use a different --data",
        ),
        (
            Refusal::OtherCluster { own, other },
            ErrorCode::ClusterMismatch,
            "/data belongs to cluster blue (00000000000000c1), not to blue (",
            "use a different --data",
        ),
        (
            Refusal::NoCluster,
            ErrorCode::DataUnusable,
            "/data: the data directory does not belong to a cluster yet",
            "--bootstrap-expect 1",
        ),
    ] {
        let error = refusal.into_error(Path::new("/data"));
        assert_eq!(error.code, code, "{error}");
        assert!(error.message().contains(cause), "{error}");
        assert!(error.hint_text().unwrap().contains(remedy), "{error:?}");
    }
}

#[test]
fn cluster_is_joined_only_if_no_member_is_older_than_the_previous_release() {
    for (version, is_refused) in [("0.4.0 (09ed54fa)", true), ("0.5.0", false), ("", false)] {
        let mut view = cluster("own").unwrap();
        view.description.members.resize_with(1, Default::default);
        version.clone_into(&mut view.description.members[0].version);
        let decision = decide(Facts {
            directory: &Directory::Empty(None),
            has_etcd_flags: false,
            is_replica: false,
            wanted_cluster: None,
            join_cluster: Some(&view),
            host_cluster: None,
            bootstrap_expect: None,
            has_seeds: false,
            has_join_hosts: false,
        });
        let found = matches!(decision, Err(Refusal::OutdatedCluster));
        assert_eq!(found, is_refused, "{version}");
    }
}
