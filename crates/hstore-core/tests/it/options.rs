//! Tests for the named options.

use hstore_core::auth::AuthRefusal;
use hstore_core::command::{Command, Proposal};
use hstore_core::id::NodeId;
use hstore_core::options::{ChangeOptions, OPTION_VALUE_BYTES_MAX, OPTIONS_MAX, SetOption};
use hstore_core::outcome::Refusal;
use hstore_core::settings::{ChangeSettings, SettingChange, SettingValue, SettingsVersion};

use crate::common::*;

pub(crate) fn change_options(
    expected: Option<u64>,
    changes: Vec<SettingChange>,
    options: &[(&str, Option<&str>)],
) -> Proposal {
    let options = options.iter().map(|(name, value)| SetOption {
        name: (*name).to_owned(),
        value: value.map(str::to_owned),
    });
    let expected = expected.map(SettingsVersion);
    proposal(Command::ChangeOptions(ChangeOptions {
        settings: ChangeSettings { expected, changes },
        options: options.collect(),
    }))
}

fn set(name: &str, value: Option<&str>) -> Proposal {
    change_options(None, Vec::new(), &[(name, value)])
}

#[test]
fn options_share_the_settings_version() {
    let mut store = Store::default();
    assert_eq!(store.apply_versioned(&set("a", Some("1"))), Ok(1));
    assert_eq!(store.apply_versioned(&set("b", Some("2"))), Ok(2));
    assert_eq!(store.apply_versioned(&set("a", Some("1"))), Ok(2));
    let stale = change_options(Some(1), Vec::new(), &[("a", None)]);
    let version = SettingsVersion(2);
    assert_eq!(
        store.apply_versioned(&stale),
        Err(Refusal::SettingsChanged { version })
    );
    assert_eq!(store.apply_versioned(&set("b", None)), Ok(3));
    store.restart();
    let options = store.machine.options();
    assert_eq!(options.iter().collect::<Vec<_>>(), [("a", "1")]);
    assert_eq!(options.version("a"), Some(SettingsVersion(1)));
}

#[test]
fn options_and_settings_change_together_or_not_at_all() {
    let mut store = Store::default();
    let both = |node, name| {
        let setting = SettingChange::set(node, SettingValue::CacheBytes(1 << 30));
        change_options(None, vec![setting], &[(name, Some("1"))])
    };
    assert_eq!(
        store.apply_versioned(&both(None, "")),
        Err(Refusal::Malformed)
    );
    assert_eq!(
        store.apply_versioned(&both(Some(NodeId(9)), "a")),
        Err(Refusal::NoSuchNode)
    );
    assert_eq!(
        store.machine.settings(),
        Store::default().machine.settings()
    );
    assert_eq!(store.apply_versioned(&both(None, "a")), Ok(1));
    assert_eq!(store.machine.settings().iter().count(), 1);
    assert_eq!(store.machine.options().get("a"), Some("1"));
}

#[test]
fn options_are_bounded_and_need_root() {
    let mut store = Store::default();
    let largest = "x".repeat(OPTION_VALUE_BYTES_MAX);
    for number in 0..OPTIONS_MAX {
        store
            .apply_versioned(&set(&number.to_string(), Some(&largest)))
            .unwrap();
    }
    assert_eq!(
        store.apply_versioned(&set("more", Some(""))),
        Err(Refusal::TooManySettings)
    );
    assert_eq!(
        store.apply_versioned(&set("0", Some(&(largest + "x")))),
        Err(Refusal::Malformed)
    );
    assert!(store.apply_versioned(&set("0", Some("replaced"))).is_ok());
    store.enable_users();
    let unset = set("0", None).with(|p| p.principal = store.user("both"));
    assert_eq!(
        store.apply_versioned(&unset),
        Err(AuthRefusal::PermissionDenied.into())
    );
}

#[test]
fn restored_cluster_keeps_the_options_that_are_not_cleared() {
    let mut store = Store::default();
    let both = change_options(None, Vec::new(), &[("a", Some("1")), ("b", Some("2"))]);
    store.apply_versioned(&both).unwrap();
    let mut machine = store.machine.into_new_cluster(0, false).unwrap();
    machine.clear_option("a");
    assert_eq!(machine.options().iter().collect::<Vec<_>>(), [("b", "2")]);
}
