//! Terminal input and output. Data goes to stdout and messages go to stderr. Only this module
//! writes to the terminal, and it escapes control characters in all output (see `escape`).

#![expect(clippy::disallowed_methods, reason = "this module escapes control characters")]

mod error_text;
mod escape;
mod live;
pub mod page;
pub mod repeats;
mod screen;
mod view;

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, mpsc};

use anstream::AutoStream;
use anstyle::AnsiColor;
use api::messages::Message;
use clap::ColorChoice;
use console::Term;
use hosts::Host;
use monitoring::health::Problem;
use tokio::sync::watch;
use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};

use crate::cli::Global;
use crate::error::{self, Error, Kind};
pub use live::Unit;
use view::Space;
pub use view::View;

/// Maximum number of terminal rows for a single host's progress message, so that it cannot push the
/// other hosts off the screen.
const STEP_ROWS_MAX: usize = 5;

/// Writes to the terminal and prompts the user. Messages appear above the live output. Call
/// [`Ui::finish_progress`] before the process exits.
#[derive(Clone, Debug)]
pub struct Ui {
    stdout_color: bool,
    stderr_color: bool,
    pub stdout_is_terminal: bool,
    /// Whether the stream is a terminal that supports redrawing in place.
    pub stdout_is_live: bool,
    pub stderr_is_live: bool,
    is_interactive: bool,
    yes: bool,
    /// The command prefix to use in hints (see [`Global::paxosctl`]).
    pub paxosctl: String,
    is_prompting: Arc<AtomicBool>,
    hosts: Arc<OnceLock<Vec<Host>>>,
}

/// A text color. Color only reinforces information that is already in the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    Plain,
    Good,
    Warn,
    Bad,
    Bold,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    pub text: String,
    pub style: Style,
}

impl Cell {
    pub fn new(text: impl Into<String>, style: Style) -> Self {
        Cell { text: escape::line(&text.into()), style }
    }
}

impl<T: Into<String>> From<T> for Cell {
    fn from(text: T) -> Self {
        Cell::new(text, Style::Plain)
    }
}

impl Ui {
    pub fn new(global: &Global) -> Self {
        let wants_color = |detected| match global.color {
            ColorChoice::Always => true,
            ColorChoice::Never => false,
            ColorChoice::Auto => detected != anstream::ColorChoice::Never,
        };
        let stdout_is_terminal = io::stdout().is_terminal();
        let stderr_is_terminal = io::stderr().is_terminal();
        Ui {
            stdout_color: wants_color(AutoStream::choice(&io::stdout())),
            stderr_color: wants_color(AutoStream::choice(&io::stderr())),
            stdout_is_terminal,
            stdout_is_live: stdout_is_terminal && !console::is_dumb(),
            stderr_is_live: stderr_is_terminal && !console::is_dumb(),
            is_interactive: io::stdin().is_terminal() && stderr_is_terminal,
            yes: global.yes,
            paxosctl: global.paxosctl(),
            is_prompting: Arc::default(),
            hosts: Arc::default(),
        }
    }

    /// Registers the inventory's hosts, so that identical messages about several of them are merged
    /// from now on.
    pub fn set_hosts(&self, inventory: &hosts::Inventory) {
        self.hosts.get_or_init(|| inventory.all_hosts().cloned().collect());
    }

    fn hosts(&self) -> &[Host] {
        self.hosts.get().map_or(&[], Vec::as_slice)
    }

    /// Merges messages that are identical apart from their host.
    pub fn merge_messages(
        &self,
        texts: impl IntoIterator<Item = impl Into<Message>>,
    ) -> Vec<Message> {
        repeats::merge_messages(self.hosts(), &Vec::from_iter(texts.into_iter().map(Into::into)))
    }

