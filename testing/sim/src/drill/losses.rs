//! Disks lose synced data. No member then serves wrong data or deletes what it alone has, and the
//! cluster heals if a majority is intact.

use std::time::Duration;

use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::disk::{Disk, OpenMode};
use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::time::sleep;

use super::{Checked, Drill, ensure};
use crate::nemesis::{SECTOR_BYTES, damageable_files, segment_files, zero};
use crate::world::{data_dir, soon};

/// After this time, the store has flushed every write.
const FLUSH_TIME: Duration = Duration::from_secs(6);

/// How long a cluster that need not heal is checked for wrong data.
const OBSERVE_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    ZeroedSector,
    ZeroedTail,
    Unreadable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exit {
    Stop,
    Kill,
    PowerLoss,
}

pub(super) async fn run(drill: &mut Drill<'_>) -> Checked {
    let (world, snapshot_log_bytes) = (drill.world, drill.pick(&[64 << 10, 64 << 20, 64 << 20]));
    world.configure(move |config| {
        config.snapshot_log_bytes_min = snapshot_log_bytes;
        config.log_tail_bytes_max = 1024;
        config.block_bytes = 1024;
    });
    world.cluster(drill.voters).await;
    if drill.rng.random() {
        world
            .prefer_leader(drill.rng.random_range(0..drill.voters))
            .await;
    }
    let value_max = drill.pick(&[1_000, 20_000, 20_000, 1_200_000]);
    drill.fill(20_000 + 2 * value_max, value_max).await?;
    drill.fill(4_000, 1_000).await?;
    match drill.rng.random_range(0..4) {
        0 => damage_running_leader(drill).await,
        1 => roll_back(drill).await,
        _ => damage_stopped_members(drill).await,
    }
}

async fn add_replica(drill: &Drill<'_>) -> Checked<usize> {
    let (world, host) = (drill.world, drill.world.add_host());
    let leader = drill.node(world.wait_leader().await);
    world.make_replica(host);
    drill.start_new(host, &leader).await?;
    let added = world.add_member(host, &leader, soon()).await;
    added.map_err(|error| format!("availability: a replica cannot join: {error}"))?;
    Ok(host)
}

/// Damages a host's WAL. A zeroed tail spares the head of the newest segment.
fn damage_log(drill: &mut Drill<'_>, host: usize, damage: Damage) {
    let disk = drill.world.disk(host);
    let mut files = damageable_files(&disk);
    files.retain(|(path, _len)| path.extension().is_some_and(|it| it == "wal"));
    let (file, first_sector) = match damage {
        Damage::ZeroedTail => (files.len() - 1, 1),
        Damage::ZeroedSector | Damage::Unreadable => (drill.rng.random_range(0..files.len()), 0),
    };
    let (path, used) = &files[file];
    let start = drill
        .rng
        .random_range(0..=used / SECTOR_BYTES)
        .max(first_sector)
        * SECTOR_BYTES;
    let len = disk
        .open(path, OpenMode::Read)
        .and_then(|it| it.len())
        .unwrap_or(0);
    let is_damaged = match damage {
        Damage::ZeroedSector => zero(&disk, path, start..len.min(start + SECTOR_BYTES)),
        Damage::ZeroedTail => zero(&disk, path, start..len),
        Damage::Unreadable => disk.make_unreadable(path, start),
    };
    assert!(is_damaged, "the disk has no other faults");
    drill.world.trace.record(&format!(
        "{damage:?} on {host} in {} at {start}",
        path.display()
    ));
}

/// Replication finds the damage, for a new replica or for a voter that the quorum needs.
async fn damage_running_leader(drill: &mut Drill<'_>) -> Checked {
    let (world, damage) = (
        drill.world,
        drill.pick(&[Damage::ZeroedSector, Damage::Unreadable]),
    );
    let leader = world.wait_leader().await;
    if drill.voters == 3 && drill.rng.random() {
        let (lagging, other) = ((leader + 1) % 3, (leader + 2) % 3);
        drill.stop(lagging).await;
        drill.fill(100_000, 20_000).await?;
        drill.fill(4_000, 1_000).await?;
        damage_log(drill, leader, damage);
        drill.stop(other).await;
        world.start(lagging).await;
        drill.write(8).await?;
    } else {
        damage_log(drill, leader, damage);
        add_replica(drill).await?;
    }
    let reason = world.stop_reason(leader);
    ensure(reason.is_none(), || {
        format!("availability: the leader stopped: {reason:?}")
    })?;
    drill.require_healing().await
}

