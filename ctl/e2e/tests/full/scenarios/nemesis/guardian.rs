//! Removes the lab even if the test is killed. A separate process, the guardian, reads from a pipe
//! that only the test holds open. When the test exits, the pipe closes, and the guardian removes
//! the lab.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use crate::lab_harness::Site;
use e2e::binaries::xtask_binary;

pub(crate) struct Guardian(Child);

impl Guardian {
    pub(crate) fn of(site: &Site) -> Guardian {
        let mut guardian = Command::new("/bin/sh");
        guardian.args(["-c", "cat >/dev/null; exec \"$@\"", "guardian"]);
        guardian.arg(xtask_binary()).args(["lab", "down", "--name"]);
        guardian.arg(site.lab.name()).arg("--dir");
        guardian.arg(site.lab.dir().parent().expect("a lab has a parent directory"));
        guardian.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // Give the guardian its own process group, so that Ctrl-C kills only the test.
        guardian.process_group(0);
        Guardian(guardian.spawn().expect("start a guardian"))
    }
}

impl Drop for Guardian {
    fn drop(&mut self) {
        // The test no longer needs the lab. `wait` closes the pipe, so the guardian removes the
        // lab, and exits.
        let _ = self.0.wait();
    }
}
