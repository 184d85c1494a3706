//! Functions that most commands need, for example to read the inventory and to connect to hosts.

use std::fmt::Display;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

use api::format::counted;
use api::messages::{Command, Verb};
use deploy::local_file;
use deploy::progress::{Event, Progress};
use deploy::reach::fleet::Fleet;
use deploy::reach::lock;
use deploy::reach::ssh::{Destination, quote_path};
use hosts::{Host, Inventory, Selection, SshAddress};
use serde_json::{Value, json};

use crate::cli::{Format, Global, Source};
use crate::error::{self, Error, Kind, Result};
use crate::loopback::{self, Sshd};
use crate::ui::{Cell, Interrupt, Style, Ui, Unit};

const COMMANDS_FOR_RUN: &str =
    "`status`, `logs`, `call`, `bench`, `user`, `start`, `import` and `export`";

#[derive(Debug)]
pub struct Context {
    pub global: Global,
    pub ui: Ui,
    pub interrupt: Interrupt,
    pub began: Instant,
}

impl Context {
    pub fn json(&self) -> bool {
        matches!(self.global.output, Format::Json | Format::WideJson)
    }

    /// Prints the result of a command: `json` with the option `-o json`, otherwise `text`.
    pub fn print(&self, json: Value, text: impl AsRef<str>) {
        self.ui.finish_progress();
        if !self.print_json(json) {
            self.ui.data(text);
        }
    }

