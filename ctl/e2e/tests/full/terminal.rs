//! Tests the live views and progress bars in a real terminal, at several widths and with resizes.

pub(crate) mod tmux;

use std::path::Path;

use crate::lab_harness::{Site, TABLE};
use crate::make_target::free_base_port;
use crate::migration::servers::{INSTALLED, Redis};
use e2e::binaries::{host_binary, node_binary, paxosctl_binary};
use test_support::wait::blocking::eventually;
use tmux::Tmux;

/// The terminal widths that each test cycles through, both narrowing and widening.
const WIDTHS: [usize; 5] = [80, 200, 60, 200, 80];

/// Opens a terminal in `dir`, where `paxosctl` has the same path as after `make run`.
fn open(dir: &Path, columns: usize) -> Option<Tmux> {
    let binaries = dir.join("target/debug");
    if !binaries.exists() {
        std::fs::create_dir_all(&binaries).unwrap();
        std::os::unix::fs::symlink(paxosctl_binary(), binaries.join("paxosctl")).unwrap();
        std::os::unix::fs::symlink(node_binary(), dir.join("paxos-node")).unwrap();
    }
    Tmux::open(dir, columns)
}

const PAXOSCTL: &str = "target/debug/paxosctl";

fn start_run(terminal: &Tmux, port: u16, more: &str) {
    terminal.enter(&format!("{PAXOSCTL} run --binary $PWD/paxos-node --base-port {port} {more}"));
}

/// Returns true if each string appears exactly once on the screen, and no line from the first match
/// onward is wider than the terminal.
fn fits(screen: &str, columns: usize, texts: &[impl AsRef<str>]) -> bool {
    let texts: Vec<&str> = texts.iter().map(AsRef::as_ref).collect();
    let mut view = screen.lines().skip_while(|line| !texts.iter().any(|text| line.contains(text)));
    texts.iter().all(|text| screen.matches(text).count() == 1)
        && view.all(|line| line.trim_end().chars().count() <= columns)
}

/// Returns the strings that the `run` view must show at every width.
fn essentials_of_run(port: u16, servers: u16) -> Vec<String> {
    let mut texts = ["leader n", "writes/s", "rejected", "CLIENTS AT", "  leader  ", "= log slots"]
        .map(str::to_owned)
        .to_vec();
    for client in (0..servers).map(|index| port + 10 * index) {
        texts.push(format!(" 127.0.0.1:{client} "));
        texts.push(format!("http://127.0.0.1:{}", client + 2));
    }
    texts.push(format!("gateway: 127.0.0.1:{}", port + 3));
    texts
}

/// Waits until the clock in the `run` view changes, which proves that the view was redrawn.
fn until_next_second(terminal: &Tmux) {
    let clock = |screen: &str| {
        let line = screen.lines().rfind(|line| line.contains("s   leader n"));
        line?.split_whitespace().next().map(str::to_owned)
    };
    let before = clock(&terminal.until("the clock", |screen| clock(screen).is_some()));
    terminal
        .until("the next second", |screen| clock(screen).is_some_and(|now| Some(now) != before));
}

/// Stops `run` as soon as it has enough writes for a verdict, and returns the last screen.
fn stop_run(terminal: &Tmux) -> String {
    let chosen = |line: &str| {
        let number = line.split_once("chosen slots ")?.1.split("   ").next()?;
        number.replace(' ', "").parse::<u64>().ok()
    };
    terminal.until("500 slots", |screen| screen.lines().filter_map(chosen).any(|slot| slot >= 500));
    terminal.press_ctrl_c();
    terminal.until_exit(0)
}

