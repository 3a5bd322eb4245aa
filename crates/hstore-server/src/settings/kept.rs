//! Decides which settings of the previous start apply to the next one.
//!
//! Invariants:
//! - Omitting a setting never weakens a node. A recorded protection ends only if the user gives it
//!   another value or names it in `forget`. etcd's command line is exempt, because etcd keeps nothing.
//! - Omitting a setting that admits someone, such as `insecure` or `secret-file`, always ends it,
//!   except in a restart.

use hstore_term::CommandError;
use hstore_term::text::split_list;

use super::error::{Problem, SettingsError};
use super::keys::{KEYS, Key, Kind};
use super::layers::{Layer, Origin, RawSetting};
use super::parse::{Parsed, switch};
use super::sources::Sources;

/// The settings that identify a node: its name, its role and its addresses.
const IDENTITY: [&str; 5] = ["name", "replica", "listen", "peer-listen", "advertise"];

/// Further such settings, each with one that discards it. Reusing an `https://` URL also keeps a
/// start without certificates from falling back to plaintext.
const IDENTITY_UNLESS: [(&str, &str); 8] = [
    ("listen-client-urls", "listen"),
    ("listen-peer-urls", "peer-listen"),
    ("advertise-client", "advertise"),
    ("advertise-peer", "advertise"),
    ("advertise-client-urls", "advertise"),
    ("advertise-peer-urls", "advertise"),
    ("advertise-client-urls", "advertise-client"),
    ("advertise-peer-urls", "advertise-peer"),
];

/// Each credential with the protection that it implies, and that outlasts it.
const CREDENTIALS: [(&str, &str); 2] = [
    ("secret-file", "tls"),
    ("root-password-file", "require-auth"),
];

/// The value of `forget` that stands for every protection.
const ALL: &str = "all";

/// The recorded settings that a start reuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reuse {
    /// For `restart`.
    Everything,
    /// For `start` and `join` in the directory of a member.
    IdentityAndProtections,
    /// For `join` in the directory of a node that never had a cluster.
    Protections,
    /// For etcd's command line in the directory of a member.
    Identity,
    /// For etcd's command line in any other directory.
    Nothing,
}

impl Sources {
    /// Merges all sources over the part of `recorded` that this start reuses.
    pub(crate) fn merge_reusing(
        &self,
        mut recorded: Layer,
        reuse: Reuse,
    ) -> Result<Layer, SettingsError> {
        let given = self.merge()?;
        // A restart inherits the environment of a start that has already applied it. The record
        // then holds that start's flags.
        let forget = given
            .get("forget")
            .filter(|it| reuse != Reuse::Everything || it.origin == Origin::Flag);
        let forgotten: Vec<&str> = forget.iter().flat_map(|it| split_list(&it.value)).collect();
        let is_forgotten = |name| forgotten.contains(&name) || forgotten.contains(&ALL);

        // A credential admits someone, so it is not kept. Dropping it must not also drop the
        // protection that it turned on, so that protection is recorded by its own name.
        for (credential, implied) in CREDENTIALS {
            if is_forgotten(implied) {
                recorded.retain(|key, _| key.name != credential);
            } else if reuse != Reuse::Everything
                && given.get(credential).is_none()
                && let Some(origin) = recorded.get(credential).map(|it| it.origin.clone())
            {
                let key = Key::find(implied).expect("the table has this setting");
                recorded.set(key, "true", origin);
            }
        }
        // Only the first arm removes a protection from a native start, and it needs `forget`. The
        // given settings are merged over the rest, so an explicit value still wins.
        recorded.retain(|key, entry| match reuse {
            _ if key.protects && is_forgotten(key.name) => false,
            Reuse::Everything => true,
            Reuse::IdentityAndProtections => identifies(key, &given) || protects(key, entry),
            Reuse::Protections => protects(key, entry),
            Reuse::Identity => identifies(key, &given),
            Reuse::Nothing => false,
        });
        refuse_empty_lists(&given, &recorded)?;
        self.merge_over(recorded)
    }
}

impl Layer {
    /// Names the protections that come from the record, and says how to drop them.
    pub(crate) fn describe_kept(&self) -> Option<String> {
        let kept = self.iter().filter(|(key, entry)| {
            matches!(entry.origin, Origin::Recorded(_)) && protects(key, entry)
        });
        let names: Vec<&str> = kept.map(|(key, _)| key.name).collect();
        (!names.is_empty()).then(|| {
            format!(
                "kept from the last start: {}; to drop any of them, start with --forget NAMES",
                names.join(", ")
            )
        })
    }

    /// Adds the kept protections to an error that they may have caused.
    pub(crate) fn explain(&self, error: CommandError) -> CommandError {
        let hint = match (error.hint_text(), self.describe_kept()) {
            (_, None) => return error,
            (None, Some(kept)) => kept,
            (Some(hint), Some(kept)) => format!("{hint}\n{kept}"),
        };
        error.hint(hint)
    }
}

