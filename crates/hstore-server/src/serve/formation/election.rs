//! Elects the member that founds a cluster. It does no I/O and reads no clock.
//!
//! A member votes for the best candidate that it sees, unless it is better itself. A candidate that
//! has not voted is elected by the votes of a majority, counting itself. The caller stores each
//! step before it publishes the result.
//!
//! Invariants:
//! - A vote is withdrawn only once its candidate can no longer be elected, so at most one member of
//!   a list is. Responses may be arbitrarily old.
//! - No member votes for a shorter log of etcd, or before its directory is fenced. The founder
//!   therefore has every entry that etcd committed (Raft thesis, section 3.6.1).
//! - A member fences only with a majority that reaches each other and whose data agrees.
//! - A member without data neither votes in a takeover, nor founds a cluster beside one with data.

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::agreement::Agreement;
use super::state::{Candidate, Cluster, DEFAULT_TOKEN, Peer, Source, State};

/// What a member without a cluster does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<'a> {
    /// Makes the directory unusable for etcd.
    Fence,
    /// Votes for another member, or records its own election.
    Vote(Candidate),
    /// Takes back its vote, and becomes a new candidate.
    Withdraw,
    Found,
    /// Joins a cluster through one of these members.
    Join(Vec<&'a Peer>),
    Wait(String),
    /// Exits, because etcd has removed the member.
    Refuse,
}

pub(super) fn next_step<'a>(own: &State, peers: &'a [Peer]) -> Step<'a> {
    if own.is_elected() {
        return Step::Found;
    }
    if is_removed(own, peers) {
        return Step::Refuse;
    }
    existing_cluster(own, peers)
        .or_else(|| other_data(own, peers))
        .or_else(|| pending_vote(own, peers))
        .unwrap_or_else(|| elect(own, peers))
}

/// Updates `own` with the latest responses. `matches` compares its data with that of a peer.
pub(super) fn observe(own: &mut State, peers: &[Peer], matches: impl Fn(&State) -> Option<bool>) {
    if own.is_takeover() && own.is_ready {
        let before = own.etcd.compared.take().unwrap_or_default();
        let mut compared = BTreeSet::new();
        let states = waiting(peers).map(|peer| &peer.state);
        for other in states.filter(|it| {
            it.is_ready && it.source == own.source && it.etcd.member != own.etcd.member
        }) {
            compared.insert(other.own.id);
            // A verdict outlasts the responses, or restarting a member would hide a difference.
            let theirs = other.etcd.verdicts.get(&own.etcd.member).copied();
            if !before.contains(&other.own.id)
                && let Some(is_same) = matches(other).or(theirs)
            {
                own.etcd.verdicts.insert(other.etcd.member, is_same);
            }
        }
        own.etcd.compared = Some(compared);
        let agreement = Agreement::new(own, peers);
        own.etcd.data.diverged = own
            .etcd
            .voters
            .iter()
            .copied()
            .filter(|it| agreement.has_diverged(*it))
            .collect();
    }
    own.reaches_majority = reaches_majority(own, peers);
}

/// Returns whether a majority of the members that `own` lists is ready to vote.
fn reaches_majority(own: &State, peers: &[Peer]) -> bool {
    is_voter(own) && count(own, electorate(own, peers)) >= own.majority()
}

/// Returns the members that run in a cluster that has not been dissolved.
pub(super) fn running<'a>(own: &State, peers: &'a [Peer]) -> Vec<(&'a Peer, &'a Cluster)> {
    let states = peers.iter().map(|peer| &peer.state).chain([own]);
    let dissolved: Vec<u64> = states.filter_map(|state| state.dissolved).collect();
    let members = peers
        .iter()
        .filter_map(|peer| Some((peer, peer.state.cluster.as_ref()?)));
    members
        .filter(|(_, cluster)| !dissolved.contains(&cluster.id))
        .collect()
}