#[test]
fn run_fits_each_width_follows_resizes_and_leaves_its_last_view() {
    let dir = tempfile::tempdir().unwrap();
    let Some(terminal) = open(dir.path(), 80) else { return };
    let port = free_base_port();
    start_run(&terminal, port, "");
    let texts = essentials_of_run(port, 3);
    until_next_second(&terminal);
    until_next_second(&terminal);
    let history = terminal.history();
    assert_eq!(
        history.matches("leader n").count(),
        1,
        "no old copy of the view may scroll into the history:\n{history}"
    );
    assert!(terminal.screen().contains("starting 3 servers"), "{history}");
    for columns in WIDTHS {
        terminal.resize(columns);
        terminal.until(&format!("one view in {columns} columns"), |screen| {
            // Also check the last column title. Until `paxosctl` sees the new width, tmux truncates
            // the rows of the old view, so they would appear to fit too.
            let last_title = match columns {
                200 => " APPLIED SLOT",
                80 => " BALLOT",
                _ => " LAG",
            };
            let is_complete = |line: &str| line.starts_with("NAME ") && line.ends_with(last_title);
            fits(screen, columns, &texts)
                && screen.lines().map(str::trim_end).any(is_complete)
                && screen.contains("APPLIED") == (columns == 200)
        });
    }
    let screen = stop_run(&terminal);
    assert!(fits(&screen, 80, &["CLIENTS AT", "check   passed: "]), "{screen}");
    assert!(!screen.contains("Ctrl-C stops"), "{screen}");
}

/// After being narrowed, a terminal briefly reports its previous width. This test simulates that by
/// reporting 200 columns in a 60-column terminal.
#[test]
fn view_for_an_outdated_width_leaves_no_line_behind() {
    let dir = tempfile::tempdir().unwrap();
    let Some(terminal) = open(dir.path(), 60) else { return };
    terminal.report_width(200);
    start_run(&terminal, free_base_port(), "--clients 0");
    until_next_second(&terminal);
    terminal.report_width(60);
    terminal.until("a view for 60 columns", |screen| {
        screen
            .lines()
            .rfind(|line| line.starts_with("NAME "))
            .is_some_and(|it| it.ends_with(" LAG"))
    });
    let history = terminal.history();
    assert!(fits(&history, 60, &["connect Redis clients", "CLIENTS AT"]), "{history}");
    terminal.press_ctrl_c();
    terminal.until_exit(0);
}

#[test]
fn nine_nodes_and_their_hints_fit_into_24_rows() {
    let dir = tempfile::tempdir().unwrap();
    let Some(run) = open(dir.path(), 60) else { return };
    let port = free_base_port();
    start_run(&run, port, "--servers 9");
    let texts = essentials_of_run(port, 9);
    run.until("nine nodes", |screen| fits(screen, 60, &texts));

    let watch = open(dir.path(), 80).unwrap();
    watch.enter(&format!("{PAXOSCTL} -i .run/{port} status --watch"));
    watch.until("the status", |screen| screen.contains("9/9 up"));
    for name in ["n8", "n9"] {
        let directory = format!(".run/{port}/{name}/");
        let [pid] = crate::run::nodes_of(directory.as_ref())[..] else {
            panic!("one node in {directory}")
        };
        let pid = rustix::process::Pid::from_raw(pid as i32).unwrap();
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
    }
    // The warnings about the two dead nodes must not push the node addresses off the screen.
    run.until("two dead nodes", |screen| {
        let dead = screen.lines().filter(|line| line.split_whitespace().nth(1) == Some("down"));
        dead.count() == 2 && fits(screen, 60, &texts[3..])
    });
    let command = format!("`paxosctl -i .run/{port} start -n n8,n9`");
    let mut texts =
        vec!["local is degraded", "slots/s", "7/9 up", "can lose only", "STATE", "\nn9 "];
    texts.push(&command);
    for columns in WIDTHS {
        watch.resize(columns);
        watch.until(&format!("one status in {columns} columns"), |screen| {
            let has_right_columns = screen.contains("VERSION") == (columns > 60);
            fits(screen, columns, &texts) && has_right_columns
        });
    }
    watch.press_ctrl_c();
    watch.until("the command exits", |screen| screen.contains("\nexit code "));
    // The final view includes all hints and may be taller than the terminal, so search the
    // scrollback too.
    let history = watch.history();
    let last = &history[history.rfind("local is degraded").expect(&history)..];
    let terms = ["replication lag", "INSECURE: clients need no password"];
    assert!(fits(last, 80, &[&texts[4..], &terms].concat()), "{last}");
    run.press_ctrl_c();
    run.until("the command exits", |screen| screen.contains("\nexit code "));
}

