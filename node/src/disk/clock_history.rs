//! The file that stores the node's [`ClockHistory`].

use std::io;
use std::path::Path;
use std::sync::mpsc::{self, Sender};

use config::reader::Word;

use super::small_file::SmallFile;
use crate::log::time::ClockHistory;
use crate::os::held_dir::HeldDir;
use crate::os::threads;

pub(crate) const FILE: SmallFile = SmallFile { name: "clock", version: 1 };

/// Returns the stored history, and a channel to a thread that stores each new one. A missing or
/// corrupt file is replaced, as if the node had never run.
pub(crate) fn open(data_dir: &Path) -> io::Result<(ClockHistory, Sender<ClockHistory>)> {
    let content = FILE.read(data_dir).ok().flatten().unwrap_or_default();
    let stored = ClockHistory::WORDS.iter().find(|(word, _)| *word == content).map(|(_, it)| *it);
    if stored.is_none() {
        write(data_dir, ClockHistory::Unknown);
    }
    let (sender, received) = mpsc::channel();
    let dir_handle = HeldDir::open(data_dir)?;
    threads::start("clock-history", move || {
        for history in received {
            write(&dir_handle.path(), history);
        }
    })?;
    Ok((stored.unwrap_or_default(), sender))
}

/// Only warns about an error, because a node must be able to run on a full disk.
fn write(data_dir: &Path, history: ClockHistory) {
    if let Err(error) = FILE.write(data_dir, &history.to_string()) {
        tracing::warn!(
            "cannot write {}, so this node may rely on a wrong clock after a reboot: {error}",
            FILE.path(data_dir).display()
        );
    }
}
