//! Chooses the data directory and name of a node.
//!
//! Running `start`, `join` and `join` in one working directory must work without flags. The default
//! directory is therefore `./hstore-data/NAME`, with the first unused name of n1, n2, and so on.
//!
//! Invariants:
//! - A node's directory is never assigned to another node.
//! - An etcd data directory is never chosen.

use std::path::{Path, PathBuf};

use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::error::IoContext as _;
use hstore_core::settings::is_node_name;
use hstore_net::local::{Registry, RunningNode};
use hstore_node::{Identity, IdentityError};
use hstore_storage::disk::Disk as _;
use hstore_storage::os::{LockError, OsDisk};
use hstore_storage::snapshot;
use hstore_term::output;

use crate::start_record::StartRecord;
use crate::telemetry::logging;

/// The parent of the default data directories, relative to the working directory.
pub(crate) const ROOT: &str = "hstore-data";

/// The subdirectory that keeps etcd's files after a takeover.
pub const ETCD_KEPT: &str = "before-hstore";

/// The command that starts a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartMode {
    /// Bootstrap a cluster, or resume an existing node.
    Start,
    /// Join a cluster, or resume an existing node.
    Join {
        /// A node of the cluster. Without one, the cluster is discovered.
        host: Option<String>,
    },
}

/// The user's choices for a data directory.
#[derive(Clone, Debug, Default)]
pub struct DataDirOptions {
    /// The data directory. The default is chosen as for `start`.
    pub data: Option<PathBuf>,
    /// The name of the node.
    pub name: Option<String>,
    /// The name of the cluster.
    pub cluster: Option<String>,
}

/// The data directory chosen for a node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeLocation {
    /// The absolute path of the data directory.
    pub data: PathBuf,
    /// The name of the node.
    pub name: String,
    /// The record of the previous start, if there was one.
    pub record: Option<StartRecord>,
}

/// The surroundings in which a data directory and a name are chosen.
#[derive(Debug)]
pub struct SearchContext<'a> {
    /// The working directory.
    pub cwd: &'a Path,
    /// The registry of local nodes.
    pub registry: &'a Registry,
    /// Names in use by cluster members.
    pub members: &'a [String],
    /// Names just taken by a concurrently starting process.
    pub avoid: &'a [String],
}

/// A previously used data directory under `ROOT`.
struct ExistingDir {
    data: PathBuf,
    record: StartRecord,
}

impl From<ExistingDir> for NodeLocation {
    fn from(ExistingDir { data, record }: ExistingDir) -> NodeLocation {
        NodeLocation {
            data,
            name: record.name.clone(),
            record: Some(record),
        }
    }
}

/// Returns the location that the options specify, that of the only resumable node, or a new one.
pub fn choose(
    options: &DataDirOptions,
    mode: &StartMode,
    context: &SearchContext<'_>,
) -> Result<NodeLocation, CodedError> {
    let root = context.cwd.join(ROOT);
    if let Some(data) = &options.data {
        return location_at(&context.cwd.join(data), options, context);
    }
    if let Some(name) = &options.name {
        let known = by_name(context.cwd, name).map(|(data, _)| data);
        return location_at(&known.unwrap_or_else(|| root.join(name)), options, context);
    }
    let running = context.registry.running();
    let mut stopped = stopped_dirs(&root, &running);
    stopped.retain(|ExistingDir { record, .. }| {
        let is_taken = context
            .avoid
            .iter()
            .any(|name| name == record.current_name());
        !is_taken && (*mode == StartMode::Start || record.joining.is_some())
    });
    match stopped.len() {
        0 => {
            let name = free_name(&root, &[context.members, context.avoid].concat(), &running);
            let location = location_at(&root.join(&name), options, context)?;
            Ok(NodeLocation { name, ..location })
        }
        1 => Ok(stopped.remove(0).into()),
        _ => {
            let names: Vec<&str> = stopped
                .iter()
                .map(|existing| existing.record.current_name())
                .collect();
            Err(coded_error!(
                InvalidArgument,
                "found several stopped nodes: {}",
                names.join(", ")
            )
            .hint(format!(
                "hstore-server start --name {}   resumes one\n\
                 hstore-server restart {}   restarts all in the background",
                names[0],
                names.join(" "),
            )))
        }
    }
}