#[test]
fn run_with_chaos_prints_its_faults_above_the_view() {
    let dir = tempfile::tempdir().unwrap();
    let Some(terminal) = open(dir.path(), 60) else { return };
    let port = free_base_port();
    start_run(&terminal, port, "--chaos --seed 1");
    let texts = essentials_of_run(port, 3);
    for columns in [60, 200, 80] {
        terminal.resize(columns);
        terminal.until(&format!("a fault and one view in {columns} columns"), |screen| {
            let above = screen.split("writes/s").next().unwrap_or_default();
            above.contains(" s  ") && fits(screen, columns, &texts[1..])
        });
    }
    let screen = stop_run(&terminal);
    assert!(screen.contains("No acknowledged write was lost."), "{screen}");
}

/// Returns the percentage and the width of each progress bar labeled `name`.
fn bars(screen: &str, name: &str) -> Vec<(u32, usize)> {
    let bar = |line: &str| {
        let (_, after) = line.strip_prefix(name)?.split_once("] ")?;
        let percent = after.split_once('%')?.0.trim().parse().ok()?;
        Some((percent, line.trim_end().chars().count()))
    };
    screen.lines().filter_map(bar).collect()
}

#[test]
#[ignore = "needs root"]
fn each_host_has_a_bar_that_fits_and_ends_with_its_copy() {
    let Some(site) = Site::new("bars", 2) else { return };
    let Some(terminal) = open(site.directory.path(), 80) else { return };
    let paxosctl = format!("{PAXOSCTL} -i {}", site.open_inventory().display());
    // The link to n2 becomes very slow once `paxos-host` and the first part of the release are
    // uploaded.
    let fast_bytes = host_binary().metadata().unwrap().len() + (2 << 20);
    let rule = format!(
        "type filter hook input priority 0; \
         quota over {fast_bytes} bytes limit rate over 64 kbytes/second drop;"
    );
    site.lab.output("n2", &format!("nft 'table {TABLE} {{ chain in {{ {rule} }}; }}'")).unwrap();
    terminal.enter(&format!("{paxosctl} up --yes -v"));
    for columns in WIDTHS {
        terminal.resize(columns);
        terminal.until(&format!("a full and a partial bar in {columns} columns"), |screen| {
            let (complete, paused) = (bars(screen, "n1"), bars(screen, "n2"));
            matches!(complete[..], [(100, _)])
                && matches!(paused[..], [(1..100, width)] if width == columns)
                && screen.matches("% of ").count() == 2
        });
    }
    site.heal("n2");
    terminal.until_exit(0);
    let history = terminal.history();
    assert!(matches!(bars(&history, "n2")[..], [.., (100, _)]), "{history}");

    eventually("a key", || {
        (site.ctl(&site.open_inventory(), &["call", "SET", "k", "v"]).code == 0).then_some(())
    });
    let Some(redis) = Redis::start(INSTALLED, "") else { return };
    redis.call("SET k v");
    let import = format!("import --replace {}", redis.url);
    for (command, name, result) in
        [("backup .", "n", "backup of n"), (&import, "import", "imported and")]
    {
        let terminal = open(site.directory.path(), 60).unwrap();
        terminal.enter(&format!("{paxosctl} {command}"));
        terminal.until_exit(0);
        let history = terminal.history();
        let (above, _) = history.split_once(result).expect(&history);
        assert!(matches!(bars(above, name)[..], [(100, ..=60)]), "{history}");
    }
}
