//! Helpers that run scripts in this process or a child process.

use std::process::Command;
use std::{env, thread};

use lua::{Budget, CommandReply, Host, Input, Kind, LoadError, Protocol, Script, Stop};

/// A script prefix that makes every allocation trigger a collection. Debug builds poison freed
/// objects.
pub(crate) const COLLECT_ALWAYS: &str = "collectgarbage('setpause', 0) ";

/// A host that replies to each command with its last argument. For the `raw` command, that argument
/// is already RESP.
struct Echo(Vec<u8>);

impl Host for Echo {
    fn call(&mut self, command: &[&[u8]], _: Protocol) -> Result<CommandReply<'_>, Stop> {
        let last = command[command.len() - 1];
        self.0 = match command[0] {
            b"raw" => last.to_vec(),
            _ => [format!("${}\r\n", last.len()).as_bytes(), last, b"\r\n"].concat(),
        };
        Ok(CommandReply { reply: &self.0, steps: 100 })
    }

    fn allows(&mut self, _: &[&[u8]]) -> Result<(Option<bool>, u64), Stop> {
        Ok((Some(true), 50))
    }
}

/// Runs a script and returns one line with the steps used and the result. Source that starts with
/// `--[[library]]` is loaded as a library, and its `test` function is called.
pub(crate) fn run(text: &[u8], steps: u64) -> String {
    run_with(text, Budget { steps, memory_bytes: 8 << 20 })
}

pub(crate) fn run_with(text: &[u8], budget: Budget) -> String {
    let kind = if text.starts_with(b"--[[library]]") { Kind::Library } else { Kind::Script };
    let script = match Script::compile(kind, text) {
        Ok(script) => script,
        Err(lua::CompileError::Syntax(message)) => {
            return format!("syntax {}", message.escape_ascii());
        }
        Err(error) => return format!("{error:?}"),
    };
    if kind == Kind::Library {
        match script.functions(budget) {
            (Ok(_), _) => {}
            (Err(LoadError::Stopped(stop)), used) => return format!("{used} steps, load {stop:?}"),
            (Err(LoadError::Failed(message)), used) => {
                return format!("{used} steps, load {}", message.escape_ascii());
            }
        }
    }
    call(&script, budget, true)
}

/// Like [`run`], for a compiled script or library.
pub(crate) fn call(script: &Script, budget: Budget, uses_image: bool) -> String {
    let input = Input {
        name: "test",
        keys: &[b"key"],
        arguments: &[b"1"],
        uses_image,
        protocol: Protocol::Resp3,
        seed: 7,
        budget,
    };
    let outcome = script.run(&input, &mut Echo(Vec::new()));
    match outcome.reply {
        Ok(reply) => {
            let hash = lua::sha1_hex(&reply);
            let start = &reply[..reply.len().min(2000)];
            format!("{} steps, {} {}", outcome.steps, hash.escape_ascii(), start.escape_ascii())
        }
        Err(stop) => format!("{} steps, {stop:?}", outcome.steps),
    }
}

/// Runs the scripts in this process and, in reverse order, in a child process. Asserts that results
/// and step counts match, and returns them. `test` is the name of the calling test.
///
/// The scripts get half the stack size of a node thread.
#[allow(clippy::print_stdout)]
pub(crate) fn run_in_two_processes(test: &str, scripts: &[Vec<u8>], steps: u64) -> Vec<String> {
    const IS_CHILD: &str = "LUA_TEST_IS_CHILD";
    let run_all = |scripts: Vec<&Vec<u8>>| -> Vec<String> {
        thread::scope(|scope| {
            let body = || scripts.iter().map(|text| run(text, steps)).collect();
            thread::Builder::new()
                .stack_size(1 << 20)
                .spawn_scoped(scope, body)
                .unwrap()
                .join()
                .unwrap()
        })
    };
    if env::var_os(IS_CHILD).is_some() {
        for result in run_all(scripts.iter().rev().collect()).iter().rev() {
            println!("\nresult: {result}");
        }
        std::process::exit(0);
    }

    let mut child = Command::new(env::current_exe().unwrap());
    // `cargo xtask test-arm` sets this to a build of these tests for another architecture.
    if let Some(other) = env::var_os("LUA_OTHER_BUILD") {
        child = Command::new(other);
    }
    let output = child
        .args(["--include-ignored", "--exact", test, "--nocapture"])
        .env(IS_CHILD, "1")
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    let output = String::from_utf8(output.stdout).unwrap();
    let theirs: Vec<_> = output.lines().filter_map(|line| line.strip_prefix("result: ")).collect();
    let ours = run_all(scripts.iter().collect());
    assert_eq!(ours.len(), theirs.len());
    for ((ours, theirs), text) in ours.iter().zip(theirs).zip(scripts) {
        assert_eq!(ours, theirs, "{}", text.escape_ascii());
    }
    ours
}
