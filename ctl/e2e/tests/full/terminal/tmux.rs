//! A real terminal for tests: a private tmux server with one shell.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::skipped;
use test_support::wait::blocking::within;

pub(crate) const ROWS: usize = 24;
/// How long to wait for the expected screen content. It usually appears within a second, or within
/// ten seconds when nine nodes are starting on a busy machine.
const SCREEN_TIMEOUT: Duration = Duration::from_secs(60);

/// Dropping this value closes the terminal, which kills its processes.
pub(crate) struct Tmux {
    directory: tempfile::TempDir,
}

impl Tmux {
    /// Opens a terminal with a shell in `dir`. Without tmux, prints the reason and returns `None`.
    pub(crate) fn open(dir: &Path, columns: usize) -> Option<Tmux> {
        if Command::new("tmux").arg("-V").output().is_err() {
            skipped("no tmux (Debian: tmux)");
            return None;
        }
        let tmux = Tmux { directory: tempfile::tempdir().unwrap() };
        let (dir, columns, rows) = (dir.to_str().unwrap(), columns.to_string(), ROWS.to_string());
        tmux.run(&[
            "new-session",
            "-d",
            "-c",
            dir,
            "-x",
            &columns,
            "-y",
            &rows,
            "env",
            "PS1=$ ",
            "sh",
        ]);
        tmux.until("a prompt", |screen| screen.starts_with('$'));
        Some(tmux)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new("tmux");
        command.args(["-u", "-f", "/dev/null", "-S"]).arg(self.directory.path().join("socket"));
        command.args(args).env_remove("PAXOS_INVENTORY");
        command
    }

    fn run(&self, args: &[&str]) -> String {
        let output = self.command(args).output().unwrap();
        assert!(output.status.success(), "tmux {args:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Types a command. When it exits, the shell prints `exit code N`.
    pub(crate) fn enter(&self, command: &str) {
        self.run(&["send-keys", &format!("trap : INT; {command}; echo exit code $?"), "Enter"]);
    }

    /// Types a line for the running command.
    pub(crate) fn answer(&self, line: &str) {
        self.run(&["send-keys", line, "Enter"]);
    }

    pub(crate) fn press_ctrl_c(&self) {
        self.run(&["send-keys", "C-c"]);
    }

    pub(crate) fn resize(&self, columns: usize) {
        self.run(&["resize-window", "-x", &columns.to_string(), "-y", &ROWS.to_string()]);
    }

    /// Reports this width to the terminal's processes without actually resizing it.
    pub(crate) fn report_width(&self, columns: usize) {
        let device = self.run(&["display-message", "-p", "#{pane_tty}"]);
        let stty = ["-F", device.trim(), "cols", &columns.to_string()];
        assert!(Command::new("stty").args(stty).status().unwrap().success());
    }

    /// Returns the visible lines. A line that the terminal has wrapped is returned as one long line.
    pub(crate) fn screen(&self) -> String {
        self.run(&["capture-pane", "-p", "-J"])
    }

    /// Returns the scrollback followed by the visible lines.
    pub(crate) fn history(&self) -> String {
        self.run(&["capture-pane", "-p", "-J", "-S", "-"])
    }

    /// Waits for a screen for which `is_wanted` returns true, and returns it.
    #[track_caller]
    pub(crate) fn until(&self, what: &str, is_wanted: impl Fn(&str) -> bool) -> String {
        match within(SCREEN_TIMEOUT, || Some(self.screen()).filter(|screen| is_wanted(screen))) {
            Some(screen) => screen,
            None => panic!("not within {SCREEN_TIMEOUT:?}: {what}\n{}", self.screen()),
        }
    }

    /// Waits until the command exits with `code`, and returns the screen.
    #[track_caller]
    pub(crate) fn until_exit(&self, code: i32) -> String {
        let has_exited = |screen: &str| screen.lines().any(|line| line.starts_with("exit code "));
        let screen = self.until("the command exits", has_exited);
        assert!(screen.contains(&format!("\nexit code {code}\n")), "{screen}");
        screen
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        let _ = self.command(&["kill-server"]).output();
    }
}
