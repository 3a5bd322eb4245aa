//! Reads the settings file as editors save it, and expands the home directory in paths.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use hstore_term::decode::to_utf8;

use super::error::{Problem, SettingsError};
use super::layers::{Layer, Origin};

/// Bounds memory use if the wrong file is given.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

pub(super) fn read(path: &Path) -> Result<Layer, SettingsError> {
    let bytes = read_bounded(path).map_err(|source| {
        let path = path.to_owned();
        SettingsError::single(Problem::Unreadable { path, source })
    })?;
    let text = to_utf8(&bytes).map_err(|error| {
        SettingsError::single(Problem::Malformed {
            path: path.to_owned(),
            line: error.line() as usize,
            message: error.reason(),
        })
    })?;
    // TOML allows CRLF, but not CR alone.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    Layer::from_toml(&text, path, &Origin::File(path.to_owned()))
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("it exceeds the 1 MiB limit"));
    }
    Ok(bytes)
}

/// Replaces a leading `~` or `$HOME` in paths, which no shell has done for a file or `--data=~/x`.
///
/// A path that exists as written is kept: release 0.1.0 created `./~`, and its data is still there.
pub(super) fn expand_home(
    layer: &mut Layer,
    directory: &Path,
    home: Option<&Path>,
) -> Result<(), SettingsError> {
    for (key, entry) in layer.clone().iter() {
        let (first, rest) = entry.value.split_once('/').unwrap_or((&entry.value, ""));
        let is_home = matches!(first, "~" | "$HOME" | "${HOME}");
        if !(key.name == "data" || key.name.ends_with("-file"))
            || !(is_home || first.starts_with('~'))
            || directory.join(&entry.value).exists()
        {
            continue;
        }
        let expanded = home
            .filter(|_| is_home)
            .map(|home| home.join(rest.trim_start_matches('/')));
        let Some(Ok(path)) = expanded
            .map(PathBuf::into_os_string)
            .map(std::ffi::OsString::into_string)
        else {
            return Err(SettingsError::single(Problem::InvalidValue {
                key: key.name,
                value: entry.value.clone(),
                origin: entry.position(),
                expected: format!("cannot expand {first}; use an absolute path"),
            }));
        };
        layer.set(key, path, entry.origin.clone());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::settings::tests::flags;

    fn value(bytes: &[u8], name: &str) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        let layer = read(file.path()).map_err(|error| error.to_string())?;
        Ok(layer.get(name).unwrap().value.clone())
    }

    #[test]
    fn encoding_and_line_ends_do_not_matter() {
        for newline in ["\n", "\r\n", "\r"] {
            let text = "# Zürich\nname = \"n1\"\n".replace('\n', newline);
            let marked = format!("\u{feff}{text}");
            let encodings: [Vec<u8>; 3] = [
                marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                marked.into(),
            ];
            for bytes in encodings {
                assert_eq!(value(&bytes, "name").unwrap(), "n1");
            }
        }
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        for (bytes, expected) in [
            (
                &b"\ndata = \"caf\xe9\""[..],
                "line 2: the text is not valid UTF-8",
            ),
            (b"name = \"a\"\rname = \"b\"", "line 2: duplicate key"),
            ("name\u{a0}= \"a\"".as_bytes(), "no-break space"),
            (b"name = 1.10", "name must be a string in quotes"),
            (&vec![b'#'; 2 << 20], "exceeds the 1 MiB limit"),
        ] {
            let error = value(bytes, "name").unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_trace_ratio_may_be_a_number() {
        assert_eq!(value(b"trace-ratio = 0.25", "trace-ratio").unwrap(), "0.25");
        assert_eq!(value(b"trace-ratio = 1", "trace-ratio").unwrap(), "1");
    }

    #[test]
    fn home_is_expanded_unless_the_literal_path_exists() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir_all(directory.path().join("~/old")).unwrap();
        for (name, written, expected) in [
            ("data", "~/new", Some("/people/a/new")),
            ("key-file", "$HOME/key", Some("/people/a/key")),
            ("data", "~/old", Some("~/old")),
            ("data", "x/~", Some("x/~")),
            ("data", "~bob/x", None),
        ] {
            let mut layer = flags(&[(name, written)]).flags;
            let result = expand_home(&mut layer, directory.path(), Some(Path::new("/people/a")));
            let actual = result.ok().and(layer.get(name));
            assert_eq!(actual.map(|entry| entry.value.as_str()), expected);
        }
    }
}
