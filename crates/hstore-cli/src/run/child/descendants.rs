//! Finds the processes of a job that have left its process group, as under `timeout` or `setsid`.
//!
//! They inherit a variable that names the job. One that has cleared its environment is found through
//! its parent, or as an orphan that this process has adopted. Without Linux's `/proc`, none is found.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use rustix::process::{Pid, WaitOptions, waitpid};

pub(super) struct Descendants {
    pub(super) variable: String,
    /// If this process adopts orphans, its children that are none.
    own_children: Option<BTreeSet<u32>>,
}

struct Process {
    parent: u32,
    is_zombie: bool,
}

impl Descendants {
    /// Call this before the job starts.
    pub(super) fn new(adopts_orphans: bool) -> Descendants {
        #[cfg(target_os = "linux")]
        if adopts_orphans && has_own_proc() {
            let _best_effort =
                rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
        }
        let children = || {
            processes()
                .into_iter()
                .filter(|(_, it)| it.parent == std::process::id())
        };
        Descendants {
            variable: format!("HSTORE_JOB_{:016X}", rand::random::<u64>()),
            own_children: adopts_orphans.then(|| children().map(|(id, _)| id).collect()),
        }
    }

    /// Declares a child that the caller awaits itself.
    pub(super) fn add_child(&mut self, id: Option<u32>) {
        if let Some(children) = &mut self.own_children {
            children.extend(id);
        }
    }

    /// Returns shell code that kills the processes with the variable. They may fork meanwhile.
    pub(super) fn kill_script(&self) -> String {
        if !has_own_proc() {
            return String::new();
        }
        format!(
            "cd /proc && for _ in 1 2 3 4 5; do for file in $(grep -ls {}= [0-9]*/environ); do \
             kill -KILL ${{file%/*}}; done; done",
            self.variable
        )
    }

    /// Reaps the adopted processes that have exited, and returns all that run.
    pub(super) fn reap(&self) -> BTreeMap<u32, u32> {
        let mut all = processes();
        for (id, process) in all.extract_if(.., |_, it| it.is_zombie) {
            if self.is_adopted(id, process.parent) {
                let _reaped = waitpid(Pid::from_raw(id.cast_signed()), WaitOptions::NOHANG);
            }
        }
        all.into_iter().map(|(id, it)| (id, it.parent)).collect()
    }

    /// Returns the running processes of the job. `known` is the previous result.
    pub(super) fn find(&self, known: &BTreeSet<u32>) -> BTreeSet<u32> {
        let has_variable = |id| {
            let environment = fs::read(format!("/proc/{id}/environ")).unwrap_or_default();
            memchr::memmem::find(&environment, self.variable.as_bytes()).is_some()
        };
        let mut others = self.reap();
        let roots = others.extract_if(.., |id, parent| {
            known.contains(id) || self.is_adopted(*id, *parent) || has_variable(*id)
        });
        let mut found: BTreeSet<_> = roots.map(|(id, _)| id).collect();
        while others
            .extract_if(.., |id, parent| found.contains(parent) && found.insert(*id))
            .count()
            > 0
        {}
        found
    }

    fn is_adopted(&self, id: u32, parent: u32) -> bool {
        parent == std::process::id()
            && self
                .own_children
                .as_ref()
                .is_some_and(|it| !it.contains(&id))
    }
}

/// The IDs in the `/proc` of another PID namespace would name unrelated processes.
fn has_own_proc() -> bool {
    fs::read_link("/proc/self").is_ok_and(|id| id.as_os_str() == &*std::process::id().to_string())
}

fn processes() -> BTreeMap<u32, Process> {
    let read = |entry: fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // These follow the program's name, which may contain anything.
        let mut fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?)
            .ok()?
            .split_whitespace();
        let is_zombie = fields.next()? == "Z";
        Some((
            id,
            Process {
                parent: fields.next()?.parse().ok()?,
                is_zombie,
            },
        ))
    };
    let entries = fs::read_dir("/proc").ok().filter(|_| has_own_proc());
    entries
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(read)
        .collect()
}
