//! Decides whether a survivor may be recovered, and describes what that would keep and lose.

use hstore_core::id::NodeId;
use hstore_core::membership::Membership;
use hstore_term::{CommandError, command_error, output};
use serde_json::{Value, json};

use super::survivor::Survivor;
use super::{Recover, backup};
use crate::serve::{OldCluster, Presence};

/// A survivor and the state of its cluster.
pub(super) struct Assessment<'a> {
    survivor: &'a Survivor,
    old: OldCluster,
    /// The result of the comparison with the backup.
    backup: Result<(), CommandError>,
    args: &'a Recover,
}

impl<'a> Assessment<'a> {
    pub(super) async fn new(
        survivor: &'a Survivor,
        args: &'a Recover,
    ) -> Result<Assessment<'a>, CommandError> {
        let own = &survivor.identity;
        let membership = &survivor.membership;
        let machine = survivor.store().machine();
        Ok(Assessment {
            backup: backup::check(survivor).await,
            old: OldCluster::probe(&survivor.data, own, membership, machine.trust()).await?,
            survivor,
            args,
        })
    }

    /// Fails if the survivor must not be recovered.
    pub(super) fn check(&self) -> Result<(), CommandError> {
        self.check_alone()?;
        if self.args.accept_loss {
            return Ok(());
        }
        self.check_newest()
    }

    /// Fails if the old cluster has, or may have, a quorum, or if its successor is running.
    fn check_alone(&self) -> Result<(), CommandError> {
        let Survivor {
            identity,
            membership,
            ..
        } = self.survivor;
        let cluster = &identity.cluster_name;
        if let Some(address) = &self.old.successor {
            return Err(command_error!(
                Conflict,
                "cluster {cluster} was already recovered or recreated at {address}, so nothing was \
                 changed"
            )
            .hint("join it with an empty data directory, or stop it to use this data instead"));
        }
        let is_running = |node| self.old.members.get(&node) == Some(&Presence::Running);
        if self.old.reports_quorum || is_quorum(membership, is_running) {
            return Err(command_error!(
                Conflict,
                "cluster {cluster} still has a quorum, so nothing was changed; running: {}",
                self.names(Presence::Running)
            )
            .hint("start this node to rejoin it, and replace lost nodes with remove and join; if it is \
                 damaged and the others have no quorum, stop them and recover the one with the newest data"));
        }
        if is_quorum(membership, |node| self.may_run(node)) {
            return Err(command_error!(
                Conflict,
                "cluster {cluster} may still have a quorum, so nothing was changed; these members \
                 accept connections but did not identify themselves: {}",
                self.names(Presence::Unidentified)
            )
            .hint(format!(
                "stop them; if another program, such as a proxy, has their peer addresses, run \
                 hstore-server recover --data {} --assume-down",
                output::path(&self.survivor.data)
            )));
        }
        Ok(())
    }

    /// Fails if another way back would lose less.
    fn check_newest(&self) -> Result<(), CommandError> {
        let own = self.survivor.identity.node;
        let is_up = |node| node == own || self.old.members.get(&node) == Some(&Presence::Running);
        let running = self.names(Presence::Running);
        if self.survivor.keeps_vote
            && !running.is_empty()
            && is_quorum(&self.survivor.membership, is_up)
            && !is_quorum(&self.survivor.membership, |node| node == own)
        {
            return Err(command_error!(
                Conflict,
                "starting this node restores a quorum with {running}, and loses nothing"
            )
            .hint("start it, or pass --accept-loss"));
        }
        if let Some(name) = self.newer_member() {
            return Err(command_error!(
                Conflict,
                "{name} has acknowledged writes that this node lacks"
            )
            .hint("stop and recover that member instead, or pass --accept-loss"));
        }
        self.backup.clone()
    }

    fn may_run(&self, node: NodeId) -> bool {
        match self.old.members.get(&node) {
            Some(Presence::Running) => true,
            Some(Presence::Unidentified) => !self.args.assume_down,
            Some(Presence::Down) | None => false,
        }
    }

    fn names(&self, presence: Presence) -> String {
        let members = self.survivor.membership.members.iter();
        let members = members.filter(|(node, _)| self.old.members.get(node) == Some(&presence));
        let names: Vec<&str> = members.map(|(_, member)| &*member.name).collect();
        names.join(", ")
    }

    /// Returns the risks of recovering this survivor.
    pub(super) fn warnings(&self) -> Vec<String> {
        let own = self.survivor.identity.node;
        let membership = &self.survivor.membership;
        let mut warnings = self.survivor.losses.warnings();
        if membership.members.keys().any(|node| *node != own) {
            warnings.push(format!(
                "writes that the other members acknowledged after revision {} may be lost",
                self.survivor.store().revision()
            ));
        }
        warnings.push("the last writes in this log are kept even if they timed out".to_owned());
        warnings.push("the history is lost, so watchers must read the keys again".to_owned());
        if !membership.is_voter(own) {
            warnings.push("this node is not a voter, so it may be far behind".to_owned());
            let text = "voters that are only cut off from here still accept writes; stop them or \
                        their clients";
            warnings.push(text.to_owned());
        }
        let unidentified = self.names(Presence::Unidentified);
        if !unidentified.is_empty() {
            warnings.push(format!(
                "{unidentified} did not identify itself, and may have newer data or be recovered already"
            ));
        }
        let running = self.names(Presence::Running);
        match (self.check(), self.check_newest()) {
            (Ok(()), Err(accepted)) => warnings.push(accepted.message().to_owned()),
            (Ok(()), Ok(())) if !running.is_empty() => warnings.push(format!(
                "newer data may be on {running}; stop and compare with --dry-run"
            )),
            _ => {}
        }
        warnings
    }

    /// Returns the running member with the highest revision, if that exceeds the survivor's.
    fn newer_member(&self) -> Option<&str> {
        let (node, revision) = self.old.revisions.iter().max_by_key(|it| *it.1)?;
        let member = self.survivor.membership.members.get(node)?;
        (*revision > self.survivor.store().revision()).then_some(&*member.name)
    }

    fn members(&self) -> impl Iterator<Item = (&str, &str, bool, &'static str)> {
        let own = self.survivor.identity.node;
        let membership = &self.survivor.membership;
        membership.members.iter().map(move |(node, member)| {
            let state = match self.old.members.get(node) {
                Some(Presence::Running) => "running",
                Some(Presence::Unidentified) => "unidentified",
                _ if *node == own => "survivor",
                _ => "down",
            };
            let is_voter = membership.is_voter(*node);
            (&*member.name, &*member.peer_address, is_voter, state)
        })
    }

    pub(super) fn json(&self) -> Value {
        let survivor = self.survivor;
        let members = self.members().map(|(name, address, is_voter, state)| {
            json!({"name": name, "peer_address": address, "voter": is_voter, "state": state})
        });
        json!({
            "cluster": survivor.identity.cluster_name,
            "former_cluster_id": survivor.identity.cluster.to_string(),
            "node": survivor.record.current_name(),
            "data": survivor.data.display().to_string(),
            "last_term": survivor.last.term.0,
            "last_index": survivor.last.index.0,
            "last_revision": survivor.store().revision().0,
            "keys": survivor.store().stats().keys,
            "leases": survivor.store().lease_count(),
            "members": members.collect::<Vec<_>>(),
            "lost": survivor.losses.json(),
            "refusal": self.check().err().map(|error| error.message().to_owned()),
            "warnings": self.warnings(),
        })
    }

    pub(super) fn text(&self) -> String {
        let Survivor { identity, last, .. } = self.survivor;
        let store = self.survivor.store();
        let mut lines = vec![
            format!(
                "node {} of cluster {} ({})",
                self.survivor.record.current_name(),
                identity.cluster_name,
                identity.cluster
            ),
            format!("  data           {}", output::path(&self.survivor.data)),
            format!("  last term      {}", last.term),
            format!("  last index     {}", last.index),
            format!("  last revision  {}", store.revision()),
            format!("  keys           {}", store.stats().keys),
            format!("  leases         {}", store.lease_count()),
        ];
        lines.extend(self.members().map(|(name, address, is_voter, state)| {
            let role = if is_voter { "voter" } else { "learner" };
            format!("  {role:<15}{name} {address} ({state})")
        }));
        lines.extend(
            self.warnings()
                .iter()
                .map(|text| format!("warning: {text}")),
        );
        lines.join("\n")
    }
}

/// Returns whether the voters that are up form a majority of either configuration. The end of a
/// joint configuration may not have reached the survivor.
fn is_quorum(membership: &Membership, is_up: impl Fn(NodeId) -> bool) -> bool {
    let mut configurations = membership.voters.iter();
    configurations
        .any(|voters| voters.iter().filter(|node| is_up(**node)).count() * 2 > voters.len())
}