    /// Adds each problem to `view`, with its advice on a line of its own. Problems that are
    /// identical apart from their host are shown once.
    pub fn add_problems<'a>(
        &self,
        view: &mut View,
        problems: impl IntoIterator<Item = &'a Problem>,
    ) {
        let problems = Vec::from_iter(problems);
        for merged in repeats::merge_problems(self.hosts(), &problems) {
            let label = if merged.is_warning { "warning: " } else { "problem: " };
            view.text(label, merged.cause);
            if let Some(advice) = merged.advice {
                view.text("   hint: ", self.complete_hint(&advice));
            }
        }
    }

    /// Like [`Ui::data`], but on a terminal, long lines wrap between words.
    pub fn data_wrapped(&self, text: impl AsRef<str>) {
        self.write(&escape_and_wrap(text.as_ref(), &Term::stdout()));
    }

    /// Prints one or more lines to stdout.
    pub fn data(&self, text: impl AsRef<str>) {
        self.write(&escape::lines(text.as_ref()));
    }

    /// Prints user data. A file or pipe receives it unchanged. On a terminal, a multi-line value is
    /// quoted, so that none of its lines can be mistaken for a message.
    pub fn value(&self, text: &str) {
        if !self.stdout_is_terminal {
            return self.write(text);
        }
        let quote = if text.lines().count() > 1 { "| " } else { "" };
        self.data(text.lines().map(|line| format!("{quote}{line}\n")).collect::<String>());
    }

    pub fn json(&self, value: &impl serde::Serialize) {
        self.write_with(|out| escape::write_json(&mut *out, value).and_then(|()| writeln!(out)));
    }

    /// Lays out a view for [`Ui::data`], fitting it to the terminal's width if there is one.
    pub fn fit(&self, view: &View) -> String {
        view.lay_out(Space::of(&Term::stdout()), self.stdout_color).join("\n") + "\n"
    }

    /// Prints a view to stderr, unless it is empty.
    pub fn say_view(&self, view: &View) {
        let rows = view.lay_out(Space::of(&Term::stderr()), self.stderr_color);
        if !rows.is_empty() {
            self.say_lines(rows.join("\n"));
        }
    }

    /// Displays a view in place of the previous one. Requires [`Ui::stdout_is_live`].
    pub fn show_live(&self, view: View) {
        let no_host = "";
        let rows_max = usize::MAX;
        live::show(Term::buffered_stdout, no_host, view, rows_max, self.stdout_color);
    }

    fn write(&self, text: &str) {
        let end = if text.ends_with('\n') { "" } else { "\n" };
        self.write_with(|out| write!(out, "{text}{end}"));
    }

    /// Calls `write` to write to stdout, above the live output. Exits the process if that fails.
    fn write_with(&self, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) {
        live::suspend(|| {
            let mut stdout = io::BufWriter::new(io::stdout().lock());
            if let Err(error) = write(&mut stdout).and_then(|()| stdout.flush()) {
                // A closed pipe is not an error: its reader, such as `head`, does not want any more
                // data.
                match error.kind() {
                    io::ErrorKind::BrokenPipe => std::process::exit(0),
                    _ => error::exit(Kind::Internal),
                }
            }
        });
    }

    /// Prints a single-line message to stderr. Line breaks in it are escaped.
    pub fn say(&self, text: impl AsRef<str>) {
        self.say_lines(text.as_ref().trim_end().replace('\n', "\\n"));
    }

    pub fn say_lines(&self, text: impl AsRef<str>) {
        write_message(&escape::lines(text.as_ref().trim_end_matches('\n')));
    }

    /// Like [`Ui::say_lines`], but on a terminal, long lines wrap between words.
    pub fn say_wrapped(&self, text: impl AsRef<str>) {
        write_message(&escape_and_wrap(text.as_ref().trim_end(), &Term::stderr()));
    }

    pub fn warn(&self, text: impl AsRef<str>) {
        let text = text.as_ref().trim_end().replace('\n', "\\n");
        self.say_wrapped(format!("{} {text}", self.style_stderr("warning:", Style::Warn)));
    }

    /// Prints warnings about several hosts, merging identical ones.
    pub fn warn_all(&self, texts: impl IntoIterator<Item = Message>) {
        for text in self.merge_messages(texts) {
            self.warn(text.to_string());
        }
    }

    pub fn hint(&self, text: impl AsRef<str>) {
        let text = self.complete_hint(text.as_ref());
        self.say_wrapped(format!("{} {text}", self.style_stderr("hint:", Style::Bold)));
    }

    /// Adds the inventory option `-i` to each `paxosctl` command in a hint that needs it and lacks
    /// it.
    pub fn complete_hint(&self, hint: &str) -> String {
        let mut hint = hint.replace("`paxosctl ", &format!("`{} ", self.paxosctl));
        // Revert the replacement for commands that already specify an inventory or do not need one.
        for word in ["-i", "init", "gateway"] {
            hint =
                hint.replace(&format!("`{} {word} ", self.paxosctl), &format!("`paxosctl {word} "));
        }
        hint
    }

    pub fn describe(&self, error: &Error) -> String {
        error_text::describe(error, self.hosts(), |hint| self.complete_hint(hint))
    }

    pub fn show_error(&self, error: &Error) {
        let text = self.describe(error);
        let (head, rest) = text.split_once(':').expect("an error message contains a colon");
        self.say_wrapped(format!("{}:{rest}", self.style_stderr(head, Style::Bad)));
    }

    /// Finalizes the live output, leaving it on the terminal. Later messages appear below it.
    pub fn finish_progress(&self) {
        live::finish();
    }

    /// Erases the live output.
    pub fn clear_progress(&self) {
        live::clear();
    }

    /// Asks a yes-or-no question. Without a terminal, the answer is yes.
    pub fn confirm_on_terminal(&self, question: &str) -> Result<(), Error> {
        if self.is_interactive { self.confirm(question) } else { Ok(()) }
    }

    /// Asks a yes-or-no question. Without a terminal, returns an error that names the flag to use.
    pub fn confirm(&self, question: &str) -> Result<(), Error> {
        if self.yes {
            return Ok(());
        }
        if !self.is_interactive {
            return Err(cannot_prompt(question, "--yes"));
        }
        let answer = self.ask(&format!("{question} [y/N] "))?;
        match answer.to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Error::usage("you did not confirm, so nothing was changed")),
        }
    }

    /// Returns a channel that receives a message when the next line is read from stdin. At EOF, it
    /// closes without a message.
    pub fn next_line(&self) -> mpsc::Receiver<()> {
        // Discard keys pressed before the prompt, so that they do not count as an answer. The call
        // fails harmlessly if stdin is not a terminal.
        let _ = rustix::termios::tcflush(io::stdin(), rustix::termios::QueueSelector::IFlush);
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            if let Ok(1..) = io::stdin().read_line(&mut String::new()) {
                let _ = sender.send(());
            }
        });
        receiver
    }

    /// Confirms an irreversible action by making the user type `phrase`. `--yes` is not sufficient;
    /// scripts must pass `flag`.
    pub fn confirm_phrase(&self, question: &str, phrase: &str, flag: &str) -> Result<(), Error> {
        if !self.is_interactive {
            return Err(cannot_prompt(question, flag));
        }
        let answer = self.ask(&format!("{question}\nType `{phrase}` to continue: "))?;
        if answer == phrase {
            return Ok(());
        }
        Err(Error::usage(format!("you typed `{answer}`, not `{phrase}`, so nothing was changed")))
    }

    /// Shows `prompt` on stderr, and returns the line that the user types.
    fn ask(&self, prompt: &str) -> Result<String, Error> {
        self.finish_progress();
        let _ = io::stderr().write_all(escape_and_wrap(prompt, &Term::stderr()).as_bytes());
        let mut line = String::new();
        self.is_prompting.store(true, Ordering::Relaxed);
        let read_result = io::stdin().read_line(&mut line);
        self.is_prompting.store(false, Ordering::Relaxed);
        read_result.map_err(|error| {
            Error::new(Kind::Internal, "cannot read the answer from stdin").because(error)
        })?;
        Ok(line.trim().to_owned())
    }

    /// Formats a table with all its columns. Columns without a title in `head` are not shown.
    pub fn table(&self, head: &[&str], rows: impl IntoIterator<Item = Vec<Cell>>) -> String {
        let mut view = View::default();
        view.table(head, &[], rows);
        self.fit(&view)
    }

    pub fn style_stdout(&self, text: &str, style: Style) -> String {
        paint(text, style, self.stdout_color)
    }

    pub fn style_stderr(&self, text: &str, style: Style) -> String {
        paint(text, style, self.stderr_color)
    }

    /// Displays a progress message for host `name`. On a terminal, it replaces that host's previous
    /// message.
    pub fn step(&self, name: &str, text: &str) {
        match self.stderr_is_live {
            true => self.tick(name, text),
            false => self.say(format!("{name:12} {text}")),
        }
    }

    /// Returns whether stderr is a terminal, which shows the output of [`Ui::tick`] and [`Ui::bar`].
    pub fn is_live(&self) -> bool {
        self.stderr_is_live
    }

    /// Displays a rapidly changing value, but only on a terminal.
    pub fn tick(&self, name: &str, text: &str) {
        if self.stderr_is_live {
            let mut view = View::default();
            view.text(&format!("{name:12} "), text);
            live::show(Term::buffered_stderr, name, view, STEP_ROWS_MAX, self.stderr_color);
        }
    }

    /// Displays a progress bar in place of host `name`'s progress message, but only on a terminal.
    pub fn bar(&self, name: &str, label: &str, done: u64, total: u64, unit: Unit) {
        if self.stderr_is_live {
            live::bar(name, &format!("{name:12} {label}"), done, total, unit);
        } else if live::is_line_due(name, done < total) {
            self.say(format!("{name}: {label}: {}%", (100 * done).checked_div(total).unwrap_or(0)));
        }
    }
}

