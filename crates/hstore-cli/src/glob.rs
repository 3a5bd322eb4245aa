//! Matches keys against patterns with `*`, `?`, `[a-z]`, `[^a-z]` and backslash escapes. Like keys,
//! patterns are bytes.

/// A parsed pattern.
#[derive(Debug)]
pub(crate) struct Glob(Vec<Token>);

#[derive(Debug)]
enum Token {
    Byte(u8),
    Star,
    /// One byte that is in the inclusive ranges, or outside them if the class is negated.
    Class {
        ranges: Vec<(u8, u8)>,
        is_negated: bool,
    },
}

impl Glob {
    /// Parses a pattern. A `[` that is never closed is literal.
    pub(crate) fn new(mut pattern: &[u8]) -> Glob {
        let mut tokens = Vec::new();
        loop {
            let (token, rest) = match pattern {
                [] => return Glob(tokens),
                [b'*', rest @ ..] => (Token::Star, rest),
                [b'?', rest @ ..] => (Token::class(Vec::new(), true), rest),
                [b'[', rest @ ..] => parse_class(rest).unwrap_or((Token::Byte(b'['), rest)),
                [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (Token::Byte(*byte), rest),
            };
            tokens.push(token);
            pattern = rest;
        }
    }

    /// Returns the prefix that all matching keys have.
    pub(crate) fn prefix(&self) -> Vec<u8> {
        let literal = |token: &Token| match token {
            Token::Byte(byte) => Some(*byte),
            Token::Star | Token::Class { .. } => None,
        };
        self.0.iter().map_while(literal).collect()
    }

    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        // After a mismatch, only the last star needs to consume more.
        let mut index = 0;
        let mut offset = 0;
        let mut retry = None;
        while offset < key.len() {
            match (self.0.get(index), retry) {
                (Some(Token::Star), _) => {
                    retry = Some((index, offset + 1));
                    index += 1;
                }
                (Some(token), _) if token.accepts(key[offset]) => {
                    index += 1;
                    offset += 1;
                }
                (_, Some(position)) => (index, offset) = position,
                (_, None) => return false,
            }
        }
        self.0[index..]
            .iter()
            .all(|token| matches!(token, Token::Star))
    }
}

impl Token {
    fn class(ranges: Vec<(u8, u8)>, is_negated: bool) -> Token {
        Token::Class { ranges, is_negated }
    }

    fn accepts(&self, byte: u8) -> bool {
        match self {
            Token::Byte(expected) => byte == *expected,
            Token::Star => true,
            Token::Class { ranges, is_negated } => {
                ranges
                    .iter()
                    .any(|&(low, high)| (low..=high).contains(&byte))
                    != *is_negated
            }
        }
    }
}

/// Parses the text after a `[`, and returns the rest after the `]`.
fn parse_class(text: &[u8]) -> Option<(Token, &[u8])> {
    let is_negated = matches!(text.first(), Some(b'^' | b'!'));
    let mut text = &text[usize::from(is_negated)..];
    let mut ranges = Vec::new();
    loop {
        let (range, rest) = match text {
            [] => return None,
            [b']', rest @ ..] => return Some((Token::class(ranges, is_negated), rest)),
            [low, b'-', high, rest @ ..] if *low != b'\\' && *high != b']' => ((*low, *high), rest),
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => ((*byte, *byte), rest),
        };
        ranges.push(range);
        text = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_keys() {
        for (pattern, prefix, matching, other) in [
            ("job/*", "job/", "job/a/b", "job"),
            ("job", "job", "job", "jobs"),
            ("*.ab*c", "", "x.a.abcc", "x.abcd"),
            ("n?", "n", "n1", "n"),
            ("n[1-3x]", "n", "n2", "n4"),
            ("n[^1-]", "n", "n2", "n-"),
            ("a\\*[", "a*[", "a*[", "ab["),
        ] {
            let glob = Glob::new(pattern.as_bytes());
            assert_eq!(glob.prefix(), prefix.as_bytes(), "{pattern}");
            assert!(glob.matches(matching.as_bytes()), "{pattern}");
            assert!(!glob.matches(other.as_bytes()), "{pattern}");
        }
    }
}
