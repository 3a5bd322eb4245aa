//! The comments, quotes and escapes in an INI value.

use super::dialect::Dialect;
use crate::args::IniDialect::{Mysql, Npm, Openssl, Php, Supervisor};

impl Dialect {
    /// Returns a line without its comment. `quote` is the open quote before and after the line.
    pub(super) fn strip_comment<'a>(&self, text: &'a str, quote: &mut Option<char>) -> &'a str {
        let mut chars = text.char_indices();
        while let Some((index, c)) = chars.next() {
            let (before, rest) = text.split_at(index);
            if self.is_escape(rest, *quote) && (self.id != Mysql || quote.is_some()) {
                chars.next();
            } else if quote.is_some() {
                quote.take_if(|open| *open == c);
            } else if self.quotes.contains(c)
                && (self.id != Npm || before.trim_end().ends_with('='))
            {
                *quote = Some(c);
            } else if self.comments.contains(c)
                && (self.id != Supervisor || before.ends_with([' ', '\t']))
            {
                return before;
            }
        }
        text
    }

    /// Removes the quotes and converts the escapes of a trimmed value.
    pub(super) fn decode(&self, text: &str) -> String {
        let mut whole = self.quotes.chars().filter(|_| !self.has_partial_quotes);
        let inner = whole.find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
        if let (Npm, Some(inner)) = (self.id, inner) {
            let written = if text.starts_with('"') { text } else { inner };
            return serde_json::from_str(text).unwrap_or_else(|_| written.to_owned());
        }
        let text = inner.unwrap_or(text);
        let mut value = String::new();
        let mut quote = None;
        // The length of the value at the last quote.
        let mut quoted_len = 0;
        let mut chars = text.char_indices().peekable();
        while let Some((index, c)) = chars.next() {
            if self.is_escape(&text[index..], quote)
                && let Some((_, next)) = chars.next()
            {
                match next {
                    _ if self.id == Openssl
                        && (quote.is_some() || !self.escapes.contains(next)) =>
                    {
                        value.push(next);
                    }
                    _ if !self.escapes.contains(next) => value.extend([c, next]),
                    'b' => value.push('\x08'),
                    'n' => value.push('\n'),
                    'r' => value.push('\r'),
                    's' => value.push(' '),
                    't' => value.push('\t'),
                    _ => value.push(next),
                }
            } else if self.has_partial_quotes
                && quote.map_or(self.quotes.contains(c), |open| open == c)
            {
                // PHP drops the spaces on both sides of a double-quoted part.
                match (self.id, c, quote) {
                    (Php, '"', None) => {
                        value.truncate(quoted_len + value[quoted_len..].trim_end().len());
                    }
                    (Php, '"', _) => while chars.next_if(|(_, c)| c.is_whitespace()).is_some() {},
                    _ => {}
                }
                quote = quote.xor(Some(c));
                quoted_len = value.len();
            } else {
                value.push(c);
            }
        }
        value
    }

    /// Returns whether `rest` starts with a backslash that applies to the next character.
    fn is_escape(&self, rest: &str, quote: Option<char>) -> bool {
        // PHP accepts "C:\dir\" at the end of a line.
        let is_literal = self.id == Php && (quote != Some('"') || rest == "\\\"");
        rest.starts_with('\\') && !self.escapes.is_empty() && !is_literal
    }
}
