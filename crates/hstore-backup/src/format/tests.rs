//! Tests of the encodings and names of archive objects.

use super::*;

const CLUSTER: ClusterId = ClusterId(0xc1);

fn entries() -> Vec<Entry> {
    let entry = |index, payload: &'static [u8]| Entry {
        id: LogId {
            term: Term(2),
            leader: NodeId(3),
            index: LogIndex(index),
        },
        time_us: 0x100 + index,
        is_time_exact: index == 7,
        payload: Bytes::from_static(payload),
    };
    vec![entry(7, b"\x01\x00"), entry(8, b"abc")]
}

fn segment() -> (SegmentName, Bytes) {
    encode_segment(CLUSTER, Revision(5), &entries()).unwrap()
}

fn hex(bytes: &[u8]) -> String {
    let digits: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    digits.concat()
}

#[test]
fn version_1_encoding_is_stable() {
    let (name, bytes) = segment();
    let fixed = "01c100000000000000080000000000000005000000000000000801000000000000";
    let golden = [
        "68737472736567",
        fixed,
        "0700000000000000",
        "02000000000000000300000000000000070100000000000001020000000100",
        "0200000000000000030000000000000008010000000000000003000000616263",
        "6eb24247",
    ];
    assert_eq!(hex(&bytes), golden.concat());
    assert_eq!(decode_segment(&name, bytes), Ok(entries()));
    let head = Head {
        cluster: CLUSTER,
        point: name.last,
    };
    assert_eq!(
        hex(&head.encode()),
        ["68737472686564", fixed, "9e2bcc96"].concat()
    );
    assert_eq!(Head::decode(CLUSTER, head.encode()), Ok(head));
}

#[test]
fn version_2_encoding_is_stable() {
    let (name, plain) = segment();
    let outline = Bytes::from_static(b"ab");
    let file = Bytes::from_static(b"c");
    let bytes = EncryptedSegment { outline, file }.encode(&name);
    let fixed = "02c100000000000000080000000000000005000000000000000801000000000000";
    let golden = ["68737472736567", fixed, "0200000000000000616263"].concat();
    assert_eq!(hex(&bytes[..bytes.len() - 4]), golden);
    let decoded = EncryptedSegment::decode(&name, &bytes).unwrap().unwrap();
    assert_eq!(
        (&decoded.outline[..], &decoded.file[..]),
        (&b"ab"[..], &b"c"[..])
    );
    assert!(EncryptedSegment::decode(&name, &bytes.slice(..bytes.len() - 1)).is_err());
    assert!(EncryptedSegment::decode(&name, &plain).unwrap().is_none());
    assert_eq!(decode_segment(&name, bytes), Err(FormatError::Encrypted));
}

#[test]
fn version_4_encoding_is_stable() {
    let link = |(state_hash, is_verbatim)| Link {
        state_hash,
        is_verbatim,
    };
    let links = [(Some(0xa1), false), (None, true), (Some(0xa3), true)].map(link);
    let encode = |links| encode_chained(CLUSTER, Revision(5), &entries(), links).unwrap();
    let (name, bytes) = encode(&links);
    let (_name, plain) = segment();
    let golden = [
        "6873747273656704",
        &hex(&plain[8..plain.len() - 4]),
        "01a10000000000000002000000000000000003a300000000000000",
    ];
    assert_eq!(hex(&bytes[..bytes.len() - 4]), golden.concat());
    let decoded = decode_chained(&name, bytes).unwrap();
    assert_eq!(decoded.entries, entries());
    assert_eq!([6, 7, 8].map(|it| decoded.link(LogIndex(it))), links);
    let short = decode_chained(&name, encode(&links[1..]).1);
    assert_eq!(short, Err(FormatError::Damaged));
}

#[test]
fn only_canonical_names_are_parsed() {
    let (name, _bytes) = segment();
    let log = "00000000000000c1/log/00000000000000000007-00000000000000000008-r5-t264.log";
    let snapshot = "00000000000000c1/snapshots/00000000000000000008-r5-t264.snap";
    let cluster = CLUSTER;
    let point = name.last;
    for (text, name) in [
        (log, ObjectName::Segment(name)),
        (
            snapshot,
            ObjectName::Snapshot(SnapshotName { cluster, point }),
        ),
        ("00000000000000c1/head", ObjectName::Head(CLUSTER)),
    ] {
        assert_eq!(ObjectName::parse(text), Some(name));
        assert_eq!(ObjectName::parse(&format!("{text}#1")), None);
        assert_eq!(ObjectName::parse(&text[1..]), None);
    }
    assert_eq!(ObjectName::parse(&log.replace("07-", "09-")), None);
    assert_eq!(ObjectName::parse(&log.replace("log/", "old/")), None);
}

#[test]
fn every_flipped_bit_and_truncation_is_detected() {
    let (name, bytes) = segment();
    for offset in 0..bytes.len() {
        let truncated = decode_segment(&name, bytes.slice(..offset));
        assert_eq!(truncated, Err(FormatError::Damaged), "length {offset}");
        for bit in 0..8 {
            let mut flipped = bytes.to_vec();
            flipped[offset] ^= 1 << bit;
            let expected = match offset {
                0..7 => FormatError::Foreign,
                _ => FormatError::Damaged,
            };
            assert_eq!(decode_segment(&name, flipped.into()), Err(expected));
        }
    }
}

#[test]
fn intact_segment_is_rejected_under_another_name_or_version() {
    let (name, bytes) = segment();
    let cluster = ClusterId(9);
    let first = LogIndex(6);
    let foreign = decode_segment(&SegmentName { cluster, ..name }, bytes.clone());
    assert_eq!(foreign, Err(FormatError::OtherCluster(CLUSTER)));
    let renamed = decode_segment(&SegmentName { first, ..name }, bytes.clone());
    assert_eq!(renamed, Err(FormatError::Renamed));
    let mut newer = bytes.to_vec();
    newer[7] = 7;
    let newer = decode_segment(&name, newer.into());
    assert_eq!(newer, Err(FormatError::TooNew(7)));
}

#[test]
fn entries_with_a_gap_are_not_encoded() {
    let mut entries = entries();
    entries[1].id.index = LogIndex(9);
    assert_eq!(encode_segment(CLUSTER, Revision(5), &entries), None);
}
