//! Saves the DNS records that the node needs for its cluster, for a restart while DNS is down.
//!
//! The file is in `store/`, which is disposable. Earlier releases ignore it there, and it never
//! makes a data directory look used. The format is in docs/formats.md.
//!
//! Invariant: no failure to read or write the file affects the node.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hstore_net::dns::{Query, Record, Resolver};
use hstore_storage::os::replace_file;

const VERSION: &str = "1";

/// Records that do not fit are not saved.
const RECORDS_BYTES_MAX: usize = 64 * 1024;

/// Makes the records that the node in `data` has saved available to the lookups of this process.
pub fn restore_addresses(data: &Path) {
    let resolver = Resolver::default();
    for (query, record) in read(data).unwrap_or_default() {
        resolver.restore(&query, record);
    }
}

pub(super) fn path(data: &Path) -> PathBuf {
    data.join("store/addresses")
}

/// Returns the lines for `records`. They do not depend on the order of a name's addresses, which
/// many name servers rotate.
pub(super) fn encode(records: &[(Query, Arc<Record>)]) -> String {
    let mut text = String::new();
    for (query, record) in records {
        let kind = match query {
            Query::Host(_) => "host",
            Query::Reverse(_) => "reverse",
        };
        let mut addresses: Vec<IpAddr> = record.addresses.iter().map(SocketAddr::ip).collect();
        addresses.sort();
        let addresses: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
        // `localhost` needs no name server, and alone would give most single nodes a file.
        if record.names().any(|name| name == "localhost") {
            continue;
        }
        for name in record.names() {
            let line = format!("{kind} {name} {}\n", addresses.join(" "));
            // A name comes from a certificate or a name server, and must not add fields or lines.
            let is_word = name.bytes().all(|byte| byte.is_ascii_graphic());
            if is_word && text.len() + line.len() <= RECORDS_BYTES_MAX {
                text.push_str(&line);
            }
        }
    }
    text
}

/// Replaces the file with the result of [`encode`], or removes it if that is empty. It blocks.
pub(super) fn write(data: &Path, records: &str) -> io::Result<()> {
    let path = path(data);
    if records.is_empty() {
        return fs::remove_file(&path).or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        });
    }
    let written = replace_file(&path, format!("{}\n{records}", header(records)).as_bytes());
    if written.is_err() {
        // The previous file may have a record that DNS has contradicted since.
        let _best_effort = fs::remove_file(&path);
    }
    written
}

fn header(records: &str) -> String {
    format!("{VERSION} {:08x}", crc32c::crc32c(records.as_bytes()))
}

fn read(data: &Path) -> Option<Vec<(Query, Record)>> {
    // Opening anything else, such as a pipe, could block.
    let path = Some(path(data)).filter(|path| path.is_file())?;
    let mut file = File::open(path).ok()?.take(2 * RECORDS_BYTES_MAX as u64);
    let mut text = String::new();
    file.read_to_string(&mut text).ok()?;
    let (first, records) = text.split_once('\n')?;
    (first == header(records)).then(|| decode(records))
}

fn decode(text: &str) -> Vec<(Query, Record)> {
    let mut records: Vec<(Query, Record)> = Vec::new();
    for (query, record) in text.lines().filter_map(decode_line) {
        match records.last_mut() {
            // An address has a line for each of its names.
            Some((last, names)) if *last == query => names.aliases.push(record.name),
            _ => records.push((query, record)),
        }
    }
    records
}

fn decode_line(line: &str) -> Option<(Query, Record)> {
    let mut words = line.split(' ');
    let kind = words.next()?;
    let name = words.next()?;
    let addresses: Vec<IpAddr> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
    let query = match (kind, &addresses[..]) {
        ("host", [_, ..]) => Query::Host(name.to_owned()),
        ("reverse", [address]) => Query::Reverse(*address),
        _ => return None,
    };
    Some((query, Record::new(name, &addresses)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::{has_member_files, is_used};

    const GOLDEN: &str = "1 81f12e7b\nhost n1.test 10.0.0.1 fd00::1\nreverse n2.test 10.0.0.2\n";

    fn host(name: &str, addresses: &[&str]) -> (Query, Record) {
        let addresses: Vec<IpAddr> = addresses.iter().map(|it| it.parse().unwrap()).collect();
        (Query::Host(name.to_owned()), Record::new(name, &addresses))
    }

    fn save(data: &Path, records: Vec<(Query, Record)>) -> io::Result<()> {
        let shared = records.into_iter().map(|(query, it)| (query, Arc::new(it)));
        write(data, &encode(&shared.collect::<Vec<_>>()))
    }

    fn directory() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("store")).unwrap();
        dir
    }

    #[test]
    fn file_has_the_golden_format_and_is_ignored_after_any_damage() {
        let dir = directory();
        let reverse = Query::Reverse([10, 0, 0, 2].into());
        let records = vec![
            host("n1.test", &["10.0.0.1", "fd00::1"]),
            (reverse, host("n2.test", &["10.0.0.2"]).1),
        ];
        save(dir.path(), records.clone()).unwrap();
        assert_eq!(fs::read_to_string(path(dir.path())).unwrap(), GOLDEN);
        assert_eq!(read(dir.path()), Some(records));
        assert!(!has_member_files(dir.path()));
        for position in 0..GOLDEN.len() {
            let mut flipped = GOLDEN.as_bytes().to_vec();
            flipped[position] ^= 1;
            for damaged in [&flipped[..], &GOLDEN.as_bytes()[..position]] {
                fs::write(path(dir.path()), damaged).unwrap();
                assert_eq!(read(dir.path()), None, "{position}");
            }
        }
    }

    #[test]
    fn all_names_of_an_address_are_saved() {
        let dir = directory();
        let address = [10, 0, 0, 2].into();
        let record = Record::of_address(address, vec!["b.test".into(), "a.test".into()]);
        let records = vec![(Query::Reverse(address), record.unwrap())];
        save(dir.path(), records.clone()).unwrap();
        let text = fs::read_to_string(path(dir.path())).unwrap();
        assert!(text.ends_with("\nreverse a.test 10.0.0.2\nreverse b.test 10.0.0.2\n"));
        assert_eq!(read(dir.path()), Some(records));
    }

    #[test]
    fn file_is_bounded_and_a_name_cannot_add_a_record() {
        let dir = directory();
        let mut records = vec![host("a 10.0.0.9\nhost b", &["10.0.0.1"])];
        records.extend((0..10_000).map(|number| host(&format!("{number}.test"), &["::1"])));
        save(dir.path(), records.clone()).unwrap();
        let saved = read(dir.path()).unwrap();
        assert!((1000..10_000).contains(&saved.len()));
        assert_eq!(saved, records[1..=saved.len()]);
    }

    #[test]
    fn failed_write_leaves_neither_an_outdated_file_nor_a_used_directory() {
        let records = || vec![host("n1.test", &["10.0.0.1"])];
        let dir = directory();
        save(dir.path(), records()).unwrap();
        fs::create_dir(path(dir.path()).with_extension("tmp")).unwrap();
        assert!(save(dir.path(), vec![host("n1.test", &["::1"])]).is_err());
        assert_eq!(read(dir.path()), None);

        let empty = tempfile::tempdir().unwrap();
        assert!(save(empty.path(), records()).is_err());
        assert!(!is_used(empty.path(), &[]));
    }
}
