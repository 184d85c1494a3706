//! Reads the files (*items*) that go into a `paxosctl debug bundle`. An item may contain secrets
//! when it leaves the host: `paxosctl` filters it according to its [`Format`].

use std::time::Duration;

use api::admin::Request;

use crate::failure::{Context, Result, fail};
use crate::files::read_system_file;
use crate::layout::{self, OUTPUT, PREVIOUS_OUTPUT};
use crate::protocol::Output;
use crate::site::Site;
use crate::state::State;
use crate::{logs, node, process};
use Format::Facts;
use Source::{Data, Deploy, Logs, Node, Process, Settings, System, Tool};

/// Timeout for each diagnostic command, so that a failing disk does not delay the rest of the
/// bundle for long.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
const ITEM_BYTES_MAX: u64 = 4 << 20;

/// One source of content for a file in the debug bundle.
#[derive(Clone, Copy, Debug)]
pub enum Source {
    /// The node binary, run with these arguments.
    Node(&'static str),
    /// The node's response to this admin request.
    Admin(&'static Request),
    /// A system command with its arguments. The placeholders `DEPLOY`, `DATA`, `UNIT` and
    /// `PROPERTIES` stand for the deploy directory, the data directory, the systemd unit and
    /// `UNIT_PROPERTIES`.
    Tool(&'static str),
    Deploy(&'static str),
    Data(&'static str),
    /// A file in the node process's `/proc` directory.
    Process(&'static str),
    System(&'static str),
    Settings,
    Logs,
}

/// What an item contains. This determines which parts of it `paxosctl` puts into the bundle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Counters, versions, addresses, and the names of files and processes. Included unchanged, so
    /// a source must print no command line, environment, mount option or file content.
    Facts,
    /// Facts, except for the series that name a Redis user or a key.
    Metrics,
    /// The JSON status of a node, or a part of it.
    Status,
    /// The TOML settings or member list that `paxosctl` generated.
    Settings,
    Inventory,
    State,
    /// Audit log entries or the lock's holder, as one JSON object per line.
    Audit,
    /// The output of our binaries, or of systemd about them.
    Log,
    KernelLog,
    /// Short messages from our binaries.
    Messages,
}

/// The files in a debug bundle, each with the sources that are concatenated to produce it.
pub const ITEMS: [(&str, Format, &[Source]); 23] = [
    ("status.json", Format::Status, &[Node("get /status")]),
    ("metrics.txt", Format::Metrics, &[Node("get /metrics")]),
    ("ready.txt", Format::Messages, &[Node("get /readyz"), Node("get /healthz")]),
    ("members.json", Format::Status, &[Source::Admin(&Request::ListMembers)]),
    ("trace.log", Format::Log, &[Logs]),
    ("node.out", Format::Log, &[Data(PREVIOUS_OUTPUT), Data(OUTPUT)]),
    ("node.toml", Format::Settings, &[Settings, Deploy(layout::ACCESS)]),
    ("state.json", Format::State, &[Deploy(layout::STATE)]),
    ("members.toml", Format::Settings, &[Deploy(layout::MEMBERS)]),
    ("inventory.toml", Format::Inventory, &[Deploy(layout::INVENTORY)]),
    ("audit.ndjson", Format::Audit, &[Deploy(layout::AUDIT)]),
    ("lock.json", Format::Audit, &[Deploy(layout::LOCK)]),
    ("deploy_dir.txt", Facts, &[Tool("ls -laR DEPLOY")]),
    // Not recursive, because the backup command chooses the names in its home directory.
    (
        "data_dir.txt",
        Facts,
        &[Tool("ls -la DATA"), Tool("ls -la DATA/journal DATA/snapshots DATA/trace")],
    ),
    (
        "disk.txt",
        Facts,
        &[
            Tool("df -k DEPLOY DATA"),
            Tool("df -i DEPLOY DATA"),
            Tool("findmnt -o TARGET,FSTYPE,VFS-OPTIONS -T DEPLOY"),
            Tool("findmnt -o TARGET,FSTYPE,VFS-OPTIONS -T DATA"),
            System("/proc/diskstats"),
        ],
    ),
    ("process.txt", Facts, &[Process("status"), Process("limits"), Process("io")]),
    ("processes.txt", Facts, &[Tool("ps -eo pid,ppid,user,stat,etime,rss,comm")]),
    (
        "machine.txt",
        Facts,
        &[
            Tool("uname -a"),
            System("/etc/os-release"),
            System("/proc/uptime"),
            System("/proc/loadavg"),
            System("/proc/meminfo"),
            System("/proc/pressure/cpu"),
            System("/proc/pressure/io"),
            System("/proc/pressure/memory"),
        ],
    ),
    ("clock.txt", Facts, &[Tool("date -u"), Tool("timedatectl"), Tool("chronyc tracking")]),
    ("network.txt", Facts, &[Tool("ip -s address"), Tool("ss -tni"), System("/proc/net/dev")]),
    ("kernel.log", Format::KernelLog, &[Tool("dmesg")]),
    // `systemctl status` would print the backup command's arguments.
    (
        "unit.txt",
        Facts,
        &[
            Tool("systemctl show -p PROPERTIES UNIT"),
            Tool("systemctl --user show -p PROPERTIES UNIT"),
            System("/proc/1/comm"),
        ],
    ),
    ("unit.log", Format::Log, &[Tool("journalctl --no-pager -o short-iso -n 500 -u UNIT")]),
];

const UNIT_PROPERTIES: &str = "Id,LoadState,ActiveState,SubState,UnitFileState,Result,NRestarts,\
    StateChangeTimestamp,MainPID,ExecMainStatus,User,MemoryCurrent,MemoryMax,TasksCurrent,\
    LimitNOFILE,DropInPaths,NeedDaemonReload";

/// Builds the debug bundle file `name` by concatenating the output of its sources, and keeps only
/// the end if it is too long. Fails only if every source fails, because the installed tools vary
/// between hosts.
pub(crate) fn read(site: &Site, name: &str) -> Result<Output> {
    let Some((.., sources)) = ITEMS.iter().find(|(known, ..)| *known == name) else {
        return fail(format!("unknown bundle item {name}"));
    };
    let mut item = Output { status: 1, ..Output::default() };
    for source in *sources {
        match read_source(site, *source) {
            Ok(part) => {
                item.status = item.status.min(part.status);
                item.stdout += &part.stdout;
                item.stderr += &part.stderr;
            }
            Err(failure) => item.stderr += &format!("{failure}\n"),
        }
    }
    let surplus_bytes = item.stdout.len().saturating_sub(ITEM_BYTES_MAX as usize);
    item.stdout = String::from_utf8_lossy(&item.stdout.as_bytes()[surplus_bytes..]).into_owned();
    item.stderr = crate::process::excerpt(&item.stderr, 8);
    Ok(item)
}

/// Returns the command output or file contents that `source` refers to.
fn read_source(site: &Site, source: Source) -> Result<Output> {
    let (deploy, data) = (&site.deploy, &site.data);
    let read_deploy = |name: &str| {
        deploy.read_tail(name, ITEM_BYTES_MAX).cannot(deploy.describe_action("read", name))
    };
    let read_data = |name: &str| {
        data.read_tail(name, ITEM_BYTES_MAX).cannot(data.describe_action("read", name))
    };
    let stdout = match source {
        Node(words) => {
            return node::run_binary(site, &Vec::from_iter(words.split(' ')), COMMAND_TIMEOUT);
        }
        Source::Admin(request) => {
            let arguments = request.arguments();
            return node::run_binary(
                site,
                &Vec::from_iter(arguments.iter().map(String::as_str)),
                COMMAND_TIMEOUT,
            );
        }
        Tool(words) => return run_tool(site, words),
        Deploy(name) => read_deploy(name)?,
        Data(name) => site.as_node(|| read_data(name))?,
        Process(name) => match node::running_process(site)? {
            Some(node) => {
                site.as_node(|| Ok(read_system_file(format!("/proc/{}/{name}", node.pid))))?
            }
            None => return fail("paxos-node is not running on this host"),
        },
        System(path) => read_system_file(path),
        Settings => match node::running_process(site)? {
            Some(node) => read_deploy(&layout::settings(&node.deployment.settings))?,
            None => read_deploy(&layout::settings(&State::read(deploy)?.deployment()?.settings))?,
        },
        Logs => site.as_node(|| {
            let files = logs::log_files(data);
            let newest_two = &files[files.len().saturating_sub(2)..];
            newest_two.iter().map(|name| read_data(name)).collect()
        })?,
    };
    Ok(Output { stdout, ..Output::default() })
}

/// Runs the command line of a [`Source::Tool`]. Commands that read the data directory run as the
/// node's account.
fn run_tool(site: &Site, words: &str) -> Result<Output> {
    let unit = State::read(&site.deploy)?.installation.map(|it| it.setup.unit).unwrap_or_default();
    let account = if words.contains("DATA") { site.account()? } else { &site.owner };
    let (program, arguments) = words.split_once(' ').unwrap_or((words, ""));
    let mut command = account.command(program);
    for word in arguments.split_whitespace() {
        match word {
            "DEPLOY" => command.arg(&site.deploy.path),
            "DATA" => command.arg(&site.data.path),
            "UNIT" => command.arg(&unit),
            "PROPERTIES" => command.arg(UNIT_PROPERTIES),
            word => match word.strip_prefix("DATA/") {
                Some(name) => command.arg(site.data.path.join(name)),
                None => command.arg(word),
            },
        };
    }
    account.run(|| process::run(&mut command, "", COMMAND_TIMEOUT))
}
