//! Reports the names in `leader-priority` that belong to no member.

use crate::Severity::Note;
use crate::{Code, Facts, Finding};

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    let mut settings = facts.nodes.iter().flat_map(|node| &node.settings);
    let Some(priorities) = settings.find(|it| it.key == "leader-priority") else {
        return;
    };
    let rows = || facts.cluster.iter().flat_map(|cluster| &cluster.members);
    let members = || rows().filter_map(|row| row.member.as_ref());
    let items = priorities.value.split(',');
    for (name, _priority) in items.filter_map(|item| item.split_once('=')) {
        if facts.nodes.iter().all(|node| node.name != name)
            && members().all(|it| it.started_as != name)
        {
            let message = format!("leader-priority names {name}, which is not a member");
            let help = "unless it will join, correct the list with `hstore-server config set \
                        leader-priority LIST`";
            findings.push(Note.finding(Code::LeaderPriority, &[], message, help));
        }
    }
}
