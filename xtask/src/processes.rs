//! Lists and kills processes, and measures the CPU time of children.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use rustix::process::{Pid, Signal, kill_process};

/// A process of this host.
pub struct Entry {
    /// The process ID.
    pub id: u32,
    /// The parent's process ID.
    pub parent: u32,
    /// The program and its arguments, separated by spaces.
    pub command: String,
}

/// Returns all processes that have not exited. A minimal Linux has no `ps`, and macOS has no `/proc`.
pub fn list() -> Result<Vec<Entry>> {
    if cfg!(all(target_os = "linux", not(hstore_portable))) {
        let entries = fs::read_dir("/proc")?.flatten();
        let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        return Ok(ids.filter_map(read_entry).collect());
    }
    let columns = ["pid=", "ppid=", "state=", "args="].map(|name| ["-o", name]);
    let mut ps = Command::new("ps");
    let output = ps.args(["-A", "-ww"]).args(columns.concat()).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.lines().filter_map(parse_row).collect())
}

/// Returns the CPU time of all children that this process has reaped.
pub(crate) fn children_cpu() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let micros = (usage.user_time() + usage.system_time()).num_microseconds();
    Ok(Duration::from_micros(micros.try_into()?))
}

/// Kills a process and its descendants. A signal to its group would miss nodes, which have their own.
pub(crate) fn kill_tree(root: u32) -> Result<()> {
    let all = list()?;
    let mut pending = vec![root];
    while let Some(id) = pending.pop() {
        pending.extend(all.iter().filter(|it| it.parent == id).map(|it| it.id));
        if let Some(pid) = Pid::from_raw(id as i32) {
            // This fails only if the process has already exited.
            let _exited = kill_process(pid, Signal::KILL);
        }
    }
    Ok(())
}

fn read_entry(id: u32) -> Option<Entry> {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    // The state follows the name, which is in parentheses and may contain any character.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.next().filter(|state| *state != "Z")?;
    let command = fs::read(format!("/proc/{id}/cmdline")).ok()?;
    Some(Entry {
        id,
        parent: fields.next()?.parse().ok()?,
        command: String::from_utf8_lossy(&command).replace('\0', " "),
    })
}

fn parse_row(row: &str) -> Option<Entry> {
    let mut words = row.split_whitespace();
    let id = words.next()?.parse().ok()?;
    let parent = words.next()?.parse().ok()?;
    words.next().filter(|state| !state.starts_with('Z'))?;
    let command = words.collect::<Vec<_>>().join(" ");
    Some(Entry {
        id,
        parent,
        command,
    })
}