/// Escapes `text`. If `stream` is a terminal, also wraps it to the terminal's width.
fn escape_and_wrap(text: &str, stream: &Term) -> String {
    let columns = stream.size_checked().map_or(usize::MAX, |(_, columns)| columns.into());
    Vec::from_iter(escape::lines(text).split('\n').map(|line| view::wrap(line, columns))).join("\n")
}

fn write_message(escaped: &str) {
    // Ignore errors: if stderr is not writable, there is nowhere to report them.
    live::suspend(|| drop(writeln!(io::stderr().lock(), "{escaped}")));
}

/// A request to stop the command, triggered by Ctrl-C or `--timeout`. Shared by all clones.
#[derive(Clone, Debug, Default)]
pub struct Interrupt(watch::Sender<bool>);

impl Interrupt {
    pub fn is_requested(&self) -> bool {
        *self.0.borrow()
    }

    pub async fn requested(&self) {
        let mut receiver = self.0.subscribe();
        // This cannot fail, because `self` holds the sender.
        let _ = receiver.wait_for(|requested| *requested).await;
    }

    pub fn request(&self) {
        self.0.send_replace(true);
    }
}

/// Handles Ctrl-C, and SIGTERM too if `with_sigterm` is true. The first signal asks the command to
/// stop, and the second exits the process. During a prompt, the first signal exits immediately.
pub fn watch_ctrl_c(interrupt: Interrupt, ui: Ui, finishes_step: bool, with_sigterm: bool) {
    tokio::spawn(async move {
        wait_for_signal(with_sigterm).await;
        if ui.is_prompting.load(Ordering::Relaxed) {
            let _ = writeln!(io::stderr());
            error::exit(Kind::Interrupted);
        }
        if finishes_step {
            ui.say("stopping after the current step; press Ctrl-C again to stop immediately");
        }
        interrupt.request();
        wait_for_signal(with_sigterm).await;
        ui.finish_progress();
        error::exit(Kind::Interrupted);
    });
}

