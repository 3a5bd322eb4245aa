//! `compact --erase`: makes every member remove the compacted values from its files.
//!
//! Invariant: the command succeeds only if it has erased every member that it saw at any time, and
//! has listed the members again after the last one. A member that still runs etcd counts as missed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hstore_client::dns::await_lookup;
use hstore_client::v1::ClusterDescription;
use hstore_client::{Client, Error, ErrorCode, KeyRange, MemberRef, Read, Revision};
use hstore_doctor::Takeover;
use tokio::time::sleep;

use crate::failure::Failure;
use crate::render;
use crate::report::{Data, ErasureRow};
use crate::run::Context;

/// A member may have to finish a scrub, and then rewrite all of its data.
const MEMBER_TIMEOUT: Duration = Duration::from_hours(1);

/// Meanwhile, it must answer a read this often, each within `PROBE_TIMEOUT`.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn run(context: &Context, revision: Revision) -> Result<Data, Failure> {
    let rows = erase_all(&context.client, revision).await?;
    render::note(context.view.format, &outside_note(&context.client).await);
    let is_complete = rows.iter().all(|row| row.remaining.is_empty());
    let revision = revision.0;
    let data = Data::Erased { revision, rows };
    if is_complete {
        return Ok(data);
    }
    render::print(context.view, &data)?;
    let message = format!(
        "some files may still hold the values; deal with them, and run `compact {revision} --erase`"
    );
    Err(Failure::with_code(ErrorCode::Partial, &message))
}

/// Erases one member after another. A member that joins meanwhile receives the values from one that
/// still has them, so it is erased too.
async fn erase_all(client: &Client, revision: Revision) -> Result<Vec<ErasureRow>, Error> {
    let mut schedule = Schedule::default();
    let mut members = BTreeMap::new();
    let mut rows = BTreeMap::new();
    let mut on_etcd = BTreeSet::new();
    let mut view = Ok(client.describe().await?);
    loop {
        if let Ok(view) = &view {
            let current = client.members_of(view).await.into_iter();
            members.extend(current.filter_map(|member| Some((member.node?.0, member))));
            schedule.observe(members.keys().copied(), view.leader);
        }
        let Some(id) = schedule.take_next() else {
            break;
        };
        let member = &members[&id];
        let remaining = erase(client, member, revision, &mut on_etcd).await;
        let row = ErasureRow {
            remaining: remaining.unwrap_or_else(|error| vec![format!("all files: {error}")]),
            name: member.name.clone(),
        };
        rows.insert(id, row);
        view = current_view(client).await;
    }
    let unknown = view.err().map(|error| ErasureRow {
        name: "new members".to_owned(),
        remaining: vec![format!("cannot list the members: {error}")],
    });
    let on_etcd = on_etcd.into_iter().map(|name| ErasureRow {
        name,
        remaining: vec!["all files: it still runs etcd. Finish the takeover".to_owned()],
    });
    Ok(rows.into_values().chain(on_etcd).chain(unknown).collect())
}

/// Decides the order of the members, by their IDs.
#[derive(Default)]
struct Schedule {
    /// The members that have had a turn.
    visited: BTreeSet<u64>,
    pending: BTreeSet<u64>,
    leader: u64,
}

impl Schedule {
    fn observe(&mut self, members: impl Iterator<Item = u64>, leader: u64) {
        self.pending
            .extend(members.filter(|id| !self.visited.contains(id)));
        if self.pending.contains(&leader) && !self.visited.contains(&leader) {
            // A new leader that still has the values may send them to the earlier members.
            self.pending.extend(&self.visited);
        }
        self.leader = leader;
    }

    /// The leader comes first, because a snapshot that it sends may contain compacted values.
    fn take_next(&mut self) -> Option<u64> {
        let leader = self.pending.take(&self.leader);
        let next = leader.or_else(|| self.pending.pop_first())?;
        self.visited.insert(next);
        Some(next)
    }
}

/// Describes the cluster once the responding member has applied every committed change.
async fn current_view(client: &Client) -> Result<ClusterDescription, Error> {
    probe(client).await?;
    client.describe().await
}

/// Erases `member`, and adds the members that it knows to run etcd to `on_etcd`.
async fn erase(
    client: &Client,
    member: &MemberRef,
    revision: Revision,
    on_etcd: &mut BTreeSet<String>,
) -> Result<Vec<String>, Error> {
    await_lookup(&member.addresses).await;
    let client = client.only_member(member)?;
    probe(&client).await?;
    let (_identity, takeover) = client.probe_takeover().await?;
    if let Some(takeover) = takeover.and_then(Takeover::from_json) {
        on_etcd.extend(takeover.on_etcd);
    }
    let erasing = client.clone().with_timeout(MEMBER_TIMEOUT);
    let probing = client.with_timeout(PROBE_TIMEOUT);
    // The request itself would be repeated for an hour.
    let failure = async {
        loop {
            sleep(PROBE_INTERVAL).await;
            if let Err(error) = probe(&probing).await {
                return error;
            }
        }
    };
    tokio::select! {
        remaining = erasing.erase(revision) => remaining,
        error = failure => Err(error),
    }
}

/// Fails if the member is down, hangs, has no quorum or refuses its clients.
async fn probe(client: &Client) -> Result<(), Error> {
    match client
        .count(KeyRange::One("\0".into()), Read::default())
        .await
    {
        Err(error) if error.code() != ErrorCode::NotForLearners => Err(error),
        _responds => Ok(()),
    }
}

/// Names the copies that no member controls.
async fn outside_note(client: &Client) -> String {
    let status = client.backup_status().await.ok();
    let backup = status.filter(|it| !it.target.is_empty()).map_or_else(
        || "backups".to_owned(),
        |it| {
            format!(
                "the backup in {}, other backups",
                hstore_term::escape::line(&it.target)
            )
        },
    );
    format!("{backup}, saved snapshots and the disks of former members still hold the values")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_comes_first_and_a_new_one_makes_the_earlier_members_repeat() {
        // The number of members and the leader before each turn. The last pair stays.
        let table = [
            (&[(3, 2)][..], &[2, 1, 3][..]),
            (&[(3, 0)], &[1, 2, 3]),
            (&[(1, 1), (2, 1), (3, 1)], &[1, 2, 3]),
            (&[(3, 1), (3, 1), (3, 2)], &[1, 2, 3]),
            (&[(3, 1), (3, 1), (3, 3)], &[1, 2, 3, 1, 2]),
        ];
        for (views, expected) in table {
            let mut schedule = Schedule::default();
            let turns = (0..10_usize).map_while(|turn| {
                let (count, leader) = views[turn.min(views.len() - 1)];
                schedule.observe(1..=count, leader);
                schedule.take_next()
            });
            assert_eq!(turns.collect::<Vec<_>>(), expected, "{views:?}");
        }
    }
}
