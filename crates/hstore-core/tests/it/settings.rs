//! Tests for the invariants and encoding of replicated settings.

use bytes::Bytes;
use hstore_core::alarm::AlarmKind;
use hstore_core::auth::{AuthRefusal, Principal};
use hstore_core::command::Command;
use hstore_core::error::ErrorCode;
use hstore_core::id::{NodeId, Revision};
use hstore_core::limits::Limits;
use hstore_core::machine::Machine;
use hstore_core::outcome::{Refusal, Reply};
use hstore_core::settings::SettingViolation::{self, Misplaced, OutOfBounds, Twice};
use hstore_core::settings::{
    CHANGES_MAX, ChangeSettings, NODES_WITH_SETTINGS_MAX, NodeType, SettingChange, SettingKey,
    SettingValue, SettingsVersion,
};
use hstore_core::validate::Violation;

use crate::common::*;
use crate::golden;

fn change(expected: Option<u64>, changes: Vec<SettingChange>) -> Command {
    let expected = expected.map(SettingsVersion);
    Command::ChangeSettings(ChangeSettings { expected, changes })
}

impl Store {
    /// Applies the changes from their encoding and returns the new settings version.
    fn change(
        &mut self,
        expected: Option<u64>,
        changes: Vec<SettingChange>,
    ) -> Result<u64, Refusal> {
        let proposal = proposal(change(expected, changes)).with(|p| p.principal = Principal::Node);
        self.apply_versioned(&proposal)
    }

    fn setting(&self, node: u64, key: SettingKey) -> Option<SettingValue> {
        let setting = self.machine.settings().effective(NodeId(node), key)?;
        Some(setting.value.clone())
    }
}

fn cluster(value: SettingValue) -> SettingChange {
    SettingChange::set(None, value)
}

fn on_node(node: u64, value: SettingValue) -> SettingChange {
    SettingChange::set(Some(NodeId(node)), value)
}

fn name(name: &str) -> SettingValue {
    SettingValue::Name(name.into())
}

fn every_value() -> Vec<SettingChange> {
    vec![
        cluster(SettingValue::AutoCompaction {
            age_ms: Some(3_600_000),
            revisions: Some(1000),
        }),
        cluster(SettingValue::CacheBytes(1 << 26)),
        cluster(SettingValue::HeartbeatMs(250)),
        cluster(SettingValue::LogLevel("info,hstore_node=debug".into())),
        cluster(SettingValue::QuotaBytes(Some(1 << 30))),
        on_node(1, SettingValue::CacheBytes(1 << 20)),
        on_node(1, SettingValue::LogLevel("debug".into())),
        on_node(1, name("alpha")),
        on_node(1, SettingValue::QuotaBytes(None)),
        on_node(1, SettingValue::Type(NodeType::Learner)),
    ]
}

#[test]
fn node_setting_overrides_cluster_setting() {
    let mut store = Store::default();
    let cache = SettingValue::CacheBytes;
    assert_eq!(store.setting(1, SettingKey::CacheBytes), None);
    let set = vec![cluster(cache(1 << 26)), on_node(1, cache(1 << 27))];
    assert_eq!(store.change(None, set), Ok(1));
    assert_eq!(
        store.setting(1, SettingKey::CacheBytes),
        Some(cache(1 << 27))
    );
    assert_eq!(
        store.setting(2, SettingKey::CacheBytes),
        Some(cache(1 << 26))
    );
    let unset = SettingChange::unset(Some(NodeId(1)), SettingKey::CacheBytes);
    assert_eq!(store.change(None, vec![unset]), Ok(2));
    assert_eq!(
        store.setting(1, SettingKey::CacheBytes),
        Some(cache(1 << 26))
    );
}

