//! Reads a directory as one pair per file. A file's position in name order serves as its line.

use std::cell::Cell;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::sink::{Item, Prefixes, Sink};
use super::source::Stop;
use crate::args::Import;
use crate::failure::Failure;
use crate::input::read_bounded;

pub(super) fn read(args: &Import, prefixes: &Prefixes, emit: &mut dyn FnMut(Item) -> bool) {
    let position = Cell::new(0);
    let mut sink = Sink::new(args, prefixes, &position, emit);
    let mut count = 0;
    sink.format("directory");
    let result = args.file.canonicalize().map_err(Stop::Io).and_then(|root| {
        walk(&root, &root, true, &mut |path| {
            count += 1;
            let pair = read_file(&root, path).map_err(|failure| failure.to_string());
            position.update(|bytes| bytes + pair.as_ref().map_or(0, |it| it.1.len() as u64));
            sink.record(count, pair)
        })
    });
    sink.finish(count + 1, result);
}

/// Links to directories are followed only once on each path, so they cannot form a loop.
fn walk(
    root: &Path,
    dir: &Path,
    follows_links: bool,
    visit: &mut dyn FnMut(&Path) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let entries = fs::read_dir(dir).and_then(Iterator::collect);
    let mut entries: Vec<fs::DirEntry> = entries.map_err(|error| {
        std::io::Error::new(error.kind(), Failure::file(dir, error).to_string())
    })?;
    entries.sort_by_cached_key(fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        let kind = entry.file_type()?;
        if is_ignored(entry.file_name().as_bytes(), dir == root) {
            continue;
        }
        let is_other_directory = |target: PathBuf| {
            target.is_dir() && is_inside(root, &target) && !dir.starts_with(target)
        };
        if kind.is_dir()
            || follows_links
                && kind.is_symlink()
                && path.canonicalize().is_ok_and(is_other_directory)
        {
            walk(root, &path, follows_links && kind.is_dir(), visit)?;
        } else {
            visit(&path)?;
        }
    }
    Ok(())
}

/// Kubernetes and `export --dir` keep their own files under top-level names that start with `..`.
pub(in crate::run) fn is_ignored(name: &[u8], is_top_level: bool) -> bool {
    name == b".git" || is_top_level && name.starts_with(b"..")
}

/// A link in a repository must not publish the other files of the host that deploys it.
fn is_inside(root: &Path, target: &Path) -> bool {
    target
        .strip_prefix(root)
        .is_ok_and(|it| it.iter().all(|part| part != ".git"))
}

fn read_file(root: &Path, path: &Path) -> Result<(Bytes, Bytes), Failure> {
    let name = path
        .strip_prefix(root)
        .expect("the walk starts at the root");
    let target = path
        .canonicalize()
        .map_err(|error| Failure::file(name, error))?;
    if !is_inside(root, &target) || !target.is_file() {
        return Err(Failure::Usage(format!(
            "{} is neither a regular file nor a link to one within the directory; replace it with a copy",
            name.display()
        )));
    }
    let file = File::open(target).map_err(|error| Failure::file(name, error))?;
    let value = read_bounded(file, &name.display().to_string())?;
    Ok((Bytes::copy_from_slice(name.as_os_str().as_bytes()), value))
}
