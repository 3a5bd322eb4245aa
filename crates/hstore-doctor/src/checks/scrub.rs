//! Reports the damage that each node's last scrub found, and its recent self-replacements.

use crate::Severity::{Note, Problem};
use crate::{Code, Finding, NodeFacts};

pub(super) fn check(node: &NodeFacts, findings: &mut Vec<Finding>) {
    let name = node.name.as_str();
    for damage in node.scrub.iter().flat_map(|scrub| &scrub.damage) {
        let description = &damage.description;
        let action = &damage.action;
        findings.push(if damage.component == "member" {
            let message =
                format!("{name} replaced itself within the last day: {description} ({action})");
            let help = "check the node's disk and memory; delete the old files unless the message says \
                        that only they have some writes";
            Note.finding(Code::SelfReplaced, &[name], message, help)
        } else if damage.repaired {
            let message = format!("{name} repaired damage: {description} ({action})");
            let help = "check the node's disk and memory; `hstore-cli scrub` clears this note";
            Note.finding(Code::DamageRepaired, &[name], message, help)
        } else {
            let message = format!("{name} has unrepaired damage: {description} ({action})");
            let help = "remove the cause that the message names, then run `hstore-cli scrub`";
            Problem.finding(Code::Damaged, &[name], message, help)
        });
    }
}