/// A member that was down during its removal learns of it only from a later member list.
fn is_removed(own: &State, peers: &[Peer]) -> bool {
    let lists_it = |state: &State| state.etcd.data.members.contains_key(&own.etcd.member);
    peers.iter().any(|Peer { state, .. }| {
        let index = state
            .cluster
            .as_ref()
            .map_or(state.etcd.commit_index, |it| it.etcd_index);
        let is_later = state.source == own.source && index > own.etcd.commit_index;
        is_later && lists_it(own) && !lists_it(state) && !state.etcd.data.is_unknown()
    })
}

/// Returns whether a cluster has kept a place for the member. A fenced one may have taken it.
fn is_awaited(own: &State, cluster: &Cluster) -> bool {
    let addresses = own
        .etcd
        .address
        .as_ref()
        .zip(cluster.awaited_addresses.as_ref());
    own.etcd.is_fenced() || addresses.is_none_or(|(own, awaited)| awaited.contains(own))
}

fn existing_cluster<'a>(own: &State, peers: &'a [Peer]) -> Option<Step<'a>> {
    let mut members = running(own, peers);
    // A stray node must not hold up a takeover, since etcd has already lost its majority by then.
    members.retain(|(peer, _)| !own.is_takeover() || peer.state.source == own.source);
    let &(peer, cluster) = members.first()?;
    let found = format!(
        "{} belongs to cluster {} ({:016x})",
        peer.address, cluster.name, cluster.id
    );
    let is_restored = |state: &State| matches!(state.source, Source::Snapshot { .. });
    // A member that joined with hstore's own commands does not know the source.
    let started_from = |source| members.iter().any(|(peer, _)| peer.state.source == source);

    let reason = if let Some((other, _)) = members.iter().find(|(_, it)| it.id != cluster.id) {
        format!(
            "{found}, and {} to another; stop the members of the unwanted one",
            other.address
        )
    } else if cluster.is_unused
        && (is_restored(own) || waiting(peers).any(|it| is_restored(&it.state)))
    {
        format!("{found}, which is empty; waiting for it to make way for the restored data")
    } else if own.source != Source::Empty && !started_from(own.source) {
        format!(
            "this member has {}, but {found}, which has other data. To join that cluster, empty \
             this member's directory. To replace it, stop its members and empty theirs",
            own.source
        )
    } else if own.is_takeover() && own.etcd.commit_index > cluster.etcd_index {
        format!(
            "{found}, which lacks writes that etcd committed. To keep them, stop its members and \
             empty their directories. To discard them, empty this member's"
        )
    } else if has_other_token(own, &members) {
        format!("{found}; correct --initial-cluster or --initial-cluster-token")
    } else {
        let ready: Vec<_> = members
            .iter()
            .map(|(peer, _)| *peer)
            .filter(|it| it.state.is_ready)
            .collect();
        if ready.is_empty() {
            format!("waiting for {} to start", peer.address)
        } else if members.iter().any(|(_, it)| is_awaited(own, it)) {
            return Some(Step::Join(ready));
        } else {
            format!("{found}, which no longer expects this member. To add it, empty its directory")
        }
    };
    Some(Step::Wait(reason))
}

/// Returns whether the token keeps `own` out of the cluster of `members`. The data decides for a
/// member that has any, and `member add` for one that asks to join, as in etcd.
fn has_other_token(own: &State, members: &[(&Peer, &Cluster)]) -> bool {
    let states = || members.iter().map(|(peer, _)| &peer.state);
    let Some(token) = own.token.as_ref().or(own.explicit_token.as_ref()) else {
        return false;
    };
    let is_shared =
        *token == members[0].1.name || states().any(|it| it.explicit_token.as_ref() == Some(token));
    let mut awaited = members
        .iter()
        .flat_map(|(_, it)| it.awaited_addresses.iter().flatten());
    let is_added = awaited.any(|it| own.joining_address.as_ref() == Some(it));
    if is_shared || is_added || own.source != Source::Empty {
        return false;
    }
    if states().any(|it| own.token_differs(it)) {
        return true;
    }
    // The cluster's token is unknown, so only a member that asks for a new cluster stays out.
    match own.token {
        Some(_) => states().all(|it| it.source == Source::Empty),
        None => own.may_found && token != DEFAULT_TOKEN,
    }
}