/// All members exit, and the logs of one or two are damaged.
async fn damage_stopped_members(drill: &mut Drill<'_>) -> Checked {
    let world = drill.world;
    if drill.rng.random_ratio(1, 4) {
        add_replica(drill).await?;
    }
    sleep(FLUSH_TIME).await;
    let exit = drill.pick(&[Exit::Stop, Exit::Kill, Exit::Kill, Exit::PowerLoss]);
    let mut victims: Vec<usize> = (0..world.host_count()).collect();
    for &host in &victims {
        match exit {
            Exit::Stop => drill.stop(host).await,
            Exit::Kill => world.kill_now(host),
            Exit::PowerLoss => world.cut_power(host),
        }
    }
    victims.shuffle(&mut drill.rng);
    victims.truncate(drill.pick(&[1, 2]));
    let damage = drill.pick(&[
        Damage::ZeroedSector,
        Damage::ZeroedTail,
        Damage::ZeroedTail,
        Damage::Unreadable,
    ]);
    for &host in &victims {
        damage_log(drill, host, damage);
    }
    let lost_votes = victims.iter().filter(|host| **host < drill.voters).count();
    let has_own_copy =
        world.host_count() == 1 && damage == Damage::ZeroedTail && exit != Exit::PowerLoss;
    if 2 * lost_votes < drill.voters || has_own_copy {
        return drill.require_healing().await;
    }
    let segments = segment_files(&world.disk(victims[0]));
    drill.supervise(OBSERVE_TIME).await?;
    let is_out = world
        .node(victims[0])
        .is_none_or(|it| it.pending_replacement().is_some());
    ensure(
        !is_out || segment_files(&world.disk(victims[0])) == segments,
        || "only_copy: a node that cannot heal has changed its segments".to_owned(),
    )
}

/// All voters return to copies of their directories, while a replica keeps the later writes.
async fn roll_back(drill: &mut Drill<'_>) -> Checked {
    let (world, voters) = (drill.world, 0..drill.voters);
    let replica = add_replica(drill).await?;
    world.settle().await;
    // After a restart from cold copies, the same leader can be elected in the same term twice.
    if drill.rng.random_ratio(2, 3) {
        for host in voters.clone() {
            drill.stop(host).await;
        }
    }
    let copies: Vec<MemoryDisk> = voters.clone().map(|it| world.disk(it).copy()).collect();
    let expected = drill.expected.clone();
    drill.require_healing().await?;
    drill.fill(4_000, 1_000).await?;
    world.settle().await;
    let old_files = data_dir().join(format!("replaced-{}/wal", world.id(replica)));

    if drill.rng.random_ratio(2, 3) {
        drill.stop(replica).await;
    }
    if drill.rng.random() {
        // The replica then gets a snapshot, and sees none of the entries that contradict its own.
        world.configure(|config| {
            config.snapshot_log_bytes_min = 1024;
            config.log_keep_bytes_max = 1024;
        });
    }
    for (host, copy) in copies.into_iter().enumerate() {
        world.kill_now(host);
        world.swap_disk(host, copy);
    }
    drill.expected = expected;
    for host in voters {
        world.start(host).await;
    }
    // The new log may be shorter or longer than the replica's.
    let bytes = drill.pick(&[0, 100, 12_000, 60_000]);
    drill.fill(bytes, 1_000).await?;
    sleep(drill.pick(&[Duration::ZERO, FLUSH_TIME])).await;
    // The replica's successor has room only if the old files are deleted.
    let disk = world.disk(replica);
    disk.set_capacity(Some(u64::MAX));
    let used = u64::MAX - disk.free_bytes(&data_dir()).unwrap_or(0);
    disk.set_capacity(Some(used + (200 << 10)));
    drill.supervise(OBSERVE_TIME).await?;
    world.disk(replica).set_capacity(None);
    drill.require_healing().await?;
    ensure(
        world
            .disk(replica)
            .list(&old_files)
            .is_ok_and(|it| !it.is_empty()),
        || "only_copy: the replica has deleted the writes that the voters lost".to_owned(),
    )
}
