//! Names the requests that the running etcd accepts and hstore refuses. A takeover is also an
//! upgrade to etcd's newest rules.

use super::report::Report;

const NEVER: u32 = u32::MAX;

struct Change {
    /// The first patch releases of 3.4, 3.5, 3.6 and later versions that behave as hstore does.
    since: [u32; 4],
    needs_auth: bool,
    text: &'static str,
}

const CHANGES: [Change; 11] = [
    Change {
        since: [42, 28, 9, 0],
        needs_auth: true,
        text: "MemberList, Status, Alarm and lease requests will need a login. Patroni up to \
               4.1.0 lists the members before it logs in, and will not start; upgrade it first",
    },
    Change {
        since: [42, 28, 9, 0],
        needs_auth: true,
        text: "renewing a lease will need permission to write its keys, and listing the leases \
               permission to read the keys of all",
    },
    Change {
        since: [42, 28, 9, 0],
        needs_auth: true,
        text: "Compact will need the root role. If a restricted client such as kube-apiserver \
               compacts, set --auto-compaction-retention",
    },
    Change {
        since: [44, 30, 11, 0],
        needs_auth: true,
        text: "nested transactions, and puts in transactions that return a value or use a lease, \
               will need permission for all keys involved",
    },
    Change {
        since: [26, 9, 0, 0],
        needs_auth: true,
        text: "listing the keys of a lease will need permission to read them",
    },
    Change {
        since: [25, 8, 0, 0],
        needs_auth: true,
        text: "a permission with an empty range will be refused",
    },
    Change {
        since: [NEVER, 33, 14, 0],
        needs_auth: true,
        text: "a watch from one key onward will need permission for that whole range",
    },
    Change {
        since: [NEVER; 4],
        needs_auth: true,
        text: "an open watch will end when its password or permission changes; etcdctl does not \
               resume it",
    },
    Change {
        since: [NEVER, NEVER, 0, 0],
        needs_auth: false,
        text: "there is no v2 API, which Patroni's `etcd` section uses",
    },
    Change {
        since: [NEVER, NEVER, 0, 0],
        needs_auth: false,
        text: "an invalid sort order and a negative watch revision will be errors",
    },
    Change {
        since: [NEVER, 0, 0, 0],
        needs_auth: false,
        text: "the JSON gateway will report a failed precondition as 400, not 412",
    },
];

pub(super) fn check(versions: &[String], has_auth: bool, report: &mut Report) {
    for change in CHANGES.iter().filter(|it| has_auth || !it.needs_auth) {
        if let Some(version) = versions.iter().find(|it| change.affects(it)) {
            report.warn(
                "upgrade",
                format!("unlike in etcd {version}, {}", change.text),
            );
        }
    }
    report.skip(
        "upgrade",
        "the limits and the other differences in the manual's page on etcd compatibility",
    );
}

impl Change {
    /// A version that cannot be parsed is affected.
    fn affects(&self, version: &str) -> bool {
        let numbers: Vec<u32> = version
            .split(['.', '-', '+'])
            .map_while(|it| it.parse().ok())
            .collect();
        match numbers[..] {
            [3, minor @ (4..), patch, ..] => patch < self.since[minor.min(7) as usize - 4],
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_affects_only_earlier_releases_of_each_series() {
        for version in [
            "3.3.99",
            "3.4.41",
            "3.5.16",
            "3.5.9",
            "3.6.0-rc.9",
            "unknown",
        ] {
            assert!(CHANGES[0].affects(version), "{version}");
        }
        for version in [
            "3.4.42",
            "3.5.28",
            "3.5.30+build",
            "3.6.10",
            "3.7.0",
            "3.10.1",
        ] {
            assert!(!CHANGES[0].affects(version), "{version}");
        }
    }
}
