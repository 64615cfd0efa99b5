//! A child process that logs to a file and is signaled by its PID.

use std::{
    fs::File,
    path::PathBuf,
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::machine::wait_for;

/// A running process; killed when dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    name: String,
}

impl Process {
    /// Starts `command` and appends its output to `log`.
    ///
    /// The child stays in this process group, so killing the tests' group kills it too.
    #[must_use]
    pub fn start(name: &str, command: &mut Command, log: &PathBuf) -> Self {
        let file = File::options()
            .create(true)
            .append(true)
            .open(log)
            .expect("log file");
        let copy = file.try_clone().expect("log file");
        let child = command
            .stdin(Stdio::null())
            .stdout(file)
            .stderr(copy)
            .spawn()
            .unwrap_or_else(|error| panic!("starting {name}: {error}"));
        Self {
            child,
            name: name.to_owned(),
        }
    }

    /// The exit status, or `None` while the process runs.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("waiting for a child of ours")
    }

    /// The process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends `signal`. Has no effect if the process has exited.
    pub fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.child.id())
            .ok()
            .and_then(Pid::from_raw)
            .expect("a pid");
        // The process may have exited, but it is not reaped yet, so its PID cannot have been
        // reused.
        let _ = kill_process(pid, signal);
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(mut self) {
        self.end();
    }

    /// Sends SIGTERM and waits up to `limit` for the process to exit.
    pub fn terminate(mut self, limit: Duration) -> ExitStatus {
        self.signal(Signal::TERM);
        let what = format!("{} to stop on SIGTERM", self.name);
        wait_for(&what, limit, || self.ended())
    }

    fn end(&mut self) {
        // Errors are ignored, because the process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.end();
    }
}