/// Waits while the election would discard the data of a member.
fn other_data(own: &State, peers: &[Peer]) -> Option<Step<'static>> {
    if own.is_takeover() {
        return None;
    }
    let states = || waiting(peers).map(|peer| &peer.state).chain([own]);
    let mut with_data = states().filter(|state| state.source != Source::Empty);
    let first = with_data.next()?;
    let reason = match with_data.find(|state| state.source != first.source) {
        Some(other) => format!(
            "{} has {}, but {} has {}; restore the same snapshot on both, or empty the directory \
             of one",
            first.own.name, first.source, other.own.name, other.source
        ),
        None if first.is_takeover() => "waiting for the members with etcd's data".to_owned(),
        None => return None,
    };
    Some(Step::Wait(reason))
}

fn pending_vote(own: &State, peers: &[Peer]) -> Option<Step<'static>> {
    let states = || peers.iter().map(|peer| &peer.state);
    let elected = electorate(own, peers).find(|peer| peer.state.is_elected());
    let awaited = own.vote.as_ref().or(elected.map(|peer| &peer.state.own))?;
    let has_ended = |state: &State| match &state.cluster {
        // The cluster is one that this member cannot join.
        Some(_) => true,
        None => state.own != *awaited || state.vote.as_ref().is_some_and(|vote| vote != awaited),
    };
    let mut named = states()
        .filter(|state| state.own.name == awaited.name)
        .peekable();
    Some(
        if own.vote.is_some() && named.peek().is_some() && named.all(has_ended) {
            Step::Withdraw
        } else if elected.is_some() {
            Step::Wait(format!("waiting for {} to found the cluster", awaited.name))
        } else {
            Step::Wait(format!(
                "waiting for {} to found the cluster; if it has lost its data, start it with an empty \
             directory",
                awaited.name
            ))
        },
    )
}

fn elect(own: &State, peers: &[Peer]) -> Step<'static> {
    if own.is_takeover() && !own.etcd.is_fenced() {
        return fence_obstacle(own, peers).map_or(Step::Fence, Step::Wait);
    }
    let has_data = |state: &State| state.source != Source::Empty;
    let needs_data = !own.may_found || waiting(peers).any(|peer| has_data(&peer.state));
    let may_win =
        |state: &State| state.may_found && state.vote.is_none() && (has_data(state) || !needs_data);
    let candidates = electorate(own, peers).map(|peer| &peer.state);
    let candidates = candidates.filter(|state| may_win(state) && state.reaches_majority);
    if let Some(best) = candidates.max_by_key(|state| rank(state))
        && rank(best) > rank(own)
    {
        return Step::Vote(best.own.clone());
    }
    let supporters = electorate(own, peers).filter(|it| it.state.vote.as_ref() == Some(&own.own));
    if own.is_ready && is_voter(own) && may_win(own) && count(own, supporters) >= own.majority() {
        return Step::Vote(own.own.clone());
    }
    Step::Wait(wait_reason(own, peers))
}

/// Says why the member must not give up etcd yet.
fn fence_obstacle(own: &State, peers: &[Peer]) -> Option<String> {
    // Its data may contradict that of the others.
    let is_verifying = |it: &&State| it.source == own.source && is_voter(it) && !it.is_ready;
    if let Some(other) = waiting(peers).map(|peer| &peer.state).find(is_verifying) {
        return Some(format!("waiting for {} to verify its data", other.own.name));
    }
    let agreement = Agreement::new(own, peers);
    let counts =
        |state: &State| state.reaches_majority && !agreement.has_diverged(state.etcd.member);
    let group = || electorate(own, peers).filter(|peer| counts(&peer.state));
    if !own.is_ready
        || !counts(own)
        || agreement.is_undecided()
        || count(own, group()) < own.majority()
    {
        return Some(
            agreement
                .problem()
                .unwrap_or_else(|| wait_reason(own, peers)),
        );
    }
    let logs: Vec<_> = group()
        .map(|peer| &peer.state.etcd)
        .chain([&own.etcd])
        .collect();
    // A fenced member has passed this check, and so has one that no longer compares.
    let is_decided = logs
        .iter()
        .any(|it| it.is_fenced() || it.compared.is_none());
    agreement.doubt(&logs).filter(|_| !is_decided)
}

