//! Compares encodings with the files in `tests/golden`. Set `UPDATE_GOLDEN=1` to regenerate them.

use std::fmt::{Debug, Write as _};

use bytes::Bytes;
use hstore_core::codec::DecodeError;
use hstore_core::command::Proposal;
use hstore_core::id::Revision;
use hstore_core::outcome::{Outcome, Refusal, Reply};

use crate::common::decode_outcome;

type Decoder<T> = fn(Bytes) -> Result<T, DecodeError>;

/// Returns the line of a golden file for `bytes`.
pub(crate) fn line(label: &str, bytes: &[u8]) -> String {
    let mut text = format!("{label}: ");
    for byte in bytes {
        write!(text, "{byte:02x}").unwrap();
    }
    text + "\n"
}

/// Returns a function that checks the round trip and framing of a value and returns its line.
pub(crate) fn encoder<T: PartialEq + Debug>(
    encode: fn(&T) -> Bytes,
    decode: Decoder<T>,
) -> impl Fn(&str, T) -> String {
    move |label, value| {
        let encoded = encode(&value);
        assert_eq!(decode(encoded.clone()), Ok(value), "{label}");
        assert_rejects_bad_frames(&encoded, decode);
        line(label, &encoded)
    }
}

pub(crate) fn proposal(label: &str, proposal: Proposal) -> String {
    encoder(Proposal::encode, Proposal::decode)(label, proposal)
}

pub(crate) fn outcome(label: &str, result: Result<Reply, Refusal>) -> String {
    let revision = Revision(42);
    encoder(Outcome::encode, decode_outcome)(label, Outcome { revision, result })
}

pub(crate) fn check(file: &str, lines: impl IntoIterator<Item = String>) {
    let text: String = lines.into_iter().collect();
    let path = format!("{}/tests/golden/{file}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap();
    assert_eq!(
        text, expected,
        "{file}: a format change requires a new version byte"
    );
}

pub(crate) fn assert_rejects_bad_frames<T: PartialEq + Debug>(encoded: &Bytes, decode: Decoder<T>) {
    for len in 0..encoded.len() {
        let result = decode(encoded.slice(..len));
        assert_eq!(result, Err(DecodeError::Truncated), "length {len}");
    }
    let padded = decode([&encoded[..], &[0]].concat().into());
    assert!(matches!(padded, Err(DecodeError::Malformed(_))));
    let with_version = |version: u8| decode([&[version], &encoded[1..]].concat().into());
    assert!(matches!(with_version(0), Err(DecodeError::Malformed(_))));
    let found = encoded[0] + 1;
    let known = encoded[0];
    let too_new = DecodeError::TooNew { found, known };
    assert_eq!(with_version(found), Err(too_new));
}
