//! The text output of the node, to standard error and to files of limited size.

mod log_limiter;
mod rolling;

use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, anyhow};
use config::NodeConfig;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::writer::{BoxMakeWriter, MakeWriterExt};

pub(crate) use log_limiter::LogLimiter;
use rolling::Rolling;

/// Maximum number of lines that wait for the disk. Further lines are lost.
const LINES_MAX: usize = 16_384;

/// Changes the filter of the trace, which exists once in the process.
static SET_FILTER: OnceLock<Box<dyn Fn(Targets) + Send + Sync>> = OnceLock::new();

/// Starts the text output of the node. Dropping the returned guard waits until all lines are
/// written, but only about one second.
pub fn start(config: &NodeConfig) -> Result<WorkerGuard> {
    let dir = &config.trace.dir.clone().unwrap_or_else(|| config.data_dir.join("trace"));
    let files = Rolling::open(dir, config.trace.files_max, config.trace.file_bytes_max)
        .with_context(|| format!("cannot write the trace into the folder {}", dir.display()))?;
    let filter = &config.trace.filter;
    let filter = monitoring::trace::filter(filter)
        .map_err(|error| anyhow!("trace.filter = \"{filter}\" is not valid: {error}"))?;
    let (queue, guard) = Queue::start(files);
    let files = move || queue.clone();
    let output = match config.trace.stderr {
        true => BoxMakeWriter::new(files.and(io::stderr)),
        false => BoxMakeWriter::new(files),
    };
    SET_FILTER.get_or_init(|| Box::new(monitoring::trace::start(filter, output)));
    Ok(guard)
}

/// Sets the filter that decides which messages the node writes to its trace.
pub(crate) fn set_filter(text: &str) -> Result<()> {
    let filter = monitoring::trace::filter(text).map_err(anyhow::Error::msg)?;
    SET_FILTER.get().context("this process writes no trace")?(filter);
    Ok(())
}

/// The lines that a separate thread writes to the disk, so that a slow disk does not block the
/// node.
#[derive(Clone)]
struct Queue {
    lines: NonBlocking,
    /// The number of lost lines that the trace has reported.
    reported: Arc<AtomicUsize>,
}

impl Queue {
    fn start(files: impl Write + Send + 'static) -> (Queue, WorkerGuard) {
        let queue = NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX);
        let (lines, guard) = queue.thread_name("trace").finish(files);
        (Queue { lines, reported: Arc::default() }, guard)
    }

    fn lost(&self) -> usize {
        self.lines.error_counter().dropped_lines()
    }
}

impl Write for Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let lost = self.lost();
        self.lines.write_all(line)?;
        // Report lost lines as soon as the queue has room again.
        if self.lost() == lost && self.reported.fetch_max(lost, Relaxed) < lost {
            tracing::warn!(lost, "the disk was too slow, so this trace lacks some lines");
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// A disk on which every write waits while the test holds the lock.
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
    fn hanging_disk_delays_only_the_end_of_the_process() {
        let disk = Disk::default();
        let (mut queue, guard) = Queue::start(disk.clone());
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
        let (queue, guard) = Queue::start(disk.clone());
        let filter = monitoring::trace::filter("off,node::trace=info").unwrap();
        let _ = monitoring::trace::start(filter, move || queue.clone());
        let hanging = disk.0.lock().unwrap();
        for line in 0..2 * LINES_MAX {
            tracing::info!(line);
        }
        drop(hanging);
        while !String::from_utf8_lossy(&disk.0.lock().unwrap()).contains("lacks some lines lost=") {
            tracing::info!("the disk works again");
        }
        tracing::info!("the last line");
        drop(guard);
        let written = disk.0.lock().unwrap();
        assert!(written.ends_with(b" INFO the last line\n"));
    }
}