/// Validates the value of `forget`.
pub(super) fn check_forget(text: &str) -> Parsed<()> {
    let kept = KEYS.iter().filter(|key| key.protects);
    let names: Vec<&str> = kept.map(|key| key.name).collect();
    match split_list(text).find(|name| *name != ALL && !names.contains(name)) {
        None => Ok(()),
        Some(name) => Err(format!(
            "\"{name}\" is not a setting that a start keeps; use {ALL}, or any of {}",
            names.join(", ")
        )),
    }
}

fn identifies(key: &Key, given: &Layer) -> bool {
    let rows = || IDENTITY_UNLESS.iter().filter(|(name, _)| *name == key.name);
    IDENTITY.contains(&key.name)
        || rows().next().is_some() && rows().all(|(_, other)| given.get(other).is_none())
}

/// Returns whether a value is a protection that is turned on. Without compaction, the history is
/// best protected.
fn protects(key: &Key, entry: &RawSetting) -> bool {
    let is_off = is_empty_list(key, entry) || switch(&entry.value) == Ok(false);
    key.protects && (!is_off || key.name == "auto-compaction")
}

fn is_empty_list(key: &Key, entry: &RawSetting) -> bool {
    key.kind == Kind::List && split_list(&entry.value).next().is_none()
}

/// An empty list restricts nothing, and is what an unset variable of a script expands to.
fn refuse_empty_lists(given: &Layer, kept: &Layer) -> Result<(), SettingsError> {
    let emptied = given.iter().filter(|(key, entry)| {
        is_empty_list(key, entry) && kept.get(key.name).is_some_and(|it| protects(key, it))
    });
    let problems = emptied.map(|(key, entry)| Problem::InvalidValue {
        key: key.name,
        value: entry.value.clone(),
        origin: entry.position(),
        expected: format!(
            "the last start had a list; to end that restriction, pass --forget {}",
            key.name
        ),
    });
    SettingsError::from_problems(problems.collect()).map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::tests::{flags, layer};

    /// Returns the reused settings. Both arguments have the form `a=b c=d`.
    fn reused(recorded: &str, given: &str, reuse: Reuse) -> String {
        fn pairs(text: &str) -> Vec<(&str, &str)> {
            let words = text.split_whitespace();
            words.map(|it| it.split_once('=').unwrap()).collect()
        }
        let origin = Origin::Recorded("settings.toml".into());
        let recorded = layer(&pairs(recorded), &origin);
        let merged = flags(&pairs(given)).merge_reusing(recorded, reuse).unwrap();
        let reused = merged.iter().filter(|(_, entry)| entry.origin == origin);
        let names: Vec<_> = reused.map(|(key, _)| key.name).collect();
        names.join(" ")
    }

    #[test]
    fn a_start_keeps_every_protection_and_nothing_that_admits_someone() {
        let every: Vec<_> = KEYS.iter().map(|key| format!("{}=1", key.name)).collect();
        assert_eq!(
            reused(&every.join(" "), "", Reuse::Protections),
            "no-mdns require-auth auth-token-lifetime auth-token-idle-timeout jwt-sign-method \
             jwt-private-key-file jwt-public-key-file audit-log-bytes auto-compaction tls \
             certificate-lifetime cert-file key-file trusted-ca-file client-cert-auth \
             client-cert-file client-key-file client-crl-file client-cert-allowed-hostname \
             peer-cert-file peer-key-file peer-client-cert-file peer-client-key-file \
             peer-trusted-ca-file peer-client-cert-auth peer-crl-file peer-cert-allowed-cn \
             peer-cert-allowed-hostname tls-min-version tls-max-version cipher-suites"
        );
        assert_eq!(
            reused(&every.join(" "), "forget=all", Reuse::Protections),
            ""
        );
    }

    #[test]
    fn reuse_depends_on_the_command_and_on_the_given_settings() {
        use Reuse::{Everything, Identity, IdentityAndProtections as Start};
        let mixed = "name=a insecure=true tls=true";
        let password = "root-password-file=a";
        for (recorded, given, reuse, expected) in [
            (mixed, "", Everything, "name insecure tls"),
            (mixed, "", Start, "name tls"),
            (mixed, "", Identity, "name"),
            (mixed, "forget=tls", Everything, "name insecure"),
            (mixed, "forget=all", Start, "name"),
            (mixed, "forget=", Start, "name tls"),
            (mixed, "tls=false", Start, "name"),
            ("secret-file=a", "", Start, "tls"),
            ("secret-file=a", "secret-file=b", Start, ""),
            (password, "", Start, "require-auth"),
            (password, "", Identity, ""),
            (password, "require-auth=false", Start, ""),
            (password, "forget=require-auth", Start, ""),
            (password, "forget=require-auth", Everything, ""),
            (
                "audit-log-bytes=off tls=false cipher-suites=",
                "",
                Start,
                "",
            ),
            ("auto-compaction=off", "", Start, "auto-compaction"),
            ("advertise-peer-urls=a", "", Start, "advertise-peer-urls"),
            ("advertise-peer-urls=a", "advertise-peer=b", Start, ""),
        ] {
            let actual = reused(recorded, given, reuse);
            assert_eq!(actual, expected, "{recorded}; {given}; {reuse:?}");
        }
    }
}
