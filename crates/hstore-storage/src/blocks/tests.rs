//! Tests for block round trips, format stability and corruption detection.

#![allow(clippy::unwrap_used, reason = "tests")]

use hstore_core::record::Meta;

use super::*;

fn record(revision: i64, sub: u32, key: &str, value: &[u8]) -> Record {
    Record {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value),
        meta: Meta {
            create_revision: Revision(2),
            mod_revision: Revision(revision),
            sub,
            version: revision - 1,
            lease: -7,
        },
    }
}

fn pack(block_bytes: usize, records: &[Record]) -> Vec<PackedBlock> {
    let mut packer = Packer::new(block_bytes);
    let mut blocks: Vec<PackedBlock> = records.iter().filter_map(|r| packer.push(r)).collect();
    blocks.extend(packer.finish());
    blocks
}

fn unpack(blocks: &[PackedBlock]) -> Vec<Record> {
    let mut records = Vec::new();
    for packed in blocks {
        let block = Block::decode(&packed.bytes).unwrap();
        assert_eq!((block.first(), block.last()), (packed.first, packed.last));
        assert_eq!(block.entries().len(), packed.records as usize);
        records.extend(block.entries().iter().map(|entry| block.record(entry)));
    }
    records
}

#[test]
fn records_round_trip_within_block_size() {
    let records: Vec<Record> = (2..2000)
        .map(|n| record(n / 2, (n % 2) as u32, &format!("key-{n}"), &n.to_le_bytes()))
        .collect();
    let blocks = pack(4096, &records);
    assert!(blocks.len() > 10);
    let largest = blocks.iter().map(|block| block.bytes.len()).max();
    assert!(largest.unwrap() <= 4096 + HEADER_BYTES);
    assert_eq!(unpack(&blocks), records);
}

#[test]
fn oversized_record_gets_its_own_block() {
    let large = vec![7; 1536 * 1024];
    let records = [
        record(2, 0, "a", b"small"),
        record(3, 0, "b", &large),
        record(4, 0, "c", b"small"),
        record(5, 0, "d", b""),
    ];
    let blocks = pack(4096, &records);
    let sizes: Vec<u32> = blocks.iter().map(|block| block.records).collect();
    assert_eq!(sizes, [1, 1, 2]);
    assert_eq!(unpack(&blocks), records);
}

#[test]
fn incompressible_block_is_stored_plain() {
    let noise: Vec<u8> = (0u32..4096)
        .map(|n| (n.wrapping_mul(2_654_435_761) >> 13) as u8 ^ (n.wrapping_mul(40503) >> 7) as u8)
        .collect();
    for (value, kind) in [(vec![b'x'; 4096], LZ4), (noise, PLAIN)] {
        let blocks = pack(65536, &[record(2, 0, "k", &value)]);
        assert_eq!(blocks[0].bytes[1], kind);
        assert_eq!(unpack(&blocks)[0].value, value);
    }
}

#[test]
fn version_1_encoding_is_stable() {
    let mut records = [
        record(2, 0, "ab", b"cd"),
        record(2, 1, "e", b""),
        record(300, 0, "f", b"g"),
    ];
    for record in &mut records {
        record.meta.lease = 5;
    }
    let blocks = pack(65536, &records);
    let golden: &[u8] = &[
        1, 0, 3, 0, 0, 0, 30, 0, 0, 0, 0, 0, 0, 0, // header, checksum checked below
        2, 0, 2, 1, 5, 2, 2, b'a', b'b', b'c', b'd', // revision 2, sub 0
        0, 1, 2, 1, 5, 1, 0, b'e', // the same revision, sub 1
        170, 2, 0, 2, 171, 2, 5, 1, 1, b'f', b'g', // 298 revisions later
    ];
    let bytes = &blocks[0].bytes;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes[..10]), &bytes[14..]);
    assert_eq!(bytes[10..14], checksum.to_le_bytes());
    assert_eq!(&bytes[..10], &golden[..10]);
    assert_eq!(&bytes[14..], &golden[14..]);
    let key = engine_key(blocks[0].last);
    assert_eq!(key[..], [1, 0, 0, 0, 0, 0, 0, 1, 44, 0, 0, 0, 0]);
    assert_eq!(parse_engine_key(&key), Some(blocks[0].last));
}

#[test]
fn bit_flips_and_truncation_are_detected() {
    let records: Vec<Record> = (2..12)
        .map(|n| record(n, 0, "key", b"value value value"))
        .collect();
    let bytes = pack(65536, &records)[0].bytes.clone();
    assert_eq!(verify(&bytes), Ok(()));
    let is_rejected = |bytes: Bytes| verify(&bytes).is_err() && Block::decode(&bytes).is_err();
    for offset in 0..bytes.len() {
        for bit in 0..8 {
            let mut flipped = bytes.to_vec();
            flipped[offset] ^= 1 << bit;
            assert!(is_rejected(flipped.into()), "byte {offset}, bit {bit}");
        }
        assert!(is_rejected(bytes.slice(..offset)), "length {offset}");
    }
}

#[test]
fn malformed_block_with_valid_checksum_is_rejected() {
    let decode = |body: &[u8], records| {
        Block::decode(&encode_block(VERSION, body, records, true)).map(|_| ())
    };
    let one = [2, 0, 2, 1, 0, 1, 0, b'k'];
    assert_eq!(decode(&one, 1), Ok(()));
    assert_eq!(decode(&one, 2), Err(BlockError::Record));
    assert_eq!(decode(&one, u32::MAX), Err(BlockError::Record));
    assert_eq!(decode(&[], 0), Err(BlockError::Record));
    assert_eq!(
        decode(&[2, 0, 2, 1, 0, 1, 200, 1, b'k'], 1),
        Err(BlockError::Record)
    );
    let duplicate = [one, [0, 0, 2, 1, 0, 1, 0, b'k']].concat();
    assert_eq!(decode(&duplicate, 2), Err(BlockError::Order));
    let newer = [
        &[VERSION_WITH_STAMPS + 1][..],
        &encode_block(VERSION, &one, 1, true)[1..],
    ]
    .concat();
    assert_eq!(
        Block::decode(&newer.into()).map(|_| ()),
        Err(BlockError::Version {
            found: VERSION_WITH_STAMPS + 1
        })
    );
}

#[test]
fn value_lookup_requires_exact_position() {
    let records: Vec<Record> = (4..200)
        .map(|n| record(n / 2 * 3, (n % 2) as u32, "key", &n.to_le_bytes()))
        .collect();
    let body = Body::open(&pack(65536, &records)[0].bytes).unwrap();
    let cached = CachedBlock::new(body.clone());
    for record in &records {
        let mut position = record.meta.position();
        assert_eq!(body.value(position), Ok(Some(&record.value[..])));
        assert_eq!(cached.value(position), Ok(Some(&record.value[..])));
        position.revision.0 += 1;
        let none = Ok(None);
        assert_eq!((body.value(position), cached.value(position)), (none, none));
    }
    let malformed = Body::open(&encode_block(
        VERSION,
        &[2, 0, 2, 1, 0, 1, 9, b'k'],
        1,
        true,
    ))
    .unwrap();
    let position = Position::default();
    let error = Err(BlockError::Record);
    assert_eq!(malformed.value(position), error);
    assert_eq!(CachedBlock::new(malformed).value(position), error);
}
