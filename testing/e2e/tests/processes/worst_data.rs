//! Small requests that touch much stored data, on a node whose memory is capped.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use bytes::Bytes;
use futures::{future, stream};
use hstore_harness::world::*;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::request_op::Request as Op;
use hstore_proto::etcdserverpb::watch_client::WatchClient;
use hstore_proto::etcdserverpb::watch_request::RequestUnion;
use hstore_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, WatchCreateRequest, WatchRequest,
};

use crate::worst_input::start_capped;

fn key(n: usize) -> String {
    format!("k{n:06}")
}

fn op(request: Op) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

fn first(count: usize) -> RangeRequest {
    RangeRequest {
        key: key(0).into(),
        range_end: key(count).into(),
        ..RangeRequest::default()
    }
}

fn read_first(count: usize) -> RequestOp {
    op(Op::RequestRange(first(count)))
}

fn delete_first(count: usize) -> RequestOp {
    op(Op::RequestDeleteRange(DeleteRangeRequest {
        key: key(0).into(),
        range_end: key(count).into(),
        prev_kv: false,
    }))
}

fn fill(node: &Node, count: usize, value_bytes: usize) {
    let mut kv = node.kv();
    let value = Bytes::from(vec![b'v'; value_bytes]);
    for n in 0..count {
        kv.put(key(n), value.clone()).unwrap();
    }
}

#[test]
fn large_values_are_copied_returned_and_watched_within_the_memory() {
    const KEYS: usize = 100;
    let world = World::new();
    let mut node = start_capped(&world);
    fill(&node, KEYS, 1_500_000);
    let copy = |n| {
        op(Op::RequestPut(PutRequest {
            key: key(n).into(),
            ignore_value: true,
            ..PutRequest::default()
        }))
    };
    let refused = node.kv().txn(txn((0..KEYS).map(copy).collect()));
    assert_contains(refused.unwrap_err().message(), "split the transaction");
    let address = node.address();
    // 43 values are the most that the state machine loads for one result.
    concurrently(&[(); 4], |()| {
        let result = Kv::connect(&address).txn(txn(vec![read_first(43)]));
        assert_eq!(code_of(&result.map(drop).unwrap_err()).1, "answer_untold");
    });
    // Each of these needs the budget that the previous one has released.
    for _ in 0..3 {
        node.kv().txn(txn(vec![read_first(10)])).unwrap();
    }

    // Other threads serve these, and must reuse the memory that the requests above have freed.
    let read = |n| {
        op(Op::RequestRange(RangeRequest {
            key: key(n).into(),
            ..RangeRequest::default()
        }))
    };
    let refused = node.kv().txn(txn((0..43).map(read).collect()));
    assert_eq!(code_of(&refused.map(drop).unwrap_err()).1, "answer_untold");
    runtime().block_on(async {
        let mut client =
            KvClient::new(endpoint(&address).connect_lazy()).max_decoding_message_size(usize::MAX);
        assert_eq!(
            client.range(first(43)).await.unwrap().get_ref().kvs.len(),
            43
        );
    });

    let deleted = node.kv().txn(txn(vec![delete_first(KEYS)])).unwrap();
    let create = WatchCreateRequest {
        key: key(0).into(),
        range_end: key(KEYS).into(),
        start_revision: deleted.header.unwrap().revision,
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    runtime().block_on(async {
        let mut client = WatchClient::new(endpoint(&address).connect_lazy())
            .max_decoding_message_size(usize::MAX);
        let request_union = Some(RequestUnion::CreateRequest(create));
        let watch = client.watch(stream::iter([WatchRequest { request_union }]));
        let mut responses = watch.await.unwrap().into_inner();
        let mut seen = 0;
        while seen < KEYS {
            let response = responses.message().await.unwrap().unwrap();
            for event in response.events {
                assert_eq!(event.prev_kv.unwrap().key, key(seen));
                seen += 1;
            }
            assert_eq!(response.fragment, (1..KEYS).contains(&seen));
        }
    });
    node.kill();
    assert_eq!(start_capped(&world).kv().count().unwrap(), 0);
}

#[test]
fn transactions_that_overfill_an_entry_are_proposed_again() {
    let world = World::new();
    let node = world.start("n1", "");
    fill(&node, 3, 1_000_000);
    runtime().block_on(async {
        let client = KvClient::new(endpoint(&node.address()).connect().await.unwrap());
        let read = async |_| client.clone().txn(txn(vec![read_first(3)])).await.map(drop);
        future::try_join_all((0..24).map(read)).await.unwrap();
    });
}

#[test]
fn http_watch_gives_a_fragmented_revision_one_id() {
    let world = World::new();
    let node = world.start("n1", "");
    fill(&node, 3, 600_000);
    node.kv().txn(txn(vec![delete_first(3)])).unwrap();
    node.put("k", "last");
    let mut stream = TcpStream::connect(node.address()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
        .write_all(b"GET /watch/k?prefix&previous&rev=5 HTTP/1.0\r\n\r\n")
        .unwrap();
    let lines = BufReader::new(stream).lines().map(Result::unwrap);
    let lines: Vec<_> = lines.take_while(|line| line != "id: 6").collect();
    let count = |text| lines.iter().filter(|line| *line == text).count();
    assert_eq!(["event: delete", "id: 5"].map(count), [3, 1]);
}
