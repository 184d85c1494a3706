//! The state of a running command, and how it reports progress and results.

use std::sync::Mutex;
use std::time::Instant;

use api::messages::{Command, Verb};
use deploy::plan::Group;
use deploy::progress::{Event, Progress};
use serde_json::{Value, json};

use crate::cli::{Format, Global};
use crate::ui::{Cell, Interrupt, Ui, Unit};

#[derive(Debug)]
pub struct Context {
    pub global: Global,
    pub ui: Ui,
    pub interrupt: Interrupt,
    pub started_at: Instant,
}

impl Context {
    pub fn is_json(&self) -> bool {
        matches!(self.global.output, Format::Json | Format::WideJson)
    }

    /// Prints a command's result: `json` with `-o json`, otherwise `text`.
    pub fn print(&self, json: Value, text: impl AsRef<str>) {
        self.ui.finish_progress();
        if !self.print_json(json) {
            self.ui.data(text);
        }
    }

    /// With `-o json`, prints a command's result and returns true. Otherwise returns false.
    pub fn print_json(&self, mut json: Value) -> bool {
        if self.is_json() {
            json["schema_version"] = 1.into();
            self.ui.json(&json);
        }
        self.is_json()
    }

    /// Prints a list as a table, or with `-o json` as the field `name` of an object.
    pub fn print_list(
        &self,
        name: &str,
        head: &[&str],
        items: impl IntoIterator<Item = (Value, Vec<Cell>)>,
    ) {
        let (json, rows): (Vec<Value>, Vec<Vec<Cell>>) = items.into_iter().unzip();
        self.print(json!({ name: json }), self.ui.table(head, rows));
    }

    /// With `-o json`, prints the final result of a long-running command and returns true.
    /// Otherwise returns false.
    pub fn print_result(&self, mut json: Value) -> bool {
        json["event"] = "result".into();
        json["duration_seconds"] = self.started_at.elapsed().as_secs_f64().into();
        self.print_json(json)
    }

    /// Reports that `command` completed. `audit_id` is `None` if nothing was changed. `extra_json`
    /// holds command-specific JSON fields. Returns true if the caller should suggest the next step.
    pub fn report(&self, command: &str, audit_id: Option<&str>, extra_json: Value) -> bool {
        let json = json!({ "result": "ok", "changed": audit_id.is_some(), "audit_id": audit_id });
        if self.print_result(merge(json, extra_json)) {
            return false;
        }
        if let Some(id) = audit_id {
            let seconds = self.started_at.elapsed().as_secs_f64();
            self.ui.say(format!("{command}: done in {seconds:.1} s (audit log entry {id})"));
        }
        audit_id.is_some()
    }

    /// Ends the hosts' live progress lines of a plan. They stay on the terminal only with `-v`.
    pub fn end_progress(&self) {
        if self.global.verbose == 0 {
            self.ui.clear_progress();
        }
        self.ui.finish_progress();
    }

    /// True if the user passed `-n` or `-l`.
    pub fn has_selection(&self) -> bool {
        !self.global.node.is_empty() || !self.global.label.is_empty()
    }

    /// Returns `verb` with the `-n` and `-l` options that the user passed.
    pub fn with_selection(&self, verb: Verb) -> Command {
        let labels = self.global.label.iter().map(|(key, value)| format!("-l {key}={value}"));
        Command { verb, hosts: self.global.node.clone(), arguments: labels.collect() }
    }

    /// Suggests `status` as the next command. `undo` is the command that reverts the change, for
    /// example `rollback`.
    pub fn suggest_next(&self, undo: Option<Command>) {
        let paxosctl = &self.ui.paxosctl;
        let undo = undo.map(|undo| format!("   undo: {paxosctl} {undo}")).unwrap_or_default();
        self.ui.say(format!("next: {paxosctl} status{undo}"));
    }
}

/// Adds the fields of the JSON object `more` to the object `json`. `more` may be null.
pub fn merge(mut json: Value, more: Value) -> Value {
    if let (Value::Object(json), Value::Object(more)) = (&mut json, more) {
        json.extend(more);
    }
    json
}

/// Displays the steps of a long-running command, one line per host. After Ctrl-C, stops the command
/// before its next step.
pub fn progress(context: &Context) -> Progress {
    let (json, ui) = (context.is_json(), context.ui.clone());
    let progress = Progress::new(move |event| match event {
        event if json => ui.json(&event),
        Event::Phase { title, .. } => {
            ui.finish_progress();
            ui.say(format!("==> {title}"));
        }
        Event::Step { host, text, .. } => ui.step(&host, &text),
        Event::Warnings { texts } => ui.warn_all(texts),
        Event::Tick { host, text } => ui.tick(&host, &text),
        Event::Transfer { host, doing, done_bytes, total_bytes } => {
            ui.bar(&host, doing, done_bytes, total_bytes, Unit::Bytes);
        }
    });
    stop_on_interrupt(context, progress)
}

/// Displays the execution of the plan for `group`. By default, only one line per phase and the
/// notices remain, and the hosts' steps are visible on a terminal while they run. Services have no
/// phases, because many are deployed at once.
pub fn plan_progress(context: &Context, group: Group<'_>) -> Progress {
    let is_service = matches!(group, Group::Service(_));
    if !is_service && (context.is_json() || context.global.verbose > 0) {
        return progress(context);
    }
    let (ui, current_phase) = (context.ui.clone(), Mutex::new(String::new()));
    let progress = Progress::new(move |event| match event {
        Event::Phase { phase: Some(phase), .. } if !is_service => {
            let mut current_phase = current_phase.lock().expect("the lock is never poisoned");
            if *current_phase != phase {
                ui.clear_progress();
                ui.say(format!("==> {phase}"));
                *current_phase = phase;
            }
        }
        Event::Phase { .. } => {}
        Event::Step { host, text, is_notice: true } => ui.say(format!("{host}: {text}")),
        Event::Step { host, text, .. } | Event::Tick { host, text } => ui.tick(&host, &text),
        Event::Warnings { texts } => ui.warn_all(texts),
        Event::Transfer { host, doing, done_bytes, total_bytes } => {
            ui.bar(&host, doing, done_bytes, total_bytes, Unit::Bytes);
        }
    });
    stop_on_interrupt(context, progress)
}

/// Makes Ctrl-C and `--timeout` request a stop through `progress`, so that the running plan ends
/// before its next step.
fn stop_on_interrupt(context: &Context, progress: Progress) -> Progress {
    let (interrupt, stopper) = (context.interrupt.clone(), progress.clone());
    tokio::spawn(async move {
        interrupt.requested().await;
        stopper.stop("stop requested by Ctrl-C or --timeout");
    });
    progress
}
