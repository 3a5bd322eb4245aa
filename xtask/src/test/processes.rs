//! Reads the CPU time and the ancestry of processes from `proc_pid_stat(5)`.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

const PARENT_FIELD: usize = 4;
/// The user and system time of the reaped children, in hundredths of a second.
const CHILDREN_TIME_FIELDS: [usize; 2] = [16, 17];

/// Returns the CPU time of all children that this process has reaped.
pub(super) fn children_cpu() -> Result<Duration> {
    let [user, system] = CHILDREN_TIME_FIELDS.map(|number| field(std::process::id(), number));
    Ok(Duration::from_millis(10 * (user? + system?)))
}

/// Kills a process and its descendants. A signal to its group would miss nodes, which have their own.
pub(super) fn kill_tree(root: u32) -> Result<()> {
    let entries = fs::read_dir("/proc")?.flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let parents: Vec<_> = ids
        .filter_map(|id| Some((id, field(id, PARENT_FIELD).ok()?)))
        .collect();
    let mut pending = vec![root];
    while let Some(id) = pending.pop() {
        let children = parents
            .iter()
            .filter(|(_, parent)| *parent == u64::from(id));
        pending.extend(children.map(|(child, _)| child));
        if let Some(pid) = Pid::from_raw(id as i32) {
            // This fails only if the process has already exited.
            let _exited = kill_process(pid, Signal::KILL);
        }
    }
    Ok(())
}

fn field(id: u32, number: usize) -> Result<u64> {
    let stat = fs::read_to_string(format!("/proc/{id}/stat"))?;
    // Field 3 follows the name, which is in parentheses and may contain any character.
    let rest = stat.rsplit_once(')').map(|(_, rest)| rest);
    let field = rest.and_then(|rest| rest.split_whitespace().nth(number - 3));
    Ok(field.context("malformed /proc stat file")?.parse()?)
}