    /// With the option `-o json`, prints the result of a command and returns true. Otherwise
    /// returns false.
    pub fn print_json(&self, mut json: Value) -> bool {
        if self.json() {
            json["schema_version"] = 1.into();
            self.ui.json(&json);
        }
        self.json()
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

    /// With the option `-o json`, prints the final result of a long command and returns true.
    /// Otherwise returns false.
    pub fn print_result(&self, mut json: Value) -> bool {
        json["event"] = "result".into();
        json["duration_seconds"] = self.began.elapsed().as_secs_f64().into();
        self.print_json(json)
    }

    /// Reports the end of `command`. `audit_id` is `None` if nothing was changed. `extra_json` has the
    /// JSON fields of this command. Returns true if the caller should print what to do next.
    pub fn report(&self, command: &str, audit_id: Option<&str>, extra_json: Value) -> bool {
        let json = json!({ "result": "ok", "changed": audit_id.is_some(), "audit_id": audit_id });
        if self.print_result(merge(json, extra_json)) {
            return false;
        }
        if let Some(id) = audit_id {
            let seconds = self.began.elapsed().as_secs_f64();
            self.ui.say(format!("{command}: done in {seconds:.1} s (audit log entry {id})"));
        }
        audit_id.is_some()
    }

    /// True if the user has typed `-n` or `-l`.
    pub fn has_selection(&self) -> bool {
        !self.global.node.is_empty() || !self.global.label.is_empty()
    }

    /// Returns `verb` with the options `-n` and `-l` that the user has typed.
    pub fn with_selection(&self, verb: Verb) -> Command {
        let labels = self.global.label.iter().map(|(key, value)| format!("-l {key}={value}"));
        Command { verb, hosts: self.global.node.clone(), arguments: labels.collect() }
    }

    /// Suggests `status` as the next command. `undo` is the command that reverts the change, for
    /// example `rollback`.
    pub fn say_next(&self, undo: Option<Command>) {
        let paxosctl = &self.ui.paxosctl;
        let undo = undo.map(|undo| format!("   undo: {paxosctl} {undo}")).unwrap_or_default();
        self.ui.say(format!("next: {paxosctl} status{undo}"));
    }
}

/// Adds the fields of the JSON object `more` to the object `json`. `more` may also be null.
pub fn merge(mut json: Value, more: Value) -> Value {
    if let (Value::Object(json), Value::Object(more)) = (&mut json, more) {
        json.extend(more);
    }
    json
}

/// Returns true if the selected cluster is the folder of a `paxosctl run`, and not an inventory.
pub fn is_folder_of_run(global: &Global) -> bool {
    // The default inventory is always a file, and `-` stands for stdin.
    let may_be_folder = global.source != Source::Default && global.inventory.as_os_str() != "-";
    may_be_folder && global.inventory.join("members.toml").is_file()
}

pub fn load_inventory(context: &Context) -> Result<Inventory> {
    let inventory = load_inventory_quietly(context)?;
    if !inventory.warnings.is_empty() {
        context.ui.say_lines(inventory.warnings.to_string());
    }
    Ok(inventory)
}

/// Reads the inventory without showing warnings, for commands that do not deploy it.
pub fn load_inventory_quietly(context: &Context) -> Result<Inventory> {
    if is_folder_of_run(&context.global) {
        return Err(Error::usage("this command cannot work with a cluster of `paxosctl run`")
            .because("it needs hosts with sshd, and an inventory of them")
            .hint(format!("only {COMMANDS_FOR_RUN} work with this cluster")));
    }
    let path = &context.global.inventory;
    if context.global.source == Source::Default && matches!(path.try_exists(), Ok(false)) {
        return Err(Error::usage("no cluster is selected")
            .because(format!("the default inventory {} does not exist", path.display()))
            .hint(format!(
                "name an inventory with -i or PAXOS_INVENTORY; `paxosctl init HOST… > mine.toml` \
                 writes one. In the source, `make ssh_up` creates a cluster on this machine. Only \
                 {COMMANDS_FOR_RUN} also find a running `paxosctl run`",
            )));
    }
    // The path has the form `ssh://HOST`.
    if path.starts_with("ssh:") {
        return Err(Error::usage("cannot use an inventory on a host")
            .because("an attacker who controls this host would control all other hosts")
            .hint("save it with `paxosctl init --from HOST HOST > mine.toml`, and read the file"));
    }
    if context.global.source == Source::Default {
        check_default_inventory(context, path)?;
    }
    let inventory = hosts::load(path).map_err(|problems| {
        context.ui.say_lines(problems.to_string());
        let errors = counted(problems.errors().count(), "error");
        Error::usage(format!("the inventory {} has {errors}", path.display()))
    })?;
    inventory.local_files().try_for_each(check_utf8)?;
    context.ui.set_hosts(&inventory);
    Ok(inventory)
}

/// Checks that the cluster of `make ssh_up` can be used, and tells the user that it is selected.
fn check_default_inventory(context: &Context, path: &Path) -> Result<()> {
    let path = std::path::absolute(path).map_err(file_error("find", path))?;
    check_owner(&path)?;
    if loopback::sshd() == Some(Sshd::Stopped) {
        return Err(Error::new(Kind::Unavailable, "cannot use the cluster of this folder")
            .because("its private sshd is stopped")
            .hint("`make ssh_up` starts the sshd and the cluster; -i selects another cluster"));
    }
    context.ui.say(format!("inventory: {} ({})", quote_path(&path), Source::Default));
    Ok(())
}

/// Checks an inventory or a local cluster that `paxosctl` has found by itself. It must belong to the
/// user or to root, in a folder that is not world-writable. Otherwise another account could choose
/// the programs that `paxosctl` runs.
pub fn check_owner(path: &Path) -> Result<()> {
    const ROOT: u32 = 0;
    const WORLD_WRITABLE: u32 = 0o002;
    let folder = local_file::folder_of(path);
    let owner = path.symlink_metadata().map_err(file_error("check", path))?.uid();
    let folder_mode = folder.metadata().map_err(file_error("check", folder))?.mode();
    let user = rustix::process::geteuid().as_raw();
    let user_before_sudo = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok());
    let is_trusted_owner =
        owner == user || owner == ROOT || (user == ROOT && user_before_sudo == Some(owner));
    let why = if !is_trusted_owner {
        format!("it belongs to another account (uid {owner})")
    } else if folder_mode & WORLD_WRITABLE != 0 {
        format!("every account can write to {}", folder.display())
    } else {
        return Ok(());
    };
    let path = quote_path(path);
    Err(Error::usage(format!("cannot use {path} without `-i`"))
        .because(why)
        .hint(format!("if you trust it, name it with `-i {path}` or PAXOS_INVENTORY")))
}

/// Returns an error if the full path is not UTF-8. The settings of ssh, Prometheus and the nodes
/// cannot contain such a path.
fn check_utf8(path: &Path) -> Result<()> {
    let path = std::path::absolute(path).map_err(file_error("find", path))?;
    match path.to_str() {
        Some(_) => Ok(()),
        None => Err(file_error("use", &path)("this path is not valid UTF-8")
            .hint("rename it, or work in another folder")),
    }
}

/// Creates a folder for the files of a command, unless it exists. Checks that this account can write to it.
pub fn create_folder(dir: &Path) -> Result<()> {
    check_utf8(dir)?;
    fs::create_dir_all(dir).map_err(folder_error(dir))?;
    let access = rustix::fs::access(dir, rustix::fs::Access::WRITE_OK);
    access.map_err(io::Error::from).map_err(folder_error(dir))
}

