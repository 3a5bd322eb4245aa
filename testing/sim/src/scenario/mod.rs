//! Named scenarios. Each derives a plan from a seed.

/// Lists scenarios, each with a template, an optional adjustment of its plan, and a description.
macro_rules! scenarios {
    ($($template:expr $(=> $adjust:path)?, $description:literal;)*) => {
        vec![$(Scenario {
            name: $template.name,
            about: $description,
            plan: |seed| {
                let plan = $template.plan(seed);
                $(let plan = $adjust(plan);)?
                plan
            },
        }),*]
    };
}

mod auth_quota;
mod changes;
mod deferred_syncs;
mod disks;
mod etcd_bugs;
mod gryadka;
mod learners;
mod locks;
mod partial_failures;
mod renewals;
mod repair;
mod scripted;
mod segments;
mod settings;
mod split_reads;
mod swarm;
mod template;
mod unequal_links;

use crate::plan::Plan;

/// The name of the default scenario.
pub const DEFAULT: &str = "swarm";

/// A named generator of plans.
pub struct Scenario {
    /// The name used on the command line.
    pub name: &'static str,
    /// A one-line description.
    pub about: &'static str,
    /// Derives a plan from a seed.
    pub plan: fn(u64) -> Plan,
}

/// Returns all scenarios.
pub fn all() -> Vec<Scenario> {
    let mut all = Vec::from(swarm::all());
    all.extend(gryadka::all());
    all.extend(etcd_bugs::all());
    all.push(locks::scenario());
    all.extend(auth_quota::all());
    all.push(settings::scenario());
    all.push(split_reads::scenario());
    all.push(changes::scenario());
    all.push(renewals::scenario());
    all.push(repair::scenario());
    all.push(disks::scenario());
    all.push(segments::scenario());
    all.push(deferred_syncs::scenario());
    all.push(partial_failures::scenario());
    all.push(learners::scenario());
    all.push(unequal_links::scenario());
    all.extend(scripted::all());
    all
}

/// Looks up a scenario by name.
pub fn find(name: &str) -> Option<Scenario> {
    all().into_iter().find(|scenario| scenario.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn scenarios_have_unique_names_and_deterministic_plans() {
        let names: BTreeSet<&str> = all().iter().map(|scenario| scenario.name).collect();
        assert_eq!(names.len(), all().len());
        assert_eq!(all().len(), 2 + 12 + 19 + 2 + 18);
        for scenario in all() {
            let one = (scenario.plan)(7);
            let two = (scenario.plan)(7);
            assert_eq!(one.strikes, two.strikes);
            assert_eq!(one.scenario, scenario.name);
            let is_scripted = scripted::all().iter().any(|it| it.name == scenario.name);
            assert_eq!(one.strikes.is_empty(), is_scripted, "{}", scenario.name);
        }
    }
}