/// Returns the stopped node that a command line without `--name` and `--data` identifies: the one
/// with its `--listen` port or, if no port is given, the only node below the working directory.
pub fn implied_member(
    options: &DataDirOptions,
    listen_port: Option<u16>,
    cwd: &Path,
    registry: &Registry,
) -> Option<NodeLocation> {
    if options.name.is_some() || options.data.is_some() {
        return None;
    }
    let mut nodes = existing_dirs(&cwd.join(ROOT));
    if let Some(port) = listen_port {
        nodes.retain(|node| node.record.client_address.ends_with(&format!(":{port}")));
    }
    let [node] = <[ExistingDir; 1]>::try_from(nodes).ok()?;
    (!is_running(&node.data, &registry.running())).then(|| node.into())
}

fn location_at(
    data: &Path,
    options: &DataDirOptions,
    context: &SearchContext<'_>,
) -> Result<NodeLocation, CodedError> {
    let data = absolute(data)?;
    check_not_etcd(&data)?;
    let record = StartRecord::read(&data)?;
    if let (Some(name), Some(record)) = (&options.name, &record)
        && *name != record.name
        && *name != record.current_name()
    {
        return Err(coded_error!(
            Conflict,
            "the data directory {} belongs to node {}, not {name}",
            data.display(),
            record.current_name()
        )
        .hint("omit --name, or use a different --data"));
    }
    let name = options
        .name
        .clone()
        .or_else(|| record.as_ref().map(|record| record.name.clone()))
        .unwrap_or_else(|| {
            let taken = [context.members, context.avoid].concat();
            free_name(&context.cwd.join(ROOT), &taken, &context.registry.running())
        });
    Ok(NodeLocation { data, name, record })
}

/// Returns the directory and name for a node that is created without being started.
pub(crate) fn for_new_node(
    cwd: &Path,
    registry: &Registry,
    data: Option<&Path>,
    name: Option<&str>,
) -> Result<(PathBuf, String), CodedError> {
    let root = cwd.join(ROOT);
    let name = name.map_or_else(|| free_name(&root, &[], &registry.running()), str::to_owned);
    let data = data.map_or_else(|| root.join(&name), |data| cwd.join(data));
    check_not_etcd(&data)?;
    Ok((absolute(&data)?, name))
}

/// Fails if `data` holds etcd's files, which hstore would otherwise mistake for an empty store. A
/// directory in which an hstore node has already run stays usable.
pub fn check_not_etcd(data: &Path) -> Result<(), CodedError> {
    let has = |path| data.join(path).exists();
    if !(has("member/snap") || has("member/wal") || has(ETCD_KEPT))
        || StartRecord::MIRRORED.exists(data)
    {
        return Ok(());
    }
    Err(coded_error!(
        DataUnusable,
        "{} is an etcd data directory; nothing was changed",
        data.display()
    )
    .hint(
        "start hstore-server with etcd's flags to take it over, or copy it with hstore-server \
         restore DIR --data NEW_DIR",
    ))
}

fn absolute(data: &Path) -> Result<PathBuf, CodedError> {
    std::path::absolute(data).io_context(format!("the data directory {}", data.display()))
}

/// Returns the names of the stopped nodes under `ROOT` that have no join in progress.
pub fn stopped_members(cwd: &Path, registry: &Registry) -> Vec<String> {
    stopped_dirs(&cwd.join(ROOT), &registry.running())
        .into_iter()
        .filter(|existing| existing.record.joining.is_none())
        .map(|existing| existing.record.current_name().to_owned())
        .collect()
}

fn stopped_dirs(root: &Path, running: &[RunningNode]) -> Vec<ExistingDir> {
    let mut dirs = existing_dirs(root);
    dirs.retain(|dir| !is_running(&dir.data, running));
    dirs
}

