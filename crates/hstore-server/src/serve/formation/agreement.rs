//! Decides from the members' comparisons whether their data may be taken over. It does no I/O.
//!
//! A voter whose data differs from that of a majority has diverged, and is left out. Any other
//! difference stops the takeover, because nothing tells which member is right.

use std::collections::BTreeSet;

use super::state::{EtcdLog, Peer, State};

/// The results of all comparisons between etcd's voters that a member knows of.
pub(super) struct Agreement<'a> {
    own: &'a State,
    /// Two member IDs in both orders, and whether their data was the same.
    verdicts: BTreeSet<(u64, u64, bool)>,
}

impl Agreement<'_> {
    pub(super) fn new<'a>(own: &'a State, peers: &[Peer]) -> Agreement<'a> {
        let mut verdicts = BTreeSet::new();
        let states = peers.iter().map(|peer| &peer.state).chain([own]);
        for State { etcd, .. } in states.filter(|state| state.source == own.source) {
            for (&other, &is_same) in &etcd.verdicts {
                if [etcd.member, other]
                    .iter()
                    .all(|id| own.etcd.voters.contains(id))
                {
                    verdicts.extend([(etcd.member, other, is_same), (other, etcd.member, is_same)]);
                }
            }
        }
        Agreement { own, verdicts }
    }

    pub(super) fn has_diverged(&self, member: u64) -> bool {
        self.differences().filter(|(id, _)| *id == member).count() >= self.own.majority()
    }

    /// Returns whether there is a difference that leaving out the diverged voters does not settle.
    pub(super) fn is_undecided(&self) -> bool {
        let is_trusted = |id: &u64| !self.has_diverged(*id);
        self.differences()
            .any(|(one, other)| is_trusted(&one) && is_trusted(&other))
            || self
                .own
                .etcd
                .voters
                .iter()
                .filter(|id| is_trusted(id))
                .count()
                < self.own.majority()
    }

    /// Says why the newest data in `group`, a majority that agrees, still cannot be trusted.
    pub(super) fn doubt(&self, group: &[&EtcdLog]) -> Option<String> {
        let newest = group.iter().max_by_key(|it| (it.commit_index, it.member))?;
        let end = group.iter().map(|it| it.revisions.1).max()?;
        let name = |id| self.own.etcd.name(id);
        // A majority's logs have every committed entry, so a higher revision is from a skipped write.
        let mut applied = group.iter().flat_map(|it| &it.etcd_revisions);
        if let Some((id, _)) =
            applied.find(|(id, revision)| **revision > end && !self.has_diverged(**id))
        {
            return Some(undecided(name(*id), name(newest.member)));
        }
        let mut revisions = newest.etcd_revisions.clone();
        revisions.extend(group.iter().map(|it| (it.member, it.revisions.1)));
        let voters = self.own.etcd.voters.iter();
        let silent: Vec<_> = voters
            .filter(|id| !revisions.contains_key(id) && !self.has_diverged(**id))
            .collect();
        // A voter that is behind will do, unless the silent ones could be the only others to be current.
        let suffices = |id: u64, revision: i64| {
            // Equal revisions are not enough, since the newest member may have skipped its writes.
            let lacks_entries = |it: &&EtcdLog| {
                it.member == id && it.commit_index + it.later_entries < newest.commit_index
            };
            let is_current = revision >= newest.revisions.0 && !group.iter().any(lacks_entries);
            is_current || silent.len() + 1 < self.own.majority()
        };
        let is_confirmed = revisions.iter().any(|(id, revision)| {
            self.verdicts.contains(&(newest.member, *id, true)) && suffices(*id, *revision)
        });
        (group.len() > 1 && !is_confirmed).then(|| {
            format!(
                "no responding voter is recent enough to confirm the data of {}; start hstore on \
                 {} with etcd's files, or run etcd on all others until they have caught up",
                name(newest.member),
                silent.first().map_or("another voter", |id| name(**id))
            )
        })
    }

    /// Describes a difference and its remedy, if there is one.
    pub(super) fn problem(&self) -> Option<String> {
        let (one, other) = self
            .differences()
            .max_by_key(|(id, _)| self.has_diverged(*id))?;
        let one = self.own.etcd.name(one);
        let other = self.own.etcd.name(other);
        Some(if self.is_undecided() {
            // `doctor` merges the reports that have the same text.
            undecided(one.min(other), one.max(other))
        } else {
            format!(
                "{one} and a majority of the voters disagree about etcd's data, so it does not \
                 count; it joins with their data once they have taken over"
            )
        })
    }

    fn differences(&self) -> impl Iterator<Item = (u64, u64)> {
        self.verdicts
            .iter()
            .filter_map(|&(one, other, is_same)| (!is_same).then_some((one, other)))
    }
}

fn undecided(one: &str, other: &str) -> String {
    format!(
        "{one} and {other} disagree about etcd's data; if replacing all voters does not settle \
         that, copy both data directories, and run etcd on all members again. Compare the data of \
         the two before you remove one, because a member that catches up may copy either"
    )
}
