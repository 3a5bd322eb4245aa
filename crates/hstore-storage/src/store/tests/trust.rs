//! Tests for storing the trust document.

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::codec::Batch;
use hstore_core::command::{Command, Proposal};
use hstore_core::id::LeaseTime;
use hstore_core::trust::ReplaceTrust;

use super::super::ApplyItem;
use super::backup::{backup_bytes, inspect_backup};
use super::snapshots::receive;
use super::world::*;

const DOCUMENT: &[u8] = b"the private key of the CA";

fn world_with_document() -> World {
    let command = Command::ReplaceTrust(ReplaceTrust {
        expected_version: 0,
        bytes: Bytes::from_static(DOCUMENT),
    });
    let proposal = Proposal::new(Principal::Node, command);
    let time = LeaseTime(0);
    let proposals = vec![proposal.encode()];
    let mut world = World::new();
    world.apply(ApplyItem::Batch(Batch { time, proposals }.encode()));
    assert_eq!(world.store().trust().bytes, DOCUMENT);
    world
}

#[test]
fn document_survives_restarts_and_snapshot_installation() {
    let mut world = world_with_document();
    let path = world.snapshot_and_purge();
    let replica = receive(&world, &path);
    replica.store().install_snapshot(&path).unwrap();
    assert_matches_model(replica.store(), &world.model);
    for restart in [World::lose_power, World::crash, World::reopen] {
        restart(&mut world);
        world.check();
    }
}

#[test]
fn backup_omits_the_document() {
    let world = world_with_document();
    let backup = backup_bytes(world.store(), 4096);
    assert!(!backup.windows(DOCUMENT.len()).any(|part| part == DOCUMENT));
    inspect_backup(&backup).unwrap();
    world.check();
}
