//! The entry point for fuzzing the decoders of the peer protocol.

use std::hint::black_box;

use bytes::Bytes;
use hstore_core::command::Proposal;
use hstore_core::outcome::Outcome;

use crate::encoded_proposals;
use crate::env::Hello;
use crate::membership::op::LeaderOp;
use crate::peer::wire::{ReadIndexRequest, ReadIndexResponse, decode_progress, decode_report};
use crate::peer::{Report, RpcRequest, RpcResponse, decode};
use crate::propose::wire::{ForwardRequest, ForwardResponse};
use crate::raft::{encode_payload, wire};

fn decode_proposals(payload: &Bytes) {
    for proposal in encoded_proposals(payload) {
        black_box(Proposal::decode(proposal).ok());
    }
}

/// Passes `frame` to every decoder of peer input and discards the results. It must never panic.
pub fn fuzz_peer_frame(frame: &Bytes) {
    black_box(Hello::decode(frame).ok());
    black_box(
        decode(frame).map(|request: RpcRequest| LeaderOp::decode(request.kind, &request.body)),
    );
    black_box(decode(frame).map(RpcResponse::into_result));
    black_box((decode::<String>(frame), decode::<Report>(frame)));
    black_box((
        decode::<ReadIndexRequest>(frame),
        decode::<ReadIndexResponse>(frame),
    ));
    black_box((decode_report(frame), decode_progress(frame)));
    black_box(wire::decode_vote_request(frame));
    black_box(wire::decode_vote_response(frame));
    black_box(wire::decode_transfer(frame));
    black_box(wire::decode_append_result(frame));
    // A large entry payload arrives as a frame of its own.
    decode_proposals(frame);
    let append = decode(frame).and_then(|header| wire::decode_append(header, Vec::new()));
    for entry in append.iter().flat_map(|append| &append.entries) {
        decode_proposals(&encode_payload(&entry.payload));
    }
    let begin = decode::<wire::SnapshotChunk>(frame).and_then(|chunk| chunk.begin);
    black_box(begin.as_ref().map(wire::decode_snapshot_begin));
    black_box(decode::<wire::SnapshotAck>(frame));
    for item in decode::<ForwardRequest>(frame).unwrap_or_default().items {
        black_box(Proposal::decode(item.proposal).ok());
    }
    for item in decode::<ForwardResponse>(frame).unwrap_or_default().items {
        black_box(Outcome::decode(item.outcome, frame).ok());
    }
}
