//! The progress of a takeover from etcd.

use std::collections::BTreeSet;

use hstore_doctor::{Takeover, TakeoverPhase};

use super::text::{Kind, TextEncoder, escape};

pub(super) fn write(takeover: &Takeover, text: &mut TextEncoder) {
    let name = "hstore_takeover_phase";
    text.family(
        name,
        Kind::Gauge,
        "1 for the current phase of the takeover.",
    );
    for phase in TakeoverPhase::ALL {
        text.sample(
            name,
            &[("phase", phase.as_str())],
            u8::from(phase == takeover.phase),
        );
    }
    let name = "hstore_takeover_member_on_etcd";
    text.family(name, Kind::Gauge, "A member that does not run hstore yet.");
    // Members that have never started share the empty name, and a series must be unique.
    for member in takeover.on_etcd.iter().collect::<BTreeSet<_>>() {
        text.sample(name, &[("member", &escape(member))], 1);
    }
    let name = "hstore_takeover_info";
    text.family(name, Kind::Gauge, "The operator's next step.");
    text.sample(name, &[("next_step", &escape(&takeover.next_step))], 1);
    text.gauge(
        "hstore_takeover_voters",
        "Voters of the etcd cluster.",
        takeover.voters,
    );
    text.gauge(
        "hstore_takeover_tolerated_failures",
        "Members that can fail before writes stop.",
        takeover.tolerated_failures,
    );
    text.gauge(
        "hstore_takeover_problem",
        "Whether the takeover needs attention. Run hstore-cli doctor.",
        u8::from(takeover.problem.is_some()),
    );
}
