//! Reads the end of a log file and its rotated predecessors, and follows it through rotations.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// A longer line is split.
const LINE_BYTES_MAX: usize = 64 * 1024;

pub(super) struct Tail {
    path: PathBuf,
    file: BufReader<File>,
    /// The files to read afterwards, newest first.
    newer: Vec<BufReader<File>>,
    /// The start of a line that is still being written.
    partial: Vec<u8>,
}

impl Tail {
    /// Opens the log before its last `lines` lines.
    pub(super) fn open(path: &Path, lines: u64) -> io::Result<Tail> {
        let mut file = BufReader::new(File::open(path)?);
        let mut newer = Vec::new();
        let mut found = 0;
        loop {
            while file.skip_until(b'\n')? > 0 {
                found += 1;
            }
            file.rewind()?;
            match File::open(path.with_extension(format!("log.{}", newer.len() + 1))) {
                Ok(older) if found < lines => {
                    newer.push(std::mem::replace(&mut file, BufReader::new(older)));
                }
                _ => break,
            }
        }
        for _ in lines..found {
            file.skip_until(b'\n')?;
        }
        Ok(Tail {
            path: path.to_owned(),
            file,
            newer,
            partial: Vec::new(),
        })
    }

    /// Returns the next line, or `None` at the end. If the log `may_grow`, a last line without a line
    /// break is held back.
    pub(super) fn next_line(&mut self, may_grow: bool) -> io::Result<Option<String>> {
        loop {
            let room = (LINE_BYTES_MAX - self.partial.len()) as u64;
            (&mut self.file)
                .take(room)
                .read_until(b'\n', &mut self.partial)?;
            let is_complete = self.partial.ends_with(b"\n") || self.partial.len() == LINE_BYTES_MAX;
            let is_final = !may_grow || !self.newer.is_empty();
            if is_complete || is_final && !self.partial.is_empty() {
                let bytes = std::mem::take(&mut self.partial);
                return Ok(Some(
                    String::from_utf8_lossy(&bytes)
                        .trim_end_matches(['\r', '\n'])
                        .to_owned(),
                ));
            }
            if let Some(next) = self.newer.pop() {
                self.file = next;
            } else if let Some(next) = self.replacement()? {
                // The old file is read once more, because it may have grown before the rotation.
                self.newer.push(BufReader::new(next));
            } else {
                return Ok(None);
            }
        }
    }

    /// Reopens the log if it was rotated or truncated.
    fn replacement(&mut self) -> io::Result<Option<File>> {
        let file = match File::open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let old = self.file.get_ref().metadata()?;
        let new = file.metadata()?;
        Ok((new.ino() != old.ino() || new.len() < self.file.stream_position()?).then_some(file))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn rest(tail: &mut Tail, may_grow: bool) -> Vec<String> {
        std::iter::from_fn(|| tail.next_line(may_grow).unwrap()).collect()
    }

    #[test]
    fn tail_spans_rotated_files_and_bounds_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("server.log");
        fs::write(dir.path().join("server.log.1"), "a\nb\n").unwrap();
        fs::write(&path, b"c\r\n\xff").unwrap();
        let last = |lines| rest(&mut Tail::open(&path, lines).unwrap(), false);
        assert!(last(0).is_empty());
        assert_eq!(last(3), ["b", "c", "\u{fffd}"]);
        assert_eq!(last(9).len(), 4);
        fs::write(&path, vec![b'x'; LINE_BYTES_MAX + 1]).unwrap();
        assert_eq!(last(1)[1], "x");
    }

    #[test]
    fn following_survives_partial_lines_rotation_and_truncation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("server.log");
        fs::write(&path, "a\nb").unwrap();
        let mut tail = Tail::open(&path, 9).unwrap();
        assert_eq!(rest(&mut tail, true), ["a"]);
        fs::write(&path, "a\nbb\n").unwrap();
        fs::rename(&path, dir.path().join("server.log.1")).unwrap();
        fs::write(&path, "rotated\n").unwrap();
        assert_eq!(rest(&mut tail, true), ["bb", "rotated"]);
        fs::write(&path, "d\n").unwrap();
        assert_eq!(rest(&mut tail, true), ["d"]);
    }
}
