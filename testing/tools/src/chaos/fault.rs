//! The fault catalog: names, descriptions and host requirements.
//!
//! Invariant: a name never changes its meaning, because CI and recorded seeds refer to it.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, bail};
use hstore_harness::{disk, shell};

/// The host capability that a fault requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Requirement {
    /// Only processes and sockets.
    Nothing,
    /// Mounting and shutting down file system images.
    Images,
    /// `strace` on running processes.
    Tracing,
    /// A C compiler for the library that shifts a process's clock.
    Compiler,
}

macro_rules! faults {
    ($($name:ident = $text:literal, $requirement:ident, $description:literal;)*) => {
        /// A kind of fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Fault { $(#[doc = $description] $name,)* }

        impl Fault {
            pub(super) const ALL: &'static [Fault] = &[$(Fault::$name,)*];

            pub(super) fn name(self) -> &'static str {
                match self { $(Fault::$name => $text,)* }
            }

            /// Returns a one-line description.
            pub(super) fn description(self) -> &'static str {
                match self { $(Fault::$name => $description,)* }
            }

            /// Returns the required host capability.
            pub(super) fn requirement(self) -> Requirement {
                match self { $(Fault::$name => Requirement::$requirement,)* }
            }
        }
    };
}

faults! {
    KillLeader = "kill-leader", Nothing, "kill the leader with SIGKILL, then restart it";
    KillFollower = "kill-follower", Nothing, "kill a follower with SIGKILL, then restart it";
    KillAll = "kill-all", Nothing, "kill all nodes at once with SIGKILL, then restart them";
    PauseLeader = "pause-leader", Nothing, "pause the leader with SIGSTOP, then resume it";
    PauseFollower = "pause-follower", Nothing, "pause a follower with SIGSTOP, then resume it";
    RestartRolling = "restart-rolling", Nothing, "gracefully restart each node in turn";
    MoveLeader = "move-leader", Nothing, "transfer leadership to a follower";
    PowerOne = "power-one", Images, "cut power to one node, discarding unsynced writes";
    PowerAll = "power-all", Images, "cut power to all nodes at once";
    DiskFull = "disk-full", Images, "fill a node's disk and restart the node while it is full";
    SyncSlow = "sync-slow", Tracing, "delay every fsync on one node by up to 500 ms";
    SyncFails = "sync-fails", Tracing, "fail an fsync on one node with EIO";
    NetCut = "net-cut", Nothing, "block all traffic between two nodes";
    NetOneWay = "net-one-way", Nothing, "block traffic between two nodes in one direction";
    NetDelay = "net-delay", Nothing, "delay traffic between two nodes by up to 300 ms each way";
    NetReset = "net-reset", Nothing, "reset the connections between two nodes";
    NetHalfOpen = "net-half-open", Nothing, "leave the connections between two nodes half-open";
    NetIsolate = "net-isolate", Nothing, "isolate the leader from all other nodes";
    Replace = "replace", Nothing, "remove and wipe a node, then add it as a new member";
    Clock = "clock", Compiler, "shift one node's wall clock by up to an hour";
    HangLeader = "hang-leader", Tracing, "block the leader's fsyncs; it must hand over";
    HangFollower = "hang-follower", Tracing, "block a follower's fsyncs; the others must serve";
    SlowLeader = "slow-leader", Tracing, "delay the leader's fsyncs by 600 ms; it must hand over";
    FreezeLeader = "freeze-leader", Nothing, "pause the leader; it must be replaced in time";
    Demote = "demote", Nothing, "demote, partition and promote a node; it must serve as a learner";
}

impl Fault {
    /// Parses a comma-separated list of fault names or prefixes, such as `kill`.
    pub(super) fn parse_list(text: &str) -> Result<Vec<Fault>> {
        let mut faults = Vec::new();
        for prefix in text
            .split(',')
            .map(str::trim)
            .filter(|prefix| !prefix.is_empty())
        {
            faults.extend(Fault::parse(prefix)?);
        }
        faults.sort_unstable();
        faults.dedup();
        Ok(faults)
    }

    /// Returns the faults whose name is `prefix`, or starts with `prefix` and a hyphen.
    pub(super) fn parse(prefix: &str) -> Result<Vec<Fault>> {
        let is_match = |fault: &&Fault| {
            let rest = fault.name().strip_prefix(prefix);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
        };
        let faults: Vec<_> = Fault::ALL.iter().filter(is_match).copied().collect();
        if faults.is_empty() {
            bail!("unknown fault `{prefix}`; see `cargo xtask chaos list`");
        }
        Ok(faults)
    }
}

/// The requirements that this host does not meet, each with the reason.
#[derive(Clone, Debug, Default)]
pub(super) struct HostCapabilities {
    missing: BTreeMap<Requirement, String>,
}

impl HostCapabilities {
    pub(super) fn probe(server: Option<&Path>) -> HostCapabilities {
        let mut missing = BTreeMap::new();
        if let Err(reason) = disk::probe_images() {
            missing.insert(Requirement::Images, reason.to_string());
        }
        if !shell::succeeds("strace", &["-f", "-q", "-o", "/dev/null", "true"]) {
            let reason = "strace is not installed or cannot trace processes";
            missing.insert(Requirement::Tracing, reason.to_owned());
        }
        if !shell::succeeds("cc", &["--version"]) {
            missing.insert(Requirement::Compiler, "no C compiler found".to_owned());
        }
        if server.is_some_and(|server| shell::is_static(server).unwrap_or(false)) {
            let reason = "the server is linked statically, so its clock cannot be shifted";
            missing.insert(Requirement::Compiler, reason.to_owned());
        }
        HostCapabilities { missing }
    }

    /// Returns the reason if this host cannot inject `fault`.
    pub(super) fn unsupported_reason(&self, fault: Fault) -> Option<&str> {
        self.missing.get(&fault.requirement()).map(String::as_str)
    }

    pub(super) fn meets(&self, requirement: Requirement) -> bool {
        !self.missing.contains_key(&requirement)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use hstore_harness::fleet::{Fleet, FleetConfig};

    use super::*;

    #[test]
    fn refuses_clock_faults_that_a_static_server_would_ignore() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("server.c"), "void _start(void) {}").unwrap();
        let arguments = "-static -nostdlib -o server server.c".split(' ');
        shell::read(Command::new("cc").current_dir(&dir).args(arguments)).unwrap();
        let mut config = FleetConfig {
            server: dir.path().join("server"),
            preload: Some(dir.path().join("clock.so")),
            ..FleetConfig::default()
        };
        let error = Fleet::prepare(&config, false).err().unwrap();
        assert!(error.to_string().contains("linked statically"), "{error}");
        let capabilities = HostCapabilities::probe(Some(&config.server));
        assert!(capabilities.unsupported_reason(Fault::Clock).is_some());

        config.server = std::env::current_exe().unwrap();
        config.nodes = 0;
        Fleet::prepare(&config, false).unwrap();
    }

    #[test]
    fn prefix_matches_whole_words_only() {
        let kill = [Fault::KillLeader, Fault::KillFollower, Fault::KillAll];
        assert_eq!(Fault::parse("kill").unwrap(), kill);
        let some = Fault::parse_list("net-cut, kill ,kill-all").unwrap();
        assert_eq!(some.len(), 4);
        assert!(Fault::parse("ki").is_err());
        assert!(Fault::parse("").is_err());
    }
}
