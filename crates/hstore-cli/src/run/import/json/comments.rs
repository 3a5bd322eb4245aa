//! Replaces the comments in JSON documents with spaces, so that every other byte keeps its position.

/// The position in the input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::run::import) enum Comments {
    #[default]
    Outside,
    String,
    Escape,
    /// A line that starts with `#`, which is allowed between documents.
    Hash,
    /// After a slash, which the next byte may turn into a comment.
    Slash,
    Line,
    Block,
    BlockStar,
}

impl Comments {
    /// Blanks the comments in `bytes[start..]`. In the state `Slash`, the slash must precede `start`.
    pub(in crate::run::import) fn blank(&mut self, bytes: &mut [u8], start: usize) {
        use Comments::{Block, BlockStar, Escape, Hash, Line, Outside, Slash, String};
        for index in start..bytes.len() {
            let before = *self;
            let is_line_end = matches!(bytes[index], b'\n' | b'\r');
            *self = match (before, bytes[index]) {
                (Block | BlockStar, b'*') => BlockStar,
                (BlockStar, b'/') | (String, b'"') => Outside,
                (Block | BlockStar, _) | (Slash, b'*') => Block,
                _ if is_line_end => Outside,
                (Line, _) | (Slash, b'/') => Line,
                (Hash, _) | (Outside, b'#') => Hash,
                (String, b'\\') => Escape,
                (String | Escape, _) | (Outside | Slash, b'"') => String,
                (Outside, b'/') => Slash,
                (Outside | Slash, _) => Outside,
            };
            if before == Slash && matches!(self, Line | Block) {
                bytes[index - 1..=index].fill(b' ');
            } else if matches!(before, Line | Block | BlockStar) && !is_line_end {
                bytes[index] = b' ';
            }
        }
    }

    pub(in crate::run::import) fn is_unclosed(self) -> bool {
        matches!(self, Comments::Block | Comments::BlockStar)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_are_blanked_however_the_input_is_split() {
        let input = b"# a/*\"\n{\"//\\\"/*\": 1, // \"x\r\n/*/ * **/\"b\": 2/**/}";
        let blank = b"# a/*\"\n{\"//\\\"/*\": 1,      \r\n         \"b\": 2    }";
        for split in 0..input.len() {
            let mut bytes = input.to_vec();
            let mut state = Comments::default();
            state.blank(&mut bytes[..split], 0);
            state.blank(&mut bytes, split);
            assert_eq!((&bytes[..], state), (&blank[..], Comments::Outside));
        }
    }
}
