//! Shows the steps of a move, and passes the answers of the user to it.

use std::cell::{Cell, RefCell};
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::{Duration, Instant};

use crate::migration::{Event, Operator};
use api::format::{counted, harmless, harmless_text};

use crate::error::Error;
use crate::job::Context;
use crate::ui::Unit;

/// Without a terminal, the progress is a line after each such time.
const LINE_EVERY: Duration = Duration::from_secs(10);

pub(super) struct Terminal<'a> {
    context: &'a Context,
    verb: &'static str,
    blocks_source: bool,
    watch: Duration,
    has_written: Cell<bool>,
    last_line_at: Cell<Instant>,
    /// Gets a message when the user presses Enter.
    enter: RefCell<Option<Receiver<()>>>,
    /// For each blocked server: how to undo this.
    undo_hints: RefCell<Vec<String>>,
    /// Why the last answer was no.
    refusal: RefCell<Option<Error>>,
    switched_at: Cell<Option<Instant>>,
}

impl<'a> Terminal<'a> {
    pub(super) fn new(
        context: &'a Context,
        verb: &'static str,
        blocks_source: bool,
        watch: Duration,
    ) -> Self {
        Terminal {
            context,
            verb,
            blocks_source,
            watch,
            has_written: Cell::new(false),
            last_line_at: Cell::new(Instant::now()),
            enter: RefCell::default(),
            undo_hints: RefCell::default(),
            refusal: RefCell::default(),
            switched_at: Cell::new(None),
        }
    }

    pub(super) fn has_switched(&self) -> bool {
        self.switched_at.get().is_some()
    }

    pub(super) fn take_refusal(&self) -> Option<Error> {
        self.refusal.take()
    }

    /// Adds to an error in which state the move has left both sides.
    pub(super) fn with_state(&self, mut error: Error) -> Error {
        if self.has_written.get() {
            error = error.and_hint(
                "the source has all data, but the copy is unfinished. To continue, run the command again",
            );
        }
        self.undo_hints.take().into_iter().fold(error, Error::and_hint)
    }

    fn log_if_due(&self, text: &str) {
        if self.last_line_at.get().elapsed() >= LINE_EVERY {
            self.log(text);
        }
    }

    /// Prints a line of progress, unless a terminal shows the progress live.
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
    /// Shows an event of the move to the user, and records how far the move has come.
    fn tell(&self, event: Event<'_>) {
        let ui = &self.context.ui;
        match event {
            Event::Progress { doing, done, total } => {
                self.has_written.set(!self.context.global.dry_run);
                ui.bar(self.verb, doing, done as u64, total as u64, Unit::Keys);
                let text = format!("{doing}: {done} of {}", counted(total, "key"));
                if done == 0 {
                    self.log(&text);
                } else {
                    self.log_if_due(&text);
                }
            }
            Event::Following { changed_keys, expected_pause } => {
                let text = format!(
                    "following: {}, {}",
                    counted(changed_keys, "busy key"),
                    describe_pause(expected_pause)
                );
                ui.tick(self.verb, &text);
                self.log_if_due(&text);
            }
            Event::StopPrograms { expected_pause } => {
                self.enter.replace(Some(ui.next_line()));
                ui.say_wrapped(format!(
                    "==> ready ({}). When it suits you, stop your programs, and then press Enter",
                    describe_pause(expected_pause)
                ));
            }
            Event::Blocked { address, undo } => {
                let hint = format!(
                    "{} now refuses writes; to undo this, send it `{undo}`",
                    harmless(address)
                );
                if !self.undo_hints.borrow().contains(&hint) {
                    ui.hint(&hint);
                    self.undo_hints.borrow_mut().push(hint);
                }
            }
            Event::LastCheck => self.log("checking that no program writes"),
            Event::StartPrograms { skipped } => {
                self.switched_at.set(Some(Instant::now()));
                let verdict = match skipped {
                    0 => "both sides are equal".to_owned(),
                    _ => format!("the copy is done (left out: {skipped})"),
                };
                ui.say_wrapped(format!(
                    "==> {verdict}. Now start your programs, with the new address"
                ));
                let seconds = self.watch.as_secs_f64();
                ui.step(
                    self.verb,
                    &format!("looking for late writes at the source, for {seconds} s"),
                );
            }
            Event::Warning(text) => ui.warn(harmless_text(text)),
        }
    }

    /// Asks whether keys at the target may be replaced and deleted. Keeps a no for `take_refusal`.
    fn allows_overwrite(
        &self,
        is_resumed: bool,
        replaced: usize,
        deleted: usize,
        libraries: &[String],
    ) -> bool {
        let (replaced, mut deleted) = (counted(replaced, "key"), counted(deleted, "key"));
        if !libraries.is_empty() {
            deleted += &format!(
                " and these libraries of functions: {}",
                harmless_text(&libraries.join(", "))
            );
        }
        let preface = if is_resumed { "This continues an unfinished move. " } else { "" };
        let question =
            format!("{preface}At the target, replace up to {replaced} and delete {deleted}?");
        self.refusal.replace(self.context.ui.confirm(&question).err());
        self.refusal.borrow().is_none()
    }

    /// If only a part of the keys moves, the user is not asked, and only `--block-source` decides.
    fn wants_source_blocked(&self, is_partial: bool) -> bool {
        if is_partial {
            if self.blocks_source {
                self.context
                    .ui
                    .warn("--block-source will also stop the writers of the keys that stay behind");
            }
            return self.blocks_source;
        }
        let question = "From the switch on, should the source refuse writes, so that a forgotten program \
                        gets errors and loses no data?";
        self.blocks_source || self.context.ui.offer(question)
    }

    /// Returns whether the user has pressed Enter, or `None` if no answer can come from stdin.
    fn has_stopped_programs(&self) -> Option<bool> {
        match self.enter.borrow().as_ref()?.try_recv() {
            Ok(()) => {
                self.context.ui.step(self.verb, "the last rounds run; do not start programs yet");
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
}
