//! Reads a directory as one pair per file. A file's position in name order serves as its line.

use std::cell::Cell;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use bytes::Bytes;

use super::sink::{Item, Sink};
use super::source::Stop;
use crate::args::Import;
use crate::failure::Failure;
use crate::input::read_bounded;

pub(super) fn read(args: &Import, prefix: &[u8], emit: &mut dyn FnMut(Item) -> bool) {
    let position = Cell::new(0);
    let (mut sink, mut count) = (Sink::new(args, prefix, &position, emit), 0);
    sink.format("directory");
    let result = args.file.canonicalize().map_err(Stop::Io).and_then(|root| {
        walk(&root, &mut |path| {
            count += 1;
            let pair = read_file(&root, path).map_err(|failure| failure.to_string());
            position.update(|bytes| bytes + pair.as_ref().map_or(0, |it| it.1.len() as u64));
            sink.record(count, pair)
        })
    });
    sink.finish(count + 1, result);
}

fn walk(dir: &Path, visit: &mut dyn FnMut(&Path) -> Result<(), Stop>) -> Result<(), Stop> {
    let entries = fs::read_dir(dir).and_then(Iterator::collect);
    let mut entries: Vec<fs::DirEntry> = entries.map_err(|error| {
        std::io::Error::new(error.kind(), Failure::file(dir, error).to_string())
    })?;
    entries.sort_by_cached_key(fs::DirEntry::file_name);
    for entry in entries.iter().filter(|entry| entry.file_name() != ".git") {
        if entry.file_type()?.is_dir() {
            walk(&entry.path(), visit)?;
        } else {
            visit(&entry.path())?;
        }
    }
    Ok(())
}

fn read_file(root: &Path, path: &Path) -> Result<(Bytes, Bytes), Failure> {
    let name = path
        .strip_prefix(root)
        .expect("the walk starts at the root");
    let target = path
        .canonicalize()
        .map_err(|error| Failure::file(name, error))?;
    // A link in a repository must not publish the other files of the host that deploys it.
    let is_inside = target
        .strip_prefix(root)
        .is_ok_and(|it| it.iter().all(|part| part != ".git"));
    if !is_inside || !target.is_file() {
        return Err(Failure::Usage(format!(
            "{} is neither a regular file nor a link to one within the directory; replace it with a copy",
            name.display()
        )));
    }
    let file = File::open(target).map_err(|error| Failure::file(name, error))?;
    let value = read_bounded(file, &name.display().to_string())?;
    Ok((Bytes::copy_from_slice(name.as_os_str().as_bytes()), value))
}