/// Converts the error of a write below the folder of a command. The usual cause is an earlier `sudo`.
pub fn folder_error(dir: &Path) -> impl Fn(io::Error) -> Error {
    move |cause| {
        let is_denied = cause.kind() == io::ErrorKind::PermissionDenied;
        let error = file_error("write to the folder", dir)(cause);
        let error = error.hint("choose another folder with `--dir`");
        // Suggest `chown` only for our own folders, and never for the files of a colleague.
        let is_ours =
            |folder: &&Path| [".run", ".monitor"].iter().any(|name| folder.ends_with(name));
        let Some(our_folder) = dir.ancestors().find(is_ours) else { return error };
        if !is_denied || !our_folder.exists() {
            return error;
        }
        let (user, our_folder) = (rustix::process::geteuid().as_raw(), quote_path(our_folder));
        error.and_hint(format!(
            "if root has worked in this folder, `sudo chown -R --from=root {user} {our_folder}` gives its \
             files to you"
        ))
    }
}

pub fn ssh_address(text: &str) -> Result<SshAddress<'_>> {
    SshAddress::parse(text).map_err(|why| {
        Error::usage(format!("`{text}` is not the address of a host"))
            .because(why)
            .hint("write [USER@]HOST[:PORT]. If a port follows an IPv6 address, write the address in brackets")
    })
}

fn selection(context: &Context) -> Selection {
    Selection { names: context.global.node.clone(), labels: context.global.label.clone() }
}

/// Returns the selected nodes.
pub fn select<'a>(context: &Context, inventory: &'a Inventory) -> Result<Vec<&'a Host>> {
    inventory
        .select(&selection(context))
        .map_err(|error| Error::usage(error.message).hint(error.hint))
}

/// Returns the selected nodes and services.
pub fn select_all<'a>(context: &Context, inventory: &'a Inventory) -> Result<Vec<&'a Host>> {
    inventory
        .select_all(&selection(context))
        .map_err(|error| Error::usage(error.message).hint(error.hint))
}

/// Returns the selected nodes, and apart from them the selected services. One list can be empty.
pub fn select_by_kind<'a>(
    context: &Context,
    inventory: &'a Inventory,
) -> Result<(Vec<&'a Host>, Vec<&'a Host>)> {
    Ok(select_all(context, inventory)?.into_iter().partition(|host| host.is_node()))
}

/// Returns the hosts of any kind that `-n` and `-l` select. Without these options, returns the nodes.
pub fn select_or_nodes<'a>(context: &Context, inventory: &'a Inventory) -> Result<Vec<&'a Host>> {
    if context.has_selection() {
        select_all(context, inventory)
    } else {
        select(context, inventory)
    }
}

/// Returns the error `why` if the user has selected hosts with `-n` or `-l`.
pub fn refuse_selection(context: &Context, why: &str) -> Result<()> {
    match context.has_selection() {
        false => Ok(()),
        true => Err(Error::usage(why).hint("run the command again without -n and -l")),
    }
}

/// Returns the maximum number of hosts to work on at the same time.
pub fn parallel(context: &Context, inventory: &Inventory) -> usize {
    context.global.parallel.map_or(inventory.max_parallel, usize::from)
}

pub async fn connect(context: &Context, inventory: &Inventory, hosts: &[&Host]) -> Fleet {
    deploy::reach::fleet::connect(hosts, parallel(context, inventory), |host| {
        Destination::of(inventory, host)
    })
    .await
}

pub async fn connect_selected(context: &Context, inventory: &Inventory) -> Result<Fleet> {
    Ok(connect(context, inventory, &select(context, inventory)?).await)
}

pub async fn connect_all(context: &Context, inventory: &Inventory) -> Fleet {
    connect(context, inventory, &inventory.hosts.iter().collect::<Vec<_>>()).await
}

/// Connects to all hosts for a command that changes some of them. A host counts as unreachable if
/// `paxosctl` cannot write the operator lock there. Otherwise, one bad disk would block all
/// changes. A dry run takes no lock, and must not write to any host.
pub async fn connect_to_change(context: &Context, inventory: &Inventory) -> Fleet {
    let mut fleet = connect_all(context, inventory).await;
    if context.global.dry_run {
        return fleet;
    }
    let unwritable = lock::skip_unwritable(&mut fleet).await;
    if context.has_selection() {
        // The callers report only the errors of selected hosts.
        context.ui.warn_all(
            unwritable.iter().map(|it| it.message().and("; treating this host as unreachable")),
        );
    }
    fleet
}

