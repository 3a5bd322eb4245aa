//! Segment tags. Each record identifies its segment by the sequence number and a secret salt.
//!
//! Recovery scans bytes that clients control: old values in a recycled file, and the value after a
//! torn header. A client could craft a value that parses as records of a future segment. Without
//! the salt, recovery could mistake it for corruption or for real entries. `SQLite` salts its WAL
//! similarly.

/// The sequence number in the low 32 bits and the salt in the high 32 bits. 0 matches no segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SegmentTag(pub(super) u64);

impl SegmentTag {
    pub(super) fn new(sequence: u64, salt: u32) -> SegmentTag {
        SegmentTag(sequence | u64::from(salt) << 32)
    }

    pub(super) fn sequence(self) -> u64 {
        self.0 & u64::from(u32::MAX)
    }

    pub(super) fn salt(self) -> u32 {
        (self.0 >> 32) as u32
    }
}

/// Decides which tags belong to a segment, based on the possibly corrupt start of its file.
#[derive(Clone, Copy, Debug)]
pub(super) struct TagFilter {
    pub(super) sequence: u64,
    /// The tag built from the preamble and the head payload, and the tag in the head record's
    /// header. A bit flip can corrupt either one.
    pub(super) copies: [SegmentTag; 2],
}

impl TagFilter {
    pub(super) fn only(tag: SegmentTag) -> TagFilter {
        TagFilter {
            sequence: tag.sequence(),
            copies: [tag; 2],
        }
    }

    /// Returns whether a record with this tag may belong to the segment.
    pub(super) fn accepts(&self, tag: SegmentTag) -> bool {
        let in_segment = |tag: SegmentTag| tag.sequence() == self.sequence;
        let [preamble, head] = self.copies;
        in_segment(tag)
            && if in_segment(preamble) || in_segment(head) {
                self.copies.contains(&tag)
            } else {
                // If both copies name the same other segment, this is a recycled file that was
                // never initialized. Otherwise the start may be corrupt, and any plausible record
                // counts as evidence of that.
                preamble != head || preamble == SegmentTag::default()
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_either_copy_or_any_salt_if_both_are_corrupt() {
        let genuine = SegmentTag::new(7, 5);
        let forged = SegmentTag::new(7, 6);
        let other = SegmentTag::new(3, 5);
        let torn = SegmentTag(0x0123_4567_89ab_cdef);
        // (preamble tag, head record tag, accepts genuine, accepts forged)
        let table = [
            (genuine, genuine, true, false),
            (torn, genuine, true, false),
            (genuine, torn, true, false),
            (other, other, false, false),
            (torn, other, true, true),
            (SegmentTag::default(), SegmentTag::default(), true, true),
        ];
        for (preamble, head, accepts_genuine, accepts_forged) in table {
            let filter = TagFilter {
                sequence: 7,
                copies: [preamble, head],
            };
            assert_eq!(filter.accepts(genuine), accepts_genuine, "{filter:?}");
            assert_eq!(filter.accepts(forged), accepts_forged, "{filter:?}");
            assert!(!filter.accepts(other), "{filter:?}");
        }
    }
}
