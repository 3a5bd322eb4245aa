//! A temporary cgroup that limits a server's memory, including its page cache (cgroups(7)).
//!
//! Invariants:
//! - Only the server joins the cgroup. No existing cgroup is changed.
//! - The cgroup is removed on drop, so its processes must be dropped first.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::cluster::Cluster;
use crate::layout::Layout;
use crate::security::Security;
use crate::system::System;

const MOUNT: &str = "/sys/fs/cgroup";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

pub(crate) struct MemoryCgroup {
    path: PathBuf,
    version: Version,
}

impl MemoryCgroup {
    /// Creates a cgroup that may use `limit_bytes` of memory and no swap.
    pub(crate) fn create(limit_bytes: u64) -> Result<MemoryCgroup> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        MemoryCgroup::create_in(Path::new(MOUNT), &own, limit_bytes)
    }

    /// Like `create`. `own` is the content of `/proc/self/cgroup`.
    fn create_in(mount: &Path, own: &str, limit_bytes: u64) -> Result<MemoryCgroup> {
        let (parent, version) = find_parent(mount, own)
            .with_context(|| format!("no memory controller is enabled in {}", mount.display()))?;
        let path = parent.join(format!("hstore-bench-{}", std::process::id()));
        fs::create_dir(&path).with_context(|| {
            format!(
                "cannot create the cgroup {}; run as root, or in a delegated cgroup \
                 (`systemd-run --user --scope`)",
                path.display()
            )
        })?;
        let cgroup = MemoryCgroup { path, version };
        let (limit, swap) = match version {
            Version::V1 => ("memory.limit_in_bytes", "memory.swappiness"),
            Version::V2 => ("memory.max", "memory.swap.max"),
        };
        cgroup.set(limit, limit_bytes)?;
        // The file is missing if the kernel does not account for swap.
        if cgroup.path.join(swap).exists() {
            cgroup.set(swap, 0)?;
        }
        Ok(cgroup)
    }

    fn set(&self, name: &str, value: u64) -> Result<()> {
        let path = self.path.join(name);
        fs::write(&path, value.to_string())
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Starts one node through a script that joins the cgroup. A server reads its limit when it
    /// starts, so moving it afterwards would be too late.
    pub(crate) async fn start(&self, system: System, binaries: &Path) -> Result<Cluster> {
        let dir = binaries.join("cgroup");
        fs::create_dir_all(&dir)?;
        let script = system.program(&dir);
        let program = system.program(binaries);
        let quote = |path: &Path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
        let members = quote(&self.path.join("cgroup.procs"));
        let program = quote(&program);
        let text = format!("#!/bin/sh\necho $$ > {members} && exec {program} \"$@\"\n");
        fs::write(&script, text)?;
        fs::set_permissions(script, fs::Permissions::from_mode(0o755))?;
        Cluster::start(system, Layout::local(1), Security::Plaintext, &[], &dir).await
    }

    /// Returns a command that joins the cgroup, and then runs its further arguments.
    pub(crate) fn wrapper(&self) -> Vec<String> {
        let members = self.path.join("cgroup.procs").display().to_string();
        let script = r#"echo $$ > "$0" && exec "$@""#;
        vec!["sh".into(), "-c".into(), script.into(), members]
    }

    /// Returns whether the kernel has killed a process for exceeding the limit.
    pub(crate) fn has_oom_kills(&self) -> bool {
        let name = match self.version {
            Version::V1 => "memory.oom_control",
            Version::V2 => "memory.events",
        };
        let text = fs::read_to_string(self.path.join(name)).unwrap_or_default();
        let mut counts = text
            .lines()
            .filter_map(|line| line.strip_prefix("oom_kill "));
        counts.any(|count| count != "0")
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.path) {
            eprintln!("cannot remove the cgroup {}: {error}", self.path.display());
        }
    }
}

/// Returns the cgroup nearest to this process whose children can have a memory limit. With v2, that
/// is usually an ancestor, because a cgroup with processes cannot enable controllers for children.
fn find_parent(mount: &Path, own: &str) -> Option<(PathBuf, Version)> {
    let group = |controller| {
        own.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_match = controllers.split(',').any(|name| name == controller);
            is_match.then(|| Path::new(path.trim_start_matches('/')))
        })
    };
    // In a container, the path may be the host's while the mount starts at the container's cgroup.
    if let Some(group) = group("memory") {
        let mut paths = group.ancestors().map(|it| mount.join("memory").join(it));
        return Some((paths.find(|path| path.is_dir())?, Version::V1));
    }
    let enables_memory = |path: &PathBuf| {
        let enabled = fs::read_to_string(path.join("cgroup.subtree_control"));
        enabled.is_ok_and(|text| text.split_whitespace().any(|name| name == "memory"))
    };
    let mut paths = group("")?.ancestors().map(|it| mount.join(it));
    Some((paths.find(enables_memory)?, Version::V2))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a directory that is laid out like both versions of the cgroup file system.
    fn mount() -> tempfile::TempDir {
        let mount = tempfile::tempdir().unwrap();
        fs::create_dir_all(mount.path().join("memory/job")).unwrap();
        for (group, enabled) in [("user", "cpu memory\n"), ("user/shell", "\n")] {
            let path = mount.path().join(group);
            fs::create_dir(&path).unwrap();
            fs::write(path.join("cgroup.subtree_control"), enabled).unwrap();
        }
        mount
    }

    #[test]
    fn limit_is_set_in_the_nearest_cgroup_that_allows_it() {
        let v1 = "memory.limit_in_bytes";
        for (own, parent, limit) in [
            ("5:cpu:/\n4:memory:/job\n0::/\n", "memory/job", v1),
            ("4:cpu,memory:/path/of/the/host\n", "memory", v1),
            ("0::/user/shell\n", "user", "memory.max"),
        ] {
            let mount = mount();
            let cgroup = MemoryCgroup::create_in(mount.path(), own, 4096).unwrap();
            let path = cgroup.path.clone();
            assert_eq!(path.parent().unwrap(), mount.path().join(parent));
            assert_eq!(fs::read_to_string(path.join(limit)).unwrap(), "4096");
            // Unlike a cgroup, a directory can be removed only when it is empty.
            fs::remove_file(path.join(limit)).unwrap();
            drop(cgroup);
            assert!(!path.exists());
        }
    }

    #[test]
    fn errors_name_the_cause() {
        let mount = mount();
        let create = |own| MemoryCgroup::create_in(mount.path(), own, 4096);
        let error = |own| create(own).err().unwrap().to_string();
        assert!(error("0::/other\n").contains("no memory controller"));
        let _existing = create("0::/user\n").unwrap();
        assert!(error("0::/user\n").contains("run as root"));
    }
}