#[test]
fn version_increments_only_on_actual_change() {
    let mut store = Store::default();
    let unset = SettingChange::unset(None, SettingKey::LogLevel);
    assert_eq!(store.change(None, vec![unset.clone()]), Ok(0));
    assert_eq!(store.change(None, every_value()), Ok(1));
    assert_eq!(store.change(None, every_value()), Ok(1));
    let heartbeat = cluster(SettingValue::HeartbeatMs(300));
    assert_eq!(store.change(None, vec![heartbeat]), Ok(2));
    let settings = store.machine.settings();
    let changed_at = |key| settings.get(None, key).unwrap().version.0;
    assert_eq!(changed_at(SettingKey::Heartbeat), 2);
    assert_eq!(changed_at(SettingKey::LogLevel), 1);
    assert_eq!(store.change(None, vec![unset]), Ok(3));
}

#[test]
fn change_with_stale_version_is_rejected() {
    let mut store = Store::default();
    let level = |level: &str| vec![cluster(SettingValue::LogLevel(level.into()))];
    assert_eq!(store.change(Some(0), level("debug")), Ok(1));
    let result = store.change(Some(0), level("trace"));
    let version = SettingsVersion(1);
    assert_eq!(result, Err(Refusal::SettingsChanged { version }));
    assert_eq!(result.unwrap_err().code(), ErrorCode::Conflict);
    assert_eq!(
        store.setting(1, SettingKey::LogLevel),
        Some(SettingValue::LogLevel("debug".into()))
    );
    assert_eq!(store.change(Some(1), level("trace")), Ok(2));
}

#[test]
fn rejected_change_is_not_partially_applied() {
    let mut store = Store::default();
    let valid = cluster(SettingValue::HeartbeatMs(50));
    let result = store.change(None, vec![valid, on_node(7, name("x"))]);
    assert_eq!(result, Err(Refusal::NoSuchNode));
    assert_eq!(result.unwrap_err().code(), ErrorCode::NodeNotFound);
    assert_eq!(store.machine.settings().version(), SettingsVersion(0));
    assert_eq!(store.setting(1, SettingKey::Heartbeat), None);
}

#[test]
fn node_names_are_unique() {
    let mut store = Store::default();
    let second = store.allocate(9, "");
    assert_eq!(store.change(None, vec![on_node(1, name("a"))]), Ok(1));
    let result = store.change(None, vec![on_node(second, name("a"))]);
    assert_eq!(result, Err(Refusal::NameTaken));
    assert_eq!(result.unwrap_err().code(), ErrorCode::InvalidConfig);
    // A single command may move a name from one node to another.
    let swapped = vec![on_node(1, name("b")), on_node(second, name("a"))];
    assert_eq!(store.change(None, swapped), Ok(2));
}

#[test]
fn number_of_nodes_with_overrides_is_limited() {
    let mut store = Store::default();
    store.apply_at(1_000_000, &proposal(allocate(9, "")));
    let cache = SettingValue::CacheBytes(1 << 20);
    let nodes: Vec<u64> = (1..=NODES_WITH_SETTINGS_MAX as u64).collect();
    for chunk in nodes.chunks(CHANGES_MAX) {
        let changes = chunk.iter().map(|node| on_node(*node, cache.clone()));
        store.change(None, changes.collect()).unwrap();
    }
    let one_more = || vec![on_node(5000, SettingValue::CacheBytes(1 << 20))];
    let result = store.change(None, one_more());
    assert_eq!(result, Err(Refusal::TooManySettings));
    assert_eq!(result.unwrap_err().code(), ErrorCode::Overloaded);
    let unsets = store.machine.settings().changes_to_clear(NodeId(3));
    assert_eq!(unsets.len(), 1);
    store.change(None, unsets).unwrap();
    store.change(None, one_more()).unwrap();
}

