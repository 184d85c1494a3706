//! Prints the CPU time per step for each kind of work in `step_times.txt`. A step is the unit of a
//! script's execution budget, so the costs are well calibrated if these times are similar. An
//! optional argument filters by name.
//!
//! `cargo run --release -p lua --example step_times`

#![allow(clippy::print_stdout)]

use lua::{Budget, CommandReply, Host, Input, Kind, Protocol, Script, Stop};

const STEPS: u64 = 10_000_000;
const LOCK_SCRIPT: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";

/// A host that returns canned replies. The `time` command starts the measurement.
struct Stopwatch {
    list: Vec<u8>,
    start_ns: f64,
}

impl Host for Stopwatch {
    fn call(&mut self, command: &[&[u8]], _: Protocol) -> Result<CommandReply<'_>, Stop> {
        let reply: &[u8] = match command[0] {
            b"lrange" => &self.list,
            b"get" => b"$5\r\ntoken\r\n",
            b"time" => {
                self.start_ns = cpu_ns();
                b":1\r\n"
            }
            _ => b":1\r\n",
        };
        Ok(CommandReply { reply, steps: 0 })
    }

    fn allows(&mut self, _: &[&[u8]]) -> Result<(Option<bool>, u64), Stop> {
        Ok((Some(true), 50))
    }
}

fn cpu_ns() -> f64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: The pointer is valid.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    time.tv_sec as f64 * 1e9 + time.tv_nsec as f64
}

fn compile(text: &str) -> Script {
    Script::compile(Kind::Script, text.as_bytes()).expect("the script is valid")
}

fn input(steps: u64) -> Input<'static> {
    Input {
        name: "example",
        keys: &[b"lock:1234"],
        arguments: &[b"token"],
        uses_image: true,
        protocol: Protocol::Resp2,
        seed: 1,
        budget: Budget { steps, memory_bytes: lua::MEMORY_BYTES },
    }
}

fn main() {
    let wanted = std::env::args().nth(1).unwrap_or_default();
    let items: String = (1000..2000).map(|id| format!("$8\r\njob:{id}\r\n")).collect();
    let mut host = Stopwatch { list: format!("*1000\r\n{items}").into_bytes(), start_ns: 0.0 };
    for line in include_str!("step_times.txt").lines().skip(1) {
        let [name, setup, work] = line.split('|').collect::<Vec<_>>()[..] else { continue };
        if !name.contains(&wanted) {
            continue;
        }
        let setup_steps = compile(setup).run(&input(u64::MAX), &mut host).steps;
        // Large-heap cases get more steps, so that they include garbage collections.
        let steps = if name.starts_with("large") { 10 * STEPS } else { STEPS };
        let script = compile(&format!("{setup} redis.call('time') for i = 1, 1e15 do {work} end"));
        let outcome = script.run(&input(setup_steps + steps), &mut host);
        assert_eq!(outcome.reply.map(String::from_utf8), Err(Stop::OutOfSteps), "{name}");
        println!("{:6.1} ns  {name}", (cpu_ns() - host.start_ns) / steps as f64);
    }

    let script = compile(LOCK_SCRIPT);
    let mut shortest_ns = f64::MAX;
    for _ in 0..200 {
        let start_ns = cpu_ns();
        for _ in 0..500 {
            script.run(&input(STEPS), &mut host);
        }
        shortest_ns = shortest_ns.min((cpu_ns() - start_ns) / 500.0);
    }
    println!("{shortest_ns:6.0} ns  for a complete lock release script");
}
