//! Adjusts YAML whitespace that Compose, kubectl and etcd accept, but yaml-rust2 does not: too
//! little indentation inside brackets and quotes, and a tab after a colon.
//!
//! Invariant: only whitespace that is not part of any value changes.

/// The position in the syntax at the end of the previous line.
#[derive(Debug, Default)]
pub struct Relaxer {
    /// The smallest indentation of a line that continues the current value.
    indent_min: usize,
    /// The number of open brackets.
    depth: usize,
    quote: Option<u8>,
    /// Whether a plain or block scalar is open. Quotes mean nothing in it.
    is_text: bool,
}

impl Relaxer {
    /// Adjusts the next line, and returns the number of spaces that were put before it.
    pub fn relax(&mut self, line: &mut String) -> usize {
        if matches!(line.get(..3), Some("---" | "...")) && is_blank(line, 3) {
            *self = Relaxer::default();
            self.scan(line, 3);
            return 0;
        }
        if line.trim_ascii().is_empty() {
            return 0;
        }
        let indent = line.len() - line.trim_start_matches(' ').len();
        let missing = self.indent_min.saturating_sub(indent);
        if self.depth > 0 || self.quote.is_some() {
            self.scan(line, indent);
            line.insert_str(0, &" ".repeat(missing));
            return missing;
        }
        if !self.is_text || missing > 0 {
            self.is_text = false;
            self.scan(line, indent);
        }
        0
    }

    fn scan(&mut self, line: &mut String, mut next: usize) {
        let mut key_column = None;
        while let Some(&byte) = line.as_bytes().get(next) {
            let column = next;
            next += 1;
            let is_flow = self.depth > 0;
            match byte {
                b'\\' if self.quote == Some(b'"') => next += 1,
                _ if self.quote.is_some() => self.quote = self.quote.filter(|open| *open != byte),
                b' ' | b'\t' => continue,
                b'#' if column == 0 || is_blank(line, column - 1) => return,
                b':' | b'-' | b'?' if is_blank(line, next) && (byte == b':' || !self.is_text) => {
                    if line[column..].starts_with(":\t") {
                        line.replace_range(next..=next, " ");
                    }
                    if !is_flow {
                        self.indent_min = key_column.take().unwrap_or(column) + 1;
                    }
                    self.is_text = false;
                    continue;
                }
                b'[' | b'{' if is_flow || !self.is_text => {
                    self.depth += 1;
                    self.is_text = false;
                }
                b']' | b'}' if is_flow => (self.depth, self.is_text) = (self.depth - 1, false),
                b',' if is_flow => self.is_text = false,
                _ if self.is_text => {}
                // As in JSON, the colon after a quoted key needs no space.
                b':' if is_flow && !line[..column].trim_end().ends_with(['[', '{', ',', ':']) => {}
                b'"' | b'\'' => self.quote = Some(byte),
                b'&' | b'*' | b'!' => {
                    let is_verbatim = line[column..].starts_with("!<");
                    let ends = if is_verbatim { " \t" } else { " \t,]}" };
                    next += line[next..]
                        .find(|c| ends.contains(c))
                        .unwrap_or(line.len());
                }
                _ => self.is_text = true,
            }
            key_column.get_or_insert(column);
        }
    }
}

fn is_blank(line: &str, index: usize) -> bool {
    matches!(line.as_bytes().get(index), None | Some(b' ' | b'\t'))
}