#[test]
fn invalid_changes_are_rejected_by_validation_and_on_apply() {
    use SettingKey::{AutoCompaction, CacheBytes, Heartbeat, LogLevel, Name, QuotaBytes, Type};
    let wrong_type = cluster(SettingValue::HeartbeatMs(100)).with(|c| c.key = CacheBytes);
    let retain = |age_ms, revisions| cluster(SettingValue::AutoCompaction { age_ms, revisions });
    let beat = |ms| cluster(SettingValue::HeartbeatMs(ms));
    let cache = |bytes| cluster(SettingValue::CacheBytes(bytes));
    let quota = |bytes| cluster(SettingValue::QuotaBytes(Some(bytes)));
    let level = |text: &str| cluster(SettingValue::LogLevel(text.into()));
    let many =
        (1..=CHANGES_MAX as u64 + 1).map(|node| on_node(node, SettingValue::QuotaBytes(None)));
    let table = [
        (vec![], SettingViolation::Nothing),
        (many.collect(), SettingViolation::TooMany),
        (vec![beat(100), beat(200)], Twice(Heartbeat)),
        (
            vec![on_node(1, SettingValue::HeartbeatMs(100))],
            Misplaced(Heartbeat),
        ),
        (vec![cluster(name("a"))], Misplaced(Name)),
        (
            vec![cluster(SettingValue::Type(NodeType::Voter))],
            Misplaced(Type),
        ),
        (
            vec![SettingChange::unset(None, SettingKey::Type)],
            Misplaced(Type),
        ),
        (vec![wrong_type], OutOfBounds(CacheBytes)),
        (vec![retain(Some(999), None)], OutOfBounds(AutoCompaction)),
        (vec![retain(None, Some(0))], OutOfBounds(AutoCompaction)),
        (vec![beat(9)], OutOfBounds(Heartbeat)),
        (vec![beat(10_001)], OutOfBounds(Heartbeat)),
        (vec![cache((1 << 20) - 1)], OutOfBounds(CacheBytes)),
        (vec![cache((1 << 40) + 1)], OutOfBounds(CacheBytes)),
        (vec![quota((1 << 20) - 1)], OutOfBounds(QuotaBytes)),
        (vec![level("")], OutOfBounds(LogLevel)),
        (vec![level("info\n")], OutOfBounds(LogLevel)),
        (vec![level(&"x".repeat(257))], OutOfBounds(LogLevel)),
        (vec![on_node(1, name(""))], OutOfBounds(Name)),
        (vec![on_node(1, name("a/b"))], OutOfBounds(Name)),
        (vec![on_node(1, name(&"n".repeat(64)))], OutOfBounds(Name)),
    ];
    for (changes, violation) in table {
        let command = change(None, changes.clone());
        let error = validate_command(&command, &Limits::default()).unwrap_err();
        assert_eq!(error, Violation::Setting(violation), "{command:?}");
        assert_eq!(error.code(), ErrorCode::InvalidConfig);
        let result = Store::default().change(None, changes);
        assert_eq!(result, Err(Refusal::Malformed));
    }
    let good = change(None, every_value());
    assert_eq!(validate_command(&good, &Limits::default()), Ok(()));
}

#[test]
fn changing_settings_requires_root_when_auth_is_enabled() {
    let mut store = Store::default();
    let root = user_add("root", Some("$h"));
    let other = user_add("other", None);
    for command in [root, other, grant_role("root", "root"), enable_auth(1)] {
        store.run(Command::Auth(command)).unwrap();
    }
    let command = || change(None, every_value());
    assert_eq!(store.run(command()), Err(AuthRefusal::UserEmpty.into()));
    let denied = store.run_as(&store.user("other"), command());
    assert_eq!(denied, Err(AuthRefusal::PermissionDenied.into()));
    assert!(store.run_as(&store.user("root"), command()).is_ok());
    assert!(store.run_as(&Principal::Node, command()).is_ok());
}

#[test]
fn quota_can_be_raised_while_alarms_are_active() {
    let mut store = Store::default();
    for kind in [AlarmKind::NoSpace, AlarmKind::Corrupt] {
        store.run(raise(kind, 1, true)).unwrap();
    }
    let quota = cluster(SettingValue::QuotaBytes(Some(1 << 40)));
    assert_eq!(store.change(None, vec![quota]), Ok(1));
}

#[test]
fn settings_do_not_change_revision() {
    let mut store = Store::default();
    store.change(None, every_value()).unwrap();
    assert_eq!(store.machine.revision(), Revision::EMPTY);
}