async fn wait_for_signal(with_sigterm: bool) {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt()).expect("a SIGINT handler can be installed");
    let mut terminate =
        signal(SignalKind::terminate()).expect("a SIGTERM handler can be installed");
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv(), if with_sigterm => {}
    }
}

/// Enables logging for `-vv`. The log never contains the data that a command transfers.
pub fn start_tracing() {
    let filter = "info,ctl=debug,paxosctl=debug,deploy=debug,hosts=debug";
    let filter = monitoring::logging::parse_filter(filter).expect("the filter is valid");
    let _ = monitoring::logging::start(filter, || EscapedStderr);
}

/// Enables logging for a command that serves clients. If stderr is not being read, lines are
/// dropped rather than blocking the clients. Dropping the returned guard flushes the remaining
/// lines.
pub fn start_service_tracing() -> WorkerGuard {
    let queue = NonBlockingBuilder::default().buffered_lines_limit(1_024);
    let (queue, guard) = queue.thread_name("trace").finish(EscapedStderr);
    let filter = monitoring::logging::parse_filter("info").expect("the filter is valid");
    let _ = monitoring::logging::start(filter, queue);
    guard
}

/// Escapes log lines, which may contain text from hosts, and writes them to stderr.
struct EscapedStderr;

impl Write for EscapedStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = escape::lines(&String::from_utf8_lossy(line));
        live::suspend(|| io::stderr().write_all(text.as_bytes())).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Prompts for a password without echoing it. Returns `None` without a terminal.