fn is_running(data: &Path, running: &[RunningNode]) -> bool {
    running.iter().any(|node| same_dir(&node.data, data))
}

/// Returns the used data directories under `root`, sorted by node name.
fn existing_dirs(root: &Path) -> Vec<ExistingDir> {
    let Ok(entries) = std::fs::read_dir(root) else {
        return Vec::new();
    };
    let mut existing: Vec<ExistingDir> = entries
        .filter_map(|entry| {
            let data = std::path::absolute(entry.ok()?.path()).ok()?;
            let record = StartRecord::read(&data).ok()??;
            Some(ExistingDir { data, record })
        })
        .collect();
    existing.sort_by(|a, b| a.record.current_name().cmp(b.record.current_name()));
    existing
}

/// Returns the first default name not used by a directory, a member or a running local node.
fn free_name(root: &Path, taken: &[String], running: &[RunningNode]) -> String {
    let names = || taken.iter().chain(running.iter().map(|node| &node.name));
    first_free(|name| names().any(|other| other == name) || is_used(&root.join(name), &[]))
}

/// Returns whether `dir` holds node data other than the files in `except`. The lock and log files
/// of a failed start do not count, nor does the `lost+found` of a mount point.
pub(crate) fn is_used(dir: &Path, except: &[&str]) -> bool {
    match std::fs::read_dir(dir) {
        Ok(entries) => entries.flatten().any(|entry| {
            let name = entry.file_name();
            let name = &*name.to_string_lossy();
            !["LOCK", "audit", "lost+found"].contains(&name)
                && !name.starts_with(logging::FILE)
                && !except.contains(&name)
        }),
        // If a parent is a file, creating the directory reports that.
        Err(error) if error.kind() == std::io::ErrorKind::NotADirectory => dir.exists(),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

/// Returns the first of n1, n2, ... that is not taken.
pub fn first_free(is_taken: impl Fn(&str) -> bool) -> String {
    let mut number = 1_u64;
    loop {
        let name = format!("n{number}");
        if !is_taken(&name) {
            return name;
        }
        number += 1;
    }
}

/// Finds a used data directory under `ROOT` by directory name or current node name.
pub fn by_name(cwd: &Path, name: &str) -> Option<(PathBuf, StartRecord)> {
    if !is_node_name(name) {
        return None;
    }
    let root = cwd.join(ROOT);
    let data = std::path::absolute(root.join(name)).ok()?;
    match StartRecord::read(&data) {
        Ok(Some(record)) => Some((data, record)),
        Ok(None) => {
            let mut existing = existing_dirs(&root).into_iter();
            let renamed = existing.find(|existing| existing.record.current_name() == name)?;
            Some((renamed.data, renamed.record))
        }
        Err(_unreadable) => None,
    }
}

/// Returns whether two paths name the same directory, following symbolic links.
pub fn same_dir(a: &Path, b: &Path) -> bool {
    match (a.canonicalize(), b.canonicalize()) {
        (Ok(a), Ok(b)) => a == b,
        _ => a == b,
    }
}

/// Converts a failure to lock a data directory, naming the lock's holder if it is known.
pub fn lock_error(error: &LockError, registry: &Registry) -> CodedError {
    match error {
        LockError::DataInUse { dir, pid } => {
            let known = registry.running();
            let holder = known.iter().find(|node| same_dir(&node.data, dir));
            let (owner, name) = match (holder, pid) {
                (Some(node), _) => (
                    format!("node {} (process {})", node.name, node.pid),
                    node.name.as_str(),
                ),
                (None, Some(pid)) => (format!("process {pid}"), "NAME"),
                (None, None) => ("another process".to_owned(), "NAME"),
            };
            coded_error!(
                DataInUse,
                "the data directory {} is in use by {owner}",
                dir.display()
            )
            .hint(format!(
                "stop it with hstore-server stop {name}, or use a different --data\n\
                 if it is in standby, hstore-server restart {name} resumes it"
            ))
        }
        LockError::Io { path, source } => {
            let context = format!("cannot use the data directory {}", path.display());
            CodedError::from_io(context, source)
                .hint("check the path, its owner and its permissions")
        }
    }
}

/// Returns the working directory.
pub fn current_dir() -> Result<PathBuf, CodedError> {
    std::env::current_dir().io_context("the current directory")
}

/// Reads the identity in a data directory, if it has one.
pub fn read_identity(data: &Path) -> Result<Option<Identity>, CodedError> {
    Identity::read(&OsDisk::new(), data).map_err(|cause| {
        let error = CodedError::new(cause.code(), format!("{}: {cause}", data.display()));
        match cause {
            IdentityError::Corrupt => error.hint(damage_hint(data)),
            _ => error,
        }
    })
}

/// Returns whether `data` has files that only a member writes, so that it must have an identity.
pub fn has_member_files(data: &Path) -> bool {
    let has = |dir: &str, matches: fn(&str) -> bool| {
        let names = OsDisk::new().list(&data.join(dir)).unwrap_or_default();
        names.iter().any(|name| matches(name))
    };
    data.join("repair-history").exists()
        || has("store", |name| name.starts_with("engine-"))
        || has("snapshots", |name| snapshot::parse_file_name(name).is_some())
        // etcd may keep its log here, with two numbers in each name.
        || has("wal", |name| name.strip_suffix(".wal").is_some_and(|it| !it.contains('-')))
}

/// Returns the remedies for damage that the node in `data` cannot repair.
pub fn damage_hint(data: &Path) -> String {
    format!(
        "all data files were kept. If the other members are running, join with an empty data \
         directory; otherwise, see what can be saved with hstore-server recover --data {} --dry-run",
        output::path(data)
    )
}

/// Durably writes the identity to a data directory.
pub fn write_identity(identity: &Identity, data: &Path) -> Result<(), CodedError> {
    identity
        .write(&OsDisk::new(), data)
        .map_err(|error| CodedError::new(error.code(), format!("{}: {error}", data.display())))
}

#[cfg(test)]
mod tests {
    use hstore_core::error::ErrorCode;

    use super::*;

    struct Fixture {
        cwd: tempfile::TempDir,
        registry: Registry,
    }

    impl Fixture {
        fn new() -> Fixture {
            let cwd = tempfile::tempdir().unwrap();
            let registry = Registry::at(cwd.path().join("registry"));
            Fixture { cwd, registry }
        }

        fn node(&self, name: &str, joining: bool) -> PathBuf {
            let data = self.cwd.path().join(ROOT).join(name);
            std::fs::create_dir_all(&data).unwrap();
            let record = StartRecord {
                name: name.to_owned(),
                joining: joining.then(Vec::new),
                ..StartRecord::default()
            };
            record.write(&data).unwrap();
            data
        }

        fn mark_running(&self, name: &str, data: PathBuf) {
            let pid = std::process::id();
            let node = RunningNode {
                name: name.to_owned(),
                pid,
                process_start: hstore_net::local::process_start(pid).unwrap(),
                cluster_id: format!("c{name}"),
                data,
                ..RunningNode::default()
            };
            self.registry
                .publish(&node, hstore_net::local::Details::default())
                .unwrap();
        }

        fn choose(
            &self,
            flags: &str,
            mode: &StartMode,
            members: &[&str],
        ) -> Result<NodeLocation, CodedError> {
            let flags: toml::Table = flags.parse().unwrap();
            let flag = |name| Some(flags.get(name)?.as_str()?.to_owned());
            let options = DataDirOptions {
                data: flag("data").map(PathBuf::from),
                name: flag("name"),
                cluster: None,
            };
            let members: Vec<String> = members.iter().map(|name| (*name).to_owned()).collect();
            let context = SearchContext {
                cwd: self.cwd.path(),
                registry: &self.registry,
                members: &members,
                avoid: &[],
            };
            choose(&options, mode, &context)
        }

        fn name(&self, flags: &str, mode: &StartMode, members: &[&str]) -> String {
            let location = self.choose(flags, mode, members).unwrap();
            let name = location.name;
            assert!(location.data.is_absolute());
            name
        }
    }

    const JOIN: StartMode = StartMode::Join { host: None };

    #[test]
    fn etcd_data_directory_is_refused() {
        for part in ["member/snap", "member/wal"] {
            let fixture = Fixture::new();
            let cwd = fixture.cwd.path();
            std::fs::create_dir_all(cwd.join("old").join(part)).unwrap();
            for error in [
                fixture.choose("data='old'", &StartMode::Start, &[]).err(),
                fixture.choose("data='old'", &JOIN, &[]).err(),
                for_new_node(cwd, &fixture.registry, Some(Path::new("old")), None).err(),
            ] {
                assert!(
                    error
                        .unwrap()
                        .hint
                        .as_deref()
                        .unwrap()
                        .contains("take it over")
                );
            }
        }
    }

    #[test]
    fn start_and_joins_get_distinct_names_and_dirs() {
        let fixture = Fixture::new();
        for (index, mode) in [StartMode::Start, JOIN, JOIN].iter().enumerate() {
            let location = fixture.choose("", mode, &[]).unwrap();
            let name = format!("n{}", index + 1);
            assert_eq!(location.name, name);
            assert!(location.data.ends_with(Path::new(ROOT).join(&name)));
            let data = fixture.node(&name, false);
            fixture.mark_running(&name, data);
        }
    }

    #[test]
    fn failed_start_does_not_reserve_name() {
        let fixture = Fixture::new();
        let data = fixture.cwd.path().join(ROOT).join("n1");
        std::fs::create_dir_all(&data).unwrap();
        std::fs::write(data.join("LOCK"), "1").unwrap();
        assert_eq!(fixture.name("", &StartMode::Start, &[]), "n1");
        std::fs::write(data.join("identity"), "x").unwrap();
        assert_eq!(fixture.name("", &StartMode::Start, &[]), "n2");
    }

    #[test]
    fn member_names_are_not_reused() {
        let fixture = Fixture::new();
        assert_eq!(fixture.name("", &JOIN, &["n1", "n3"]), "n2");
        assert_eq!(fixture.name("data = \"elsewhere\"", &JOIN, &["n1"]), "n2");
    }

    #[test]
    fn start_resumes_stopped_node_unless_ambiguous() {
        let fixture = Fixture::new();
        fixture.node("n1", false);
        assert_eq!(fixture.name("", &StartMode::Start, &[]), "n1");
        fixture.node("n2", false);
        let error = fixture.choose("", &StartMode::Start, &[]).unwrap_err();
        assert!(error.message.contains("n1, n2"), "{error}");
        assert_eq!(fixture.name("name = \"n2\"", &StartMode::Start, &[]), "n2");
    }

    #[test]
    fn join_resumes_interrupted_join_and_skips_members() {
        let fixture = Fixture::new();
        fixture.node("n1", false);
        assert_eq!(fixture.name("", &JOIN, &["n1"]), "n2");
        fixture.node("n2", true);
        let location = fixture.choose("", &JOIN, &["n1"]).unwrap();
        assert_eq!(location.name, "n2");
        assert!(location.record.unwrap().joining.is_some());
        assert_eq!(
            stopped_members(fixture.cwd.path(), &fixture.registry),
            ["n1"]
        );
    }

    #[test]
    fn data_dir_of_another_node_is_rejected() {
        let fixture = Fixture::new();
        let data = fixture.node("n1", false);
        let flags = format!("name = \"n2\"\ndata = \"{}\"", data.display());
        let error = fixture.choose(&flags, &StartMode::Start, &[]).unwrap_err();
        assert_eq!(error.code, ErrorCode::Conflict);
        std::fs::write(data.join("settings.toml"), "=").unwrap();
        std::fs::remove_file(data.join(StartRecord::COPY)).unwrap();
        let flags = format!("data = \"{}\"", data.display());
        let error = fixture.choose(&flags, &StartMode::Start, &[]).unwrap_err();
        assert_eq!(error.code, ErrorCode::DataUnusable);
    }
}
