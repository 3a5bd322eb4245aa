//! Decides from the members' comparisons whether their data may be taken over. It does no I/O.
//!
//! A voter whose data differs from that of a majority has diverged, and is left out. Any other
//! difference stops the takeover, because nothing tells which member is right.

use std::collections::BTreeSet;

use super::state::{Peer, State};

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

    /// Returns whether another voter was found to have the data of `member`.
    pub(super) fn is_confirmed(&self, member: u64) -> bool {
        self.verdicts
            .iter()
            .any(|&(id, _, is_same)| id == member && is_same)
    }

    /// Describes a difference and its remedy, if there is one.
    pub(super) fn problem(&self) -> Option<String> {
        let (one, other) = self
            .differences()
            .max_by_key(|(id, _)| self.has_diverged(*id))?;
        let (one, other) = (self.own.etcd.name(one), self.own.etcd.name(other));
        Some(if self.is_undecided() {
            format!(
                "{one} and {other} disagree about etcd's data. Run etcd on all members again, find \
                 the diverged one with etcdctl endpoint hashkv --cluster, and remove and add it"
            )
        } else {
            format!(
                "{one} and a majority of the voters disagree about etcd's data, so it does not \
                 count. Replace {} other voters, and it joins with their data",
                self.own.majority()
            )
        })
    }

    fn differences(&self) -> impl Iterator<Item = (u64, u64)> {
        self.verdicts
            .iter()
            .filter_map(|&(one, other, is_same)| (!is_same).then_some((one, other)))
    }
}
