//! Lends the terminal to a command's process group, as a system shell does.
//!
//! Invariant: Ctrl-Z does not suspend the command, which no shell could resume.

use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use nix::sys::signal::{SIGTTOU, SigSet};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

const POLL: Duration = Duration::from_millis(50);

/// Takes the terminal back on drop.
pub(super) struct Terminal {
    device: Option<File>,
    group: Pid,
}

impl Terminal {
    /// In a pipeline, the group gets the terminal only on demand, because a pager may need it.
    pub(super) fn share(group: Pid, inherits_stdin: bool) -> Terminal {
        let device = File::open("/dev/tty").ok();
        let terminal = Terminal { device, group };
        if inherits_stdin && io::stdin().is_terminal() && io::stdout().is_terminal() {
            terminal.lend();
        }
        terminal
    }

    /// Resumes the group whenever the terminal has stopped it. Never returns; cancel safe.
    ///
    /// That includes SIGSTOP while the group has the terminal, because programs such as `top`
    /// answer Ctrl-Z with that signal. No key would reach this process then.
    pub(super) async fn resume_stopped(&self) {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        while self.device.is_some() {
            tokio::time::sleep(POLL).await;
            if let Ok(Some(status)) = waitid(WaitId::Pid(self.group), options)
                && (status.stopping_signal() != Some(Signal::STOP.as_raw()) || self.is_lent())
            {
                self.lend();
            }
        }
        std::future::pending::<()>().await;
    }

    /// Returns whether the group alone receives Ctrl-C.
    pub(super) fn is_lent(&self) -> bool {
        self.device
            .as_ref()
            .is_some_and(|it| tcgetpgrp(it) == Ok(self.group))
    }

    /// Does nothing while this process is a background job.
    fn lend(&self) {
        if self.pass_to(self.group) {
            let _may_be_empty = kill_process_group(self.group, Signal::CONT);
        }
    }

    fn pass_to(&self, group: Pid) -> bool {
        let is_ours = |owner| Some(owner) == own_group() || owner == self.group;
        let device = self.device.as_ref();
        let Some(device) = device.filter(|it| tcgetpgrp(it).is_ok_and(is_ours)) else {
            return false;
        };
        // This signal would stop a caller that is not in the foreground.
        let stop = SigSet::from(SIGTTOU);
        let is_passed = stop.thread_block().is_ok() && tcsetpgrp(device, group).is_ok();
        stop.thread_unblock().is_ok() && is_passed
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if let Some(group) = own_group() {
            self.pass_to(group);
        }
    }
}

/// Returns whether standard input is a terminal that this process may configure.
pub(in crate::run) fn is_foreground() -> bool {
    tcgetpgrp(io::stdin()).is_ok_and(|owner| Some(owner) == own_group())
}

/// A group from outside this PID namespace has the ID 0, which rustix's `getpgrp` does not allow.
/// `recipes_work_as_printed` runs in such a group.
fn own_group() -> Option<Pid> {
    Pid::from_raw(nix::unistd::getpgrp().as_raw())
}
