//! Tracks the cluster settings that are expected but missing: the `backup` that a restore has turned
//! off, and the settings that a node has variables for.
//!
//! The evidence is stored in options that are not settings. It therefore reaches every member and
//! every snapshot, and needs no format of its own.
//!
//! Invariant: a setting that a user has set or unset is not missing.

use std::collections::BTreeMap;

use hstore_core::machine::Machine;
use hstore_core::options::{Options, STOPPED_BACKUP, SetOption, UNSET_PREFIX};

use super::options::{AUDIT_PREFIXES, AUDIT_READ_PREFIXES, BACKUP, BACKUP_RECIPIENTS, OFF};

/// A setting that the cluster lacks, although nobody has decided against it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Missing {
    /// A restore has turned off the backup to this location.
    Backup(String),
    /// This node has a variable for the setting with this name.
    Variable(&'static str),
}

/// Returns the missing settings. `variables` names the settings that this node has variables for.
pub fn missing(options: &Options, variables: &[&'static str]) -> Vec<Missing> {
    let is_undecided =
        |name: &str| options.get(name).is_none() && options.get(&unset_marker(name)).is_none();
    // A node of release 0.5.0 sets `backup` without removing the location.
    let stopped = options
        .get(STOPPED_BACKUP)
        .filter(|_| is_undecided(BACKUP.name));
    let is_stopped = |name: &str| name == BACKUP.name && stopped.is_some();
    let variables = variables
        .iter()
        .copied()
        .filter(|name| is_undecided(name) && !is_stopped(name));
    let backup = stopped.map(|location| Missing::Backup(location.to_owned()));
    let all = backup.into_iter().chain(variables.map(Missing::Variable));
    all.collect()
}

/// Turns the backup of a restored state off, because the old cluster may still use its location.
/// Returns that location, also if an earlier restore has turned it off. `backup` is then missing.
pub fn stop_backup(machine: &mut Machine) -> Option<String> {
    let options = machine.options();
    let location = options.get(BACKUP.name).or(options.get(STOPPED_BACKUP));
    let location = location.filter(|it| *it != OFF)?.to_owned();
    machine.clear_option(BACKUP.name);
    machine.clear_option(&unset_marker(BACKUP.name));
    machine.set_initial_option(STOPPED_BACKUP, location.clone());
    Some(location)
}

/// Gives a restored state the encryption and the audit that were turned on only `later`. Returns
/// the names of those settings.
pub fn keep_protections(machine: &mut Machine, later: &Options) -> Vec<&'static str> {
    let mut kept = Vec::new();
    for name in [
        BACKUP_RECIPIENTS.name,
        AUDIT_PREFIXES.name,
        AUDIT_READ_PREFIXES.name,
    ] {
        let is_off = machine.options().get(name).is_none_or(|it| it == OFF);
        if let Some(value) = later.get(name).filter(|it| is_off && *it != OFF) {
            machine.set_initial_option(name, value.to_owned());
            kept.push(name);
        }
    }
    kept
}

/// Returns the changes that give a new cluster its initial `values`.
///
/// A restored value stays, because it may have replaced the one in the variable, as a new key does.
/// A restored `off` yields, so that the new cluster has each protection that it was started with.
pub fn initial_changes(options: &Options, values: &BTreeMap<String, String>) -> Vec<SetOption> {
    let is_free = |name: &str| options.get(name).is_none_or(|value| value == OFF);
    let changes = values.iter().filter(|(name, _)| is_free(name));
    let changes = changes.map(|(name, value)| SetOption {
        name: name.clone(),
        value: Some(value.clone()),
    });
    with_evidence(changes.collect(), |_name| true)
}

/// Adds to `changes` those that keep the changed settings from counting as missing. An unset is
/// recorded only if `records_unset` accepts the name of its setting.
pub fn with_evidence(
    mut changes: Vec<SetOption>,
    records_unset: impl Fn(&str) -> bool,
) -> Vec<SetOption> {
    let mut evidence = Vec::new();
    for SetOption { name, value } in &changes {
        if value.is_some() || records_unset(name) {
            evidence.push(SetOption {
                name: unset_marker(name),
                value: value.is_none().then(|| "true".to_owned()),
            });
        }
        if name == BACKUP.name {
            evidence.push(SetOption {
                name: STOPPED_BACKUP.to_owned(),
                value: None,
            });
        }
    }
    changes.extend(evidence);
    changes
}

fn unset_marker(name: &str) -> String {
    format!("{UNSET_PREFIX}{name}")
}

#[cfg(test)]
mod tests {
    use hstore_core::options::OPTIONS_MAX;

    use super::*;
    use crate::dynamic_settings::options::OPTIONS;

    fn machine(options: &[(&str, &str)]) -> Machine {
        let mut machine = Machine::default();
        for (name, value) in options {
            machine.set_initial_option(name, (*value).to_owned());
        }
        machine
    }

    #[test]
    fn backup_is_missing_after_a_restore_unless_it_was_off() {
        for (options, expected) in [
            (&[][..], None),
            (&[("backup", "off")], None),
            (&[("backup", "/a")], Some("/a")),
            (&[(STOPPED_BACKUP, "/a")], Some("/a")),
            // Release 0.5.0 has made the last change.
            (&[(STOPPED_BACKUP, "/a"), ("backup", "off")], None),
            (&[(STOPPED_BACKUP, "/a"), ("backup", "/b")], Some("/b")),
            (&[("unset:backup", "true"), ("backup", "/b")], Some("/b")),
        ] {
            let mut machine = machine(options);
            assert_eq!(stop_backup(&mut machine).as_deref(), expected);
            assert_eq!(machine.options().get("backup").unwrap_or(OFF), OFF);
            let expected = Vec::from_iter(expected.map(|it| Missing::Backup(it.to_owned())));
            assert_eq!(missing(machine.options(), &[]), expected, "{options:?}");
        }
    }

    #[test]
    fn initial_value_replaces_only_a_restored_off() {
        let restored = machine(&[("a", "restored"), ("b", OFF), ("unset:c", "true")]);
        let values = ["a", "b", "c", "d"].map(|name| (name.to_owned(), "new".to_owned()));
        let changes = initial_changes(restored.options(), &values.into());
        let set = changes.iter().filter(|it| it.value.is_some());
        assert!(set.map(|it| it.name.as_str()).eq(["b", "c", "d"]));
    }

    #[test]
    fn all_settings_can_change_in_one_command() {
        let all = OPTIONS.iter().map(|option| SetOption {
            name: option.name.to_owned(),
            value: None,
        });
        let changes = with_evidence(all.collect(), |_name| true);
        assert!(changes.len() <= OPTIONS_MAX && changes.iter().all(SetOption::is_valid));
    }
}
