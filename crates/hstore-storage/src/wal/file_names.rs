//! File names in the WAL directory.

const SEGMENT_SUFFIX: &str = ".wal";
/// A purged segment that is kept, under its old number, to reuse its written blocks. Once it
/// is reused, an empty file keeps the name for a while.
const SPARE_SUFFIX: &str = ".spare";
const MARKER_SUFFIX: &str = ".newest";
/// Sequence numbers are zero-padded to this width, so that names sort numerically.
const DIGITS: usize = 20;

pub(super) fn segment_name(sequence: u64) -> String {
    format!("{sequence:020}{SEGMENT_SUFFIX}")
}

pub(super) fn spare_name(sequence: u64) -> String {
    format!("{sequence:020}{SPARE_SUFFIX}")
}

pub(super) fn marker_name(sequence: u64) -> String {
    format!("{sequence:020}{MARKER_SUFFIX}")
}

/// Returns the sequence number in the marker's name, or `None` for any other name.
pub(super) fn parse_marker(name: &str) -> Option<u64> {
    parse(name, MARKER_SUFFIX)
}

/// Returns the sequence number in a segment file name, or `None` for any other name.
pub(super) fn parse_segment(name: &str) -> Option<u64> {
    parse(name, SEGMENT_SUFFIX)
}

/// Returns the old sequence number in a spare file name, or `None` for any other name.
pub(super) fn parse_spare(name: &str) -> Option<u64> {
    parse(name, SPARE_SUFFIX)
}

fn parse(name: &str, suffix: &str) -> Option<u64> {
    let digits = name.strip_suffix(suffix)?;
    let is_valid = digits.len() == DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
    // Sequence numbers start at 1, so zeroed bytes never match a segment. They must fit in the
    // lower half of a `SegmentTag`.
    is_valid
        .then(|| digits.parse::<u32>().ok())?
        .filter(|sequence| *sequence > 0)
        .map(u64::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_valid_names() {
        assert_eq!(segment_name(7), "00000000000000000007.wal");
        assert_eq!(spare_name(7), "00000000000000000007.spare");
        assert_eq!(
            parse_segment(&segment_name(4_294_967_295)),
            Some(4_294_967_295)
        );
        assert_eq!(parse_spare(&spare_name(7)), Some(7));
        for name in [
            "7.wal",
            "00000000000000000000.wal",
            "0000000000000000000a.wal",
            "x",
            "",
        ] {
            assert_eq!(parse_segment(name), None, "{name}");
        }
        assert_eq!(parse_segment(&segment_name(4_294_967_296)), None);
        assert_eq!(parse_segment(&spare_name(7)), None);
        assert_eq!(parse_spare(&segment_name(7)), None);
    }
}