/// Keeps only the errors of the `selected` hosts.
pub fn of_selected(selected: &[&Host], errors: impl IntoIterator<Item = Error>) -> Vec<Error> {
    let is_selected =
        |error: &Error| selected.iter().any(|host| error.host.as_deref() == Some(&host.name));
    errors.into_iter().filter(is_selected).collect()
}

/// Fails if one of `host_errors` is about a selected host, unless `may_skip` is true.
pub fn refuse_skipped(selected: &[&Host], host_errors: &[Error], may_skip: bool) -> Result<()> {
    if may_skip {
        return Ok(());
    }
    Error::merge(of_selected(selected, host_errors.to_vec())).map_err(|error| {
        error.and_hint("`--skip-unreachable` skips this host and continues with the others")
    })
}

fn host_names(errors: &[Error]) -> Vec<&str> {
    errors.iter().filter_map(|error| error.host.as_deref()).collect()
}

/// Returns the JSON fields that name the skipped hosts, or null if there are none.
pub fn skipped_json(skipped: &[Error]) -> Value {
    match host_names(skipped).as_slice() {
        [] => Value::Null,
        names => json!({ "result": error::word(Kind::Partly), "skipped": names }),
    }
}

/// Returns an error if hosts were skipped. `errors` holds the reason for each of them.
pub fn except_on(errors: Vec<Error>) -> Result<()> {
    let doing = format!("done, except on {}", host_names(&errors).join(", "));
    let hint = "solve the problems of these hosts, and run the command again";
    Error::merge(errors).map_err(|error| Error::new(Kind::Partly, doing).hint(hint).and(error))
}

/// Prints `INSECURE: …` for every protection that the inventory switches off.
pub fn show_insecure(context: &Context, inventory: &Inventory) {
    for exception in inventory.insecure() {
        let word = context.ui.on_stderr("INSECURE:", Style::Warn);
        context.ui.say_wrapped(format!("{word} {exception}"));
    }
}

/// Shows the steps of a long command, with one line for each host. After Ctrl-C, stops the command
/// before the next step.
pub fn progress(context: &Context) -> Progress {
    let (json, ui) = (context.json(), context.ui.clone());
    let progress = Progress::new(move |event| match event {
        event if json => ui.json(&event),
        Event::Phase { title } => {
            ui.finish_progress();
            ui.say(format!("==> {title}"));
        }
        Event::Step { host, text } => ui.step(&host, &text),
        Event::Warnings { texts } => ui.warn_all(texts),
        Event::Tick { host, text } => ui.tick(&host, &text),
        Event::Transfer { host, doing, done_bytes, total_bytes } => {
            ui.bar(&host, doing, done_bytes, total_bytes, Unit::Bytes);
        }
    });
    until_interrupted(context, progress)
}

/// Lets Ctrl-C and `--timeout` stop a run before its next step.
pub fn until_interrupted(context: &Context, progress: Progress) -> Progress {
    let (interrupt, stopper) = (context.interrupt.clone(), progress.clone());
    tokio::spawn(async move {
        interrupt.requested().await;
        stopper.stop("stop requested by Ctrl-C or --timeout");
    });
    progress
}

/// Converts any error into an internal error, because the user's input has not caused it.
pub fn internal<Cause: Display>(doing: &str) -> impl Fn(Cause) -> Error + '_ {
    move |cause| Error::new(Kind::Internal, format!("cannot {doing}")).because(cause)
}

/// Converts an error about a file into an error that the user can correct, for example a missing
/// permission.
pub fn file_error<Cause: Display>(doing: &str, path: &Path) -> impl Fn(Cause) -> Error {
    move |cause| Error::usage(format!("cannot {doing} {}", path.display())).because(cause)
}

/// Creates or replaces a file. See [`local_file::write`].
pub fn write_atomically(path: &Path, text: impl AsRef<[u8]>) -> Result<()> {
    local_file::write(path, text.as_ref()).map_err(file_error("write", path))
}

/// Returns this number of random bytes, as hex digits.
pub fn random(bytes: usize) -> Result<String> {
    deploy::digest::random(bytes).map_err(internal("read random bytes from the system"))
}
