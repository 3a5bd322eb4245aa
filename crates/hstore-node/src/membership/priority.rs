//! The `leader-priority` option, which says which voters should lead.

use std::collections::BTreeMap;

use hstore_core::membership::Member;
use hstore_core::options::Options;
use hstore_core::settings::is_node_name;

const DEFAULT: u32 = 1;

/// The priorities of the members that the option names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderPriorities(BTreeMap<String, u32>);

impl LeaderPriorities {
    /// The name of the option.
    pub const OPTION: &str = "leader-priority";

    /// Parses `off`, or a list such as `n1=10,n3=0` that repeats no name.
    pub fn parse(text: &str) -> Option<LeaderPriorities> {
        let mut priorities = BTreeMap::new();
        for item in text.split(',').filter(|_| text.trim() != "off") {
            let (name, priority) = item.split_once('=')?;
            let name = name.trim();
            let priority = priority.trim().parse().ok()?;
            if !is_node_name(name) || priorities.insert(name.to_owned(), priority).is_some() {
                return None;
            }
        }
        Some(LeaderPriorities(priorities))
    }

    pub(crate) fn read(options: &Options) -> LeaderPriorities {
        let text = options.get(Self::OPTION);
        text.and_then(Self::parse).unwrap_or_default()
    }

    /// Returns a member's priority, by its current name or else by the one that it started with.
    pub(crate) fn of(&self, member: Option<&Member>) -> u32 {
        let listed = member.and_then(|it| self.0.get(&it.name).or(self.0.get(it.startup_name())));
        listed.copied().unwrap_or(DEFAULT)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_follows_a_renamed_member() {
        let priorities = LeaderPriorities::parse(" n1 = 10, east=0").unwrap();
        let of = |name: &str, renamed| {
            let member = Member {
                name: name.to_owned(),
                ..Member::default()
            };
            priorities.of(Some(&member.with_name_override(renamed)))
        };
        assert_eq!([of("n1", None), of("n2", None)], [10, 1]);
        assert_eq!([of("n1", Some("west")), of("n1", Some("east"))], [10, 0]);
    }

    #[test]
    fn malformed_lists_are_rejected() {
        for text in ["", "10", "n1", "n1=", "=1", "n1=-1", "n1=1,", "n1=1,n1=2"] {
            assert_eq!(LeaderPriorities::parse(text), None, "{text}");
        }
        assert_eq!(LeaderPriorities::parse("off").unwrap().names().count(), 0);
    }
}
