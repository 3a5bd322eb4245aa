//! Disks lose synced data. No member then serves wrong data or deletes what it alone has, and the
//! cluster heals if a majority is intact.

use std::time::Duration;

use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::disk::{Disk, OpenMode};
use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::time::sleep;

use super::{Checked, Script, ensure};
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

pub(super) async fn run(script: &mut Script<'_>) -> Checked {
    let world = script.world;
    let snapshot_log_bytes = script.pick(&[64 << 10, 64 << 20, 64 << 20]);
    world.configure(move |config| {
        config.snapshot_log_bytes_min = snapshot_log_bytes;
        config.log_tail_bytes_max = 1024;
        config.block_bytes = 1024;
    });
    world.cluster(script.voters).await;
    if script.rng.random() {
        world
            .prefer_leader(script.rng.random_range(0..script.voters))
            .await;
    }
    let value_max = script.pick(&[1_000, 20_000, 20_000, 1_200_000]);
    script.fill(20_000 + 2 * value_max, value_max).await?;
    script.fill(4_000, 1_000).await?;
    match script.rng.random_range(0..4) {
        0 => damage_running_leader(script).await,
        1 => roll_back(script).await,
        _ => damage_stopped_members(script).await,
    }
}

async fn add_replica(script: &Script<'_>) -> Checked<usize> {
    let world = script.world;
    let host = script.world.add_host();
    let leader = script.node(world.wait_leader().await);
    world.make_replica(host);
    script.start_new(host, &leader).await?;
    let added = world.add_member(host, &leader, soon()).await;
    added.map_err(|error| format!("availability: a replica cannot join: {error}"))?;
    Ok(host)
}

/// Damages a host's WAL. A zeroed tail spares the head of the newest segment.
fn damage_log(script: &mut Script<'_>, host: usize, damage: Damage) {
    let disk = script.world.disk(host);
    let mut files = damageable_files(&disk);
    files.retain(|(path, _len)| path.extension().is_some_and(|it| it == "wal"));
    let (file, first_sector) = match damage {
        Damage::ZeroedTail => (files.len() - 1, 1),
        Damage::ZeroedSector | Damage::Unreadable => (script.rng.random_range(0..files.len()), 0),
    };
    let (path, used) = &files[file];
    let start = script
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
    script.world.trace.record(&format!(
        "{damage:?} on {host} in {} at {start}",
        path.display()
    ));
}

/// Replication finds the damage, for a new replica or for a voter that the quorum needs.
async fn damage_running_leader(script: &mut Script<'_>) -> Checked {
    let world = script.world;
    let damage = script.pick(&[Damage::ZeroedSector, Damage::Unreadable]);
    let leader = world.wait_leader().await;
    if script.voters == 3 && script.rng.random() {
        let lagging = (leader + 1) % 3;
        let other = (leader + 2) % 3;
        script.stop(lagging).await;
        script.fill(100_000, 20_000).await?;
        script.fill(4_000, 1_000).await?;
        damage_log(script, leader, damage);
        script.stop(other).await;
        world.start(lagging).await;
        script.write(8).await?;
    } else {
        damage_log(script, leader, damage);
        add_replica(script).await?;
    }
    let reason = world.stop_reason(leader);
    ensure(reason.is_none(), || {
        format!("availability: the leader stopped: {reason:?}")
    })?;
    script.require_healing().await
}

/// All members exit, and the logs of one or two are damaged.
async fn damage_stopped_members(script: &mut Script<'_>) -> Checked {
    let world = script.world;
    if script.rng.random_ratio(1, 4) {
        add_replica(script).await?;
    }
    sleep(FLUSH_TIME).await;
    let exit = script.pick(&[Exit::Stop, Exit::Kill, Exit::Kill, Exit::PowerLoss]);
    let mut victims: Vec<usize> = (0..world.host_count()).collect();
    for &host in &victims {
        match exit {
            Exit::Stop => script.stop(host).await,
            Exit::Kill => world.kill_now(host),
            Exit::PowerLoss => world.cut_power(host),
        }
    }
    victims.shuffle(&mut script.rng);
    victims.truncate(script.pick(&[1, 2]));
    let damage = script.pick(&[
        Damage::ZeroedSector,
        Damage::ZeroedTail,
        Damage::ZeroedTail,
        Damage::Unreadable,
    ]);
    for &host in &victims {
        damage_log(script, host, damage);
    }
    let lost_votes = victims.iter().filter(|host| **host < script.voters).count();
    let has_own_copy =
        world.host_count() == 1 && damage == Damage::ZeroedTail && exit != Exit::PowerLoss;
    if 2 * lost_votes < script.voters || has_own_copy {
        return script.require_healing().await;
    }
    let segments = segment_files(&world.disk(victims[0]));
    script.supervise(OBSERVE_TIME).await?;
    let is_out = world
        .node(victims[0])
        .is_none_or(|it| it.pending_replacement().is_some());
    ensure(
        !is_out || segment_files(&world.disk(victims[0])) == segments,
        || "only_copy: a node that cannot heal has changed its segments".to_owned(),
    )
}

/// All voters return to copies of their directories, while a replica keeps the later writes.
async fn roll_back(script: &mut Script<'_>) -> Checked {
    let world = script.world;
    let voters = 0..script.voters;
    let replica = add_replica(script).await?;
    world.settle().await;
    // After a restart from cold copies, the same leader can be elected in the same term twice.
    if script.rng.random_ratio(2, 3) {
        for host in voters.clone() {
            script.stop(host).await;
        }
    }
    let copies: Vec<MemoryDisk> = voters.clone().map(|it| world.disk(it).copy()).collect();
    let expected = script.expected.clone();
    script.require_healing().await?;
    script.fill(4_000, 1_000).await?;
    world.settle().await;
    let old_files = data_dir().join(format!("replaced-{}/wal", world.id(replica)));

    if script.rng.random_ratio(2, 3) {
        script.stop(replica).await;
    }
    if script.rng.random() {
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
    script.expected = expected;
    for host in voters {
        world.start(host).await;
    }
    // The new log may be shorter or longer than the replica's.
    let bytes = script.pick(&[0, 100, 12_000, 60_000]);
    script.fill(bytes, 1_000).await?;
    sleep(script.pick(&[Duration::ZERO, FLUSH_TIME])).await;
    // The replica's successor has room only if the old files are deleted.
    let disk = world.disk(replica);
    disk.set_capacity(Some(u64::MAX));
    let used = u64::MAX - disk.free_bytes(&data_dir()).unwrap_or(0);
    disk.set_capacity(Some(used + (200 << 10)));
    script.supervise(OBSERVE_TIME).await?;
    world.disk(replica).set_capacity(None);
    script.require_healing().await?;
    ensure(
        world
            .disk(replica)
            .list(&old_files)
            .is_ok_and(|it| !it.is_empty()),
        || "only_copy: the replica has deleted the writes that the voters lost".to_owned(),
    )
}
