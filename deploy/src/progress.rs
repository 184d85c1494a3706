//! Progress reporting for long-running commands. `ctl` displays the events, and can ask the command
//! to stop.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use api::messages::Message;
use serde::Serialize;

/// A transfer is reported whenever its percentage changes. A slow transfer is also reported at this
/// interval.
const TRANSFER_REPORT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum Event {
    /// A new kind of step is starting. Several kinds can belong to one `phase`, which is all that
    /// the operator sees by default.
    Phase {
        title: String,
        #[serde(skip)]
        phase: Option<String>,
    },
    /// A step on a host is starting or has finished. These events are infrequent.
    Step {
        host: String,
        text: String,
        /// True if the operator must see this even without `-v`.
        #[serde(skip)]
        is_notice: bool,
    },
    /// Progress of the current step on a host, sent many times per second.
    Tick { host: String, text: String },
    /// Problems that do not stop the command. Each message names its host.
    Warnings { texts: Vec<Message> },
    /// A file is being copied to or from a host. In the last event of a completed copy,
    /// `done_bytes` equals `total_bytes`.
    Transfer { host: String, doing: &'static str, done_bytes: u64, total_bytes: u64 },
}

/// Reports a run's events to the user, and can signal the run to stop before its next step.
#[derive(Clone)]
pub struct Progress {
    emit: Arc<dyn Fn(Event) + Send + Sync>,
    stop: Arc<OnceLock<String>>,
}

impl std::fmt::Debug for Progress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Progress").field("stop", &self.stop).finish_non_exhaustive()
    }
}

impl Progress {
    pub fn new(emit: impl Fn(Event) + Send + Sync + 'static) -> Self {
        Progress { emit: Arc::new(emit), stop: Arc::default() }
    }

    /// Asks the run to stop before its next step. Only the first reason is kept.
    pub fn stop(&self, because: impl Into<String>) {
        let _ = self.stop.set(because.into());
    }

    pub fn stop_reason(&self) -> Option<&str> {
        self.stop.get().map(String::as_str)
    }

    pub fn phase(&self, title: String, phase: Option<String>) {
        (self.emit)(Event::Phase { title, phase });
    }

    pub fn step(&self, host: &str, text: impl Into<String>) {
        (self.emit)(Event::Step { host: host.to_owned(), text: text.into(), is_notice: false });
    }

    /// Reports a step with an outcome that the plan did not predict, or that the operator must act on.
    pub fn notice(&self, host: &str, text: impl Into<String>) {
        (self.emit)(Event::Step { host: host.to_owned(), text: text.into(), is_notice: true });
    }

    pub(crate) fn warn(&self, texts: Vec<Message>) {
        if !texts.is_empty() {
            (self.emit)(Event::Warnings { texts });
        }
    }

    pub fn tick(&self, host: &str, text: impl Into<String>) {
        (self.emit)(Event::Tick { host: host.to_owned(), text: text.into() });
    }

    /// Returns a callback that reports one file transfer's progress. It takes the bytes transferred
    /// so far and the total size.
    pub(crate) fn transfer<'a>(
        &'a self,
        host: &'a str,
        action: &'static str,
    ) -> impl Fn(u64, u64) + Send + Sync + 'a {
        let last_reported = Mutex::new((None, Instant::now()));
        move |done_bytes, total_bytes| {
            let percent = (u128::from(done_bytes) * 100).checked_div(total_bytes.into());
            let mut last_reported = last_reported.lock().expect("the lock is never poisoned");
            let (reported_percent, reported_at) = *last_reported;
            if percent != reported_percent || reported_at.elapsed() >= TRANSFER_REPORT_INTERVAL {
                *last_reported = (percent, Instant::now());
                let host = host.to_owned();
                (self.emit)(Event::Transfer { host, doing: action, done_bytes, total_bytes });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_transfer_reports_each_percent_and_completion() {
        let (sender, events) = std::sync::mpsc::channel();
        let progress = Progress::new(move |event| sender.send(event).unwrap());
        let on_sent = progress.transfer("n1", "copy");
        for sent in 1..=10_000 {
            on_sent(sent, 10_000);
        }
        let reported: Vec<Event> = events.try_iter().collect();
        let event = |done_bytes| Event::Transfer {
            host: "n1".into(),
            doing: "copy",
            done_bytes,
            total_bytes: 10_000,
        };
        assert!((1..=100).all(|percent| reported.contains(&event(100 * percent))), "{reported:?}");
        assert_eq!(reported.last(), Some(&event(10_000)));
        assert!(reported.len() < 1_000, "{} events", reported.len());
    }
}
