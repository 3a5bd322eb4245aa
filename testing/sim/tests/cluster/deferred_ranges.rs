//! The large ranges of a transaction, which its node reads after the leader has applied it.

use hstore_core::command::{Operation, Txn};
use hstore_core::range::Range;

use crate::support::*;

fn put_operation(key: &str) -> Operation {
    let Command::Put(put) = put(key, "v", None).command else {
        unreachable!()
    };
    Operation::Put(put)
}

#[test]
fn lagging_follower_waits_for_the_revision() {
    run(1, async |world| {
        let nodes = world.cluster(3).await;
        let txn = |then| {
            Command::Txn(Txn {
                then,
                ..Txn::default()
            })
        };
        let puts = (0..1100).map(|key| put_operation(&key.to_string()));
        execute(&nodes[0], txn(puts.collect())).await;
        sleep(Duration::from_secs(3)).await;
        let slow = Duration::from_millis(100);
        world.disk_latency(2).slow(slow, slow);
        let all = Operation::Range(Range::new(KeyRange::all()));
        let reply = propose(&nodes[2], txn(vec![put_operation("new"), all])).await;
        let Ok(Reply::Txn { replies, .. }) = reply else {
            panic!("{reply:?}");
        };
        assert!(matches!(&replies[1], Reply::Range(result) if result.count == 1101));
    });
}