/// Orders the candidates. With kubeadm, each member lists only those that were added before it, so
/// their majorities overlap only if the shortest list wins.
fn rank(state: &State) -> impl Ord + '_ {
    let has_data = state.source != Source::Empty;
    (
        has_data,
        state.etcd.last,
        Reverse(state.listed_voters),
        Reverse(&state.own.name),
    )
}

/// Says why there is no founder yet.
fn wait_reason(own: &State, peers: &[Peer]) -> String {
    if own.may_found && reaches_majority(own, peers) {
        let mut states = electorate(own, peers).map(|peer| &peer.state);
        return match states.find(|state| !state.reaches_majority) {
            Some(other) => format!(
                "{} does not reach a majority of the members that it lists",
                other.own.name
            ),
            None => "the members are electing the founder of the cluster".to_owned(),
        };
    }
    let found = count(own, electorate(own, peers));
    let voters = own.listed_voters;
    if own.is_takeover() {
        let too_few = || {
            format!(
                "{found} of etcd's {voters} voters run hstore; the takeover needs {}",
                own.majority()
            )
        };
        return takeover_conflict(own, peers).unwrap_or_else(too_few);
    }
    match waiting(peers).find(|peer| !has_same_token(own, &peer.state)) {
        Some(other) => format!("{} has another --initial-cluster-token", other.address),
        None if !own.may_found => "no listed member belongs to a cluster yet".to_owned(),
        None => format!(
            "found {found} of {voters} members; a new cluster needs {}",
            own.majority()
        ),
    }
}

/// Says why a peer cannot take over together with `own`, if that needs a remedy.
pub(super) fn takeover_conflict(own: &State, peers: &[Peer]) -> Option<String> {
    peers.iter().find_map(|peer| conflict_with(own, peer))
}

fn conflict_with(own: &State, Peer { address, state, .. }: &Peer) -> Option<String> {
    if state.cluster.is_some() && state.source != own.source {
        Some(format!(
            "{address} runs a cluster with other data; start it with etcd's directory"
        ))
    } else if state.cluster.is_some() || state.source != own.source {
        None
    } else if state.etcd.member == own.etcd.member {
        Some(format!(
            "this member and {address} have the directory of the same etcd member; give each its own"
        ))
    } else {
        (state.etcd.voters != own.etcd.voters).then(|| {
            format!(
                "this member and {} disagree about etcd's voters; run etcd on both until they have \
             caught up, and replace them again",
                state.own.name
            )
        })
    }
}

fn waiting(peers: &[Peer]) -> impl Iterator<Item = &Peer> {
    peers.iter().filter(|peer| peer.state.cluster.is_none())
}

/// Returns the peers that take part in the same election as `own`.
fn electorate<'a>(own: &'a State, peers: &'a [Peer]) -> impl Iterator<Item = &'a Peer> {
    waiting(peers).filter(move |Peer { state, .. }| {
        let is_same = if own.is_takeover() || state.is_takeover() {
            state.source == own.source
                && state.etcd.voters == own.etcd.voters
                && state.has_compared(own)
        } else {
            has_same_token(own, state)
        };
        is_same && state.is_ready && is_voter(state)
    })
}

/// Counts `own` and the listed `peers`. Two addresses may lead to one member, and two members may
/// have copies of one etcd directory.
fn count<'a>(own: &'a State, peers: impl Iterator<Item = &'a Peer>) -> usize {
    let states = peers
        .filter(|peer| peer.is_listed)
        .map(|peer| &peer.state)
        .chain([own]);
    let id = |state: &State| {
        if state.is_takeover() {
            state.etcd.member
        } else {
            state.own.id
        }
    };
    states
        .filter(|state| is_voter(state))
        .map(id)
        .collect::<BTreeSet<_>>()
        .len()
}

fn has_same_token(own: &State, other: &State) -> bool {
    !own.token_differs(other)
        && (own.token.is_none() || other.token.is_none() || own.token == other.token)
}

fn is_voter(state: &State) -> bool {
    !state.is_takeover() || state.etcd.voters.contains(&state.etcd.member)
}