#[test]
fn restore_keeps_only_cluster_wide_settings() {
    let mut store = Store::default();
    store.change(None, every_value()).unwrap();
    let machine = store.machine.into_new_cluster(0, false).unwrap();
    let settings = machine.settings();
    assert_eq!(settings.iter().count(), 5);
    assert!(settings.iter().all(|(node, _)| node.is_none()));
    assert_eq!(settings.version(), SettingsVersion(1));
}

#[test]
fn settings_encoding_is_stable_and_round_trips() {
    let mut lines = Vec::new();
    let mut changes = every_value();
    changes.push(cluster(SettingValue::AutoCompaction {
        age_ms: None,
        revisions: None,
    }));
    changes.push(on_node(3, SettingValue::Type(NodeType::Voter)));
    for key in SettingKey::ALL {
        if !matches!(key, SettingKey::AutoCompaction | SettingKey::Heartbeat) {
            changes.push(SettingChange::unset(Some(NodeId(300)), key));
        }
    }
    for setting in changes {
        for expected in [None, Some(300)] {
            let proposal = proposal(change(expected, vec![setting.clone()]));
            lines.push(golden::proposal(&format!("{setting:?}"), proposal));
        }
    }
    for result in [
        Ok(Reply::Settings(SettingsVersion(300))),
        Err(Refusal::SettingsChanged {
            version: SettingsVersion(300),
        }),
        Err(Refusal::TooManySettings),
        Err(Refusal::NoSuchNode),
        Err(Refusal::NameTaken),
    ] {
        lines.push(golden::outcome(&format!("{result:?}"), result));
    }
    let mut store = Store::default();
    store.change(None, every_value()).unwrap();
    let heartbeat = cluster(SettingValue::HeartbeatMs(300));
    store.change(None, vec![heartbeat]).unwrap();
    let before = store.machine.settings().clone();
    lines.push(golden::line("state", &store.restart()));
    assert_eq!(store.machine.settings(), &before);
    golden::check("settings.txt", lines);
}

#[test]
fn state_without_settings_field_decodes_to_empty_settings() {
    let state = include_str!("../golden/auth_state.txt");
    let digits = state.trim().rsplit(' ').next().unwrap();
    let byte = |i| u8::from_str_radix(&digits[i..i + 2], 16).unwrap();
    let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect();
    let machine = Machine::decode_state(bytes.clone().into()).unwrap();
    assert_eq!(machine.settings().version(), SettingsVersion(0));
    assert_eq!(machine.settings().iter().count(), 0);
    assert_eq!(machine.encode_state(), Bytes::from(bytes));
}

#[test]
fn state_with_invalid_settings_is_rejected() {
    // Encodes settings at version 1 directly, so that each field of an entry can be made invalid.
    let setting = |node: u8, key: u8, number: u8, version: u8| {
        vec![
            0x08, node, 0x10, key, 0x1a, 0x02, 0x08, number, 0x20, version,
        ]
    };
    let state = |entries: &[Vec<u8>]| {
        let mut settings = vec![0x08, 0x01];
        settings.extend(entries.iter().flat_map(|entry| delimited(&[0x12], entry)));
        let message = delimited(&[0x08, 0x01, 0xc2, 0x02], &settings);
        Machine::decode_state(delimited(&[1], &message))
    };
    let good = setting(0, 3, 100, 1);
    assert!(state(std::slice::from_ref(&good)).is_ok());
    for (bad, case) in [
        (vec![good.clone(), good.clone()], "duplicate"),
        (vec![setting(0, 3, 1, 1)], "out of bounds"),
        (vec![setting(1, 3, 100, 1)], "cluster setting on a node"),
        (vec![setting(0, 3, 100, 2)], "future version"),
        (vec![setting(0, 3, 100, 0)], "version 0"),
        (vec![setting(0, 99, 100, 1)], "unknown key"),
        (vec![setting(0, 4, 100, 1)], "wrong value type"),
    ] {
        assert!(state(&bad).is_err(), "{case}");
    }
}