pub fn ask_sudo_password(question: &str) -> Option<String> {
    use rustix::termios::{self, LocalModes, OptionalActions, SpecialCodeIndex};
    const CTRL_C: u8 = 3;
    if !io::stderr().is_terminal() {
        return None;
    }
    live::finish();
    // Make Ctrl-C end the line instead of killing the process, so that the terminal mode can be
    // restored first.
    let normal_mode = termios::tcgetattr(io::stdin()).ok()?;
    let mut hidden_mode = normal_mode.clone();
    hidden_mode.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
    hidden_mode.special_codes[SpecialCodeIndex::VEOL] = CTRL_C;
    termios::tcsetattr(io::stdin(), OptionalActions::Now, &hidden_mode).ok()?;
    let _ = write!(io::stderr(), "{question}: ");
    let mut typed = [0; 1024];
    let length = rustix::io::read(io::stdin(), &mut typed).unwrap_or(0);
    let _ = termios::tcsetattr(io::stdin(), OptionalActions::Now, &normal_mode);
    let _ = writeln!(io::stderr());
    // The terminal is restored, so now send the signal that Ctrl-C would have sent.
    if typed[..length].ends_with(&[CTRL_C]) {
        let _ =
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::INT);
    }
    String::from_utf8(typed[..length].strip_suffix(b"\n")?.to_vec()).ok()
}

fn cannot_prompt(question: &str, flag: &str) -> Error {
    Error::usage(format!("cannot prompt without a terminal: {question}"))
        .hint(format!("use `{flag}` to confirm"))
}

/// Escapes `text`, a fragment of a line, and adds the escape codes for its color.
fn paint(text: &str, style: Style, color: bool) -> String {
    let text = escape::line(text);
    let style = match style {
        Style::Good => AnsiColor::Green.on_default(),
        Style::Warn => AnsiColor::Yellow.on_default(),
        Style::Bad => AnsiColor::Red.on_default(),
        Style::Bold => anstyle::Style::new().bold(),
        Style::Plain => return text,
    };
    if color { escape::styled(&text, style) } else { text }
}
