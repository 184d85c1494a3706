//! Displays the progress of a migration, and prompts the user when the migration needs a decision.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::{Duration, Instant};

use api::format::{pluralize, sanitize_text, sanitize_word};
use futures_util::future::LocalBoxFuture;
use migration::{Event, Operator};

use crate::error::Error;
use crate::job::Context;
use crate::ui::Unit;

/// Interval between progress lines when there is no terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Terminal<'a> {
    context: &'a Context,
    verb: &'static str,
    watch: Duration,
    has_written: Cell<bool>,
    last_line_at: Cell<Instant>,
    /// Receives a message when the user presses Enter.
    enter: RefCell<Option<Receiver<()>>>,
    /// For the address of each server that rejects writes, a hint on how to unblock it.
    undo_hints: RefCell<BTreeMap<String, String>>,
    /// The error from the last confirmation prompt, if it was declined.
    prompt_error: RefCell<Option<Error>>,
    switched_at: Cell<Option<Instant>>,
}

impl<'a> Terminal<'a> {
    pub(super) fn new(context: &'a Context, verb: &'static str, watch: Duration) -> Self {
        Terminal {
            context,
            verb,
            watch,
            has_written: Cell::new(false),
            last_line_at: Cell::new(Instant::now()),
            enter: RefCell::default(),
            undo_hints: RefCell::default(),
            prompt_error: RefCell::default(),
            switched_at: Cell::new(None),
        }
    }

    pub(super) fn take_prompt_error(&self) -> Option<Error> {
        self.prompt_error.take()
    }

    /// Adds hints to `error` that explain what state the source and target were left in.
    pub(super) fn add_state_hints(&self, mut error: Error) -> Error {
        if self.has_written.get() {
            error = error.and_hint(
                "the source still has all data, but the copy is incomplete. To resume, run the \
                 command again",
            );
        }
        self.undo_hints.take().into_values().fold(error, Error::and_hint)
    }

    fn log_if_due(&self, text: &str) {
        if self.last_line_at.get().elapsed() >= PROGRESS_INTERVAL {
            self.log(text);
        }
    }

    /// Prints a progress line, unless a terminal is showing live progress.
    fn log(&self, text: &str) {
        if !self.context.ui.stderr_is_live {
            self.last_line_at.set(Instant::now());
            self.context.ui.step(self.verb, text);
        }
    }
}

fn describe_pause(expected: Duration) -> String {
    format!("expected pause {:.1} s", expected.as_secs_f64())
}

impl Operator for Terminal<'_> {
    /// Displays a migration event, and records how far the migration has progressed.
    fn notify(&self, event: Event<'_>) {
        let ui = &self.context.ui;
        match event {
            Event::Progress { phase, done, total } => {
                self.has_written.set(!self.context.global.dry_run);
                ui.bar(self.verb, phase, done as u64, total as u64, Unit::Keys);
                let text = format!("{phase}: {done} of {}", pluralize(total, "key"));
                if done == 0 {
                    self.log(&text);
                } else {
                    self.log_if_due(&text);
                }
            }
            Event::Following { changed_keys, expected_pause } => {
                let text = format!(
                    "following: {}, {}",
                    pluralize(changed_keys, "changed key"),
                    describe_pause(expected_pause)
                );
                ui.tick(self.verb, &text);
                self.log_if_due(&text);
            }
            Event::StopApplications { expected_pause } => {
                self.enter.replace(Some(ui.next_line()));
                // Do not reword "stop your programs" or "start your programs": users' cutover
                // scripts wait for these phrases.
                ui.say_wrapped(format!(
                    "==> ready ({}). When convenient, stop your programs, then press Enter",
                    describe_pause(expected_pause)
                ));
            }
            Event::Blocked { address, undo, exempts_scripts } => {
                let exception = if exempts_scripts { ", except those of scripts" } else { "" };
                let hint = format!(
                    "{} now rejects writes{exception}; to undo this, run `{undo}`",
                    sanitize_word(address)
                );
                if self.undo_hints.borrow_mut().insert(address.to_owned(), hint.clone()).is_none() {
                    ui.hint(hint);
                }
            }
            Event::Unblocked { address } => {
                self.undo_hints.borrow_mut().remove(address);
                ui.say_wrapped(format!("==> {} accepts writes again", sanitize_word(address)));
            }
            Event::KeyspaceEventsCopied { flags } => {
                let flags = sanitize_text(flags);
                ui.say_wrapped(format!("added {flags} to notify-keyspace-events on the target"));
            }
            Event::FinalCheck => self.log("checking that no client is writing"),
            Event::StartApplications { skipped } => {
                self.switched_at.set(Some(Instant::now()));
                let verdict = match skipped {
                    0 => "the target matches the source".to_owned(),
                    _ => format!("the copy is done (skipped: {skipped})"),
                };
                ui.say_wrapped(format!(
                    "==> {verdict}. Now start your programs with the new address"
                ));
                let seconds = self.watch.as_secs_f64();
                ui.step(self.verb, &format!("watching the source for late writes for {seconds} s"));
            }
            Event::Warning(text) => ui.warn(sanitize_text(text)),
        }
    }

    /// Asks whether keys on the target may be replaced and deleted. If the user declines, saves the
    /// error for `take_prompt_error`.
    fn allows_overwrite(
        &self,
        is_resumed: bool,
        replaced: usize,
        deleted: usize,
        libraries: &[String],
    ) -> bool {
        let (replaced, mut deleted) = (pluralize(replaced, "key"), pluralize(deleted, "key"));
        if !libraries.is_empty() {
            deleted +=
                &format!(" and these function libraries: {}", sanitize_text(&libraries.join(", ")));
        }
        let preface = if is_resumed { "This resumes an unfinished migration. " } else { "" };
        let question =
            format!("{preface}On the target, replace up to {replaced} and delete {deleted}?");
        self.prompt_error.replace(self.context.ui.confirm(&question).err());
        self.prompt_error.borrow().is_none()
    }

    /// Returns whether the user has pressed Enter, or `None` if stdin cannot provide an answer.
    fn has_stopped_applications(&self) -> Option<bool> {
        match self.enter.borrow().as_ref()?.try_recv() {
            Ok(()) => {
                self.context.ui.step(
                    self.verb,
                    "running the final rounds; do not start your applications yet",
                );
                Some(true)
            }
            Err(TryRecvError::Empty) => Some(false),
            Err(TryRecvError::Disconnected) => None,
        }
    }

    fn wants_to_watch(&self) -> bool {
        !self.context.interrupt.is_requested()
            && self.switched_at.get().is_some_and(|at| at.elapsed() < self.watch)
    }

    fn cancelled(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            self.context.interrupt.requested().await;
            if self.switched_at.get().is_some() {
                std::future::pending().await
            }
        })
    }
}
