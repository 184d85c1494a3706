//! The node's log output, written to standard error and to size-limited files.

mod rolling;

use std::io::{self, Write};
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use anyhow::{Context, Result, anyhow};
use config::NodeConfig;
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::writer::{BoxMakeWriter, MakeWriterExt};

pub(crate) use monitoring::logging::LogLimiter;
use rolling::Rolling;
pub(crate) use rolling::newest_file;

/// Maximum number of lines queued for writing. Further lines are dropped.
const LINES_MAX: usize = 16_384;

/// Changes the process-wide log filter.
static SET_FILTER: OnceLock<Box<dyn Fn(Targets) + Send + Sync>> = OnceLock::new();
static LOST_LINES: OnceLock<ErrorCounter> = OnceLock::new();

/// Starts logging to files in `dir`. Dropping the returned guard waits up to about one second for
/// the remaining lines to be written.
pub fn start(config: &NodeConfig, dir: &Path) -> Result<WorkerGuard> {
    let files = Rolling::open(dir, config.trace.files_max, config.trace.file_bytes_max)
        .with_context(|| format!("cannot write log files to the directory {}", dir.display()))?;
    let filter = &config.trace.filter;
    let filter = monitoring::logging::parse_filter(filter)
        .map_err(|error| anyhow!("trace.filter = \"{filter}\" is not valid: {error}"))?;
    let (queue, guard) = start_queue(files);
    LOST_LINES.get_or_init(|| queue.error_counter());
    let output = match config.trace.stderr {
        true => BoxMakeWriter::new(queue.and(io::stderr)),
        false => BoxMakeWriter::new(queue),
    };
    SET_FILTER.get_or_init(|| Box::new(monitoring::logging::start(filter, output)));
    Ok(guard)
}

/// Sets the filter that decides which messages the node writes to its log file.
pub(crate) fn set_filter(text: &str) -> Result<()> {
    let filter = monitoring::logging::parse_filter(text).map_err(anyhow::Error::msg)?;
    SET_FILTER.get().context("this process has no log file")?(filter);
    Ok(())
}

/// Starts a thread that writes the lines to disk, so that a slow disk does not block the node.
fn start_queue(files: impl Write + Send + 'static) -> (NonBlocking, WorkerGuard) {
    let queue = NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX);
    queue.thread_name("trace").finish(files)
}

/// Logs a warning if lines were dropped. Call this periodically. If the queue is still full, the
/// warning is dropped too and repeated on the next call.
pub(crate) fn report_lost_lines() {
    static REPORTED: AtomicUsize = AtomicUsize::new(0);
    let lost = LOST_LINES.get().map_or(0, ErrorCounter::dropped_lines);
    if REPORTED.swap(lost, Relaxed) < lost {
        tracing::warn!(lost, "the disk was too slow, so this log file is missing some lines");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    /// A disk on which every write blocks while the test holds the lock.
    #[derive(Clone, Default)]
    struct Disk(Arc<Mutex<Vec<u8>>>);

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn hung_disk_delays_only_process_exit() {
        let disk = Disk::default();
        let (mut queue, guard) = start_queue(disk.clone());
        let hanging = disk.0.lock().unwrap();
        for _ in 0..2 * LINES_MAX {
            queue.write_all(b"a line\n").unwrap();
        }
        drop(guard);
        assert!(hanging.is_empty());
    }

    #[test]
    fn lost_lines_are_counted_and_the_last_line_is_written() {
        let disk = Disk::default();
        let (queue, guard) = start_queue(disk.clone());
        let filter = monitoring::logging::parse_filter("off,node::status::logging=info").unwrap();
        LOST_LINES.get_or_init(|| queue.error_counter());
        let _ = monitoring::logging::start(filter, queue);
        let hanging = disk.0.lock().unwrap();
        for line in 0..2 * LINES_MAX {
            tracing::info!(line);
        }
        drop(hanging);
        // Pause between polls, because otherwise this thread would hold the lock so often that the
        // writer thread would starve.
        test_support::wait::blocking::until("the warning about dropped lines", || {
            report_lost_lines();
            String::from_utf8_lossy(&disk.0.lock().unwrap()).contains("is missing some lines lost=")
        });
        tracing::info!("the last line");
        drop(guard);
        let written = disk.0.lock().unwrap();
        assert!(written.ends_with(b" INFO the last line\n"));
    }
}
