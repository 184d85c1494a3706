//! Scripts that try to crash the process, run forever, or make nodes diverge.

use crate::support::{run, run_in_two_processes};

#[test]
#[ignore = "slow"]
fn hostile_scripts_stop_at_the_same_step_in_two_processes() {
    let lines = include_str!("hostile.txt")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let cases: Vec<_> = lines.map(|line| line.split_once(" <- ").unwrap()).collect();
    let scripts: Vec<_> = cases.iter().map(|(_, text)| text.as_bytes().to_vec()).collect();
    let test = "hostile::hostile_scripts_stop_at_the_same_step_in_two_processes";
    let mut failures = Vec::new();
    for ((expected, text), result) in
        cases.iter().zip(run_in_two_processes(test, &scripts, 5_000_000))
    {
        if !result.contains(expected) {
            failures.push(format!("{text}\n    expected {expected}, got {result}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn script_that_fills_the_memory_leaves_no_trace() {
    let probe = b"local t = {} for i = 1, 50000 do t[i] = {} end return tostring({})";
    let before = run(probe, u64::MAX);
    let greedy = b"local s = 'a' while true do pcall(function() s = s .. s end) end";
    assert!(run(greedy, u64::MAX).ends_with("OutOfMemory"));
    assert_eq!(run(probe, u64::MAX), before);
}

#[test]
fn budget_can_run_out_at_every_step() {
    let text =
        b"local f = coroutine.wrap(function() return redis.call('echo', cjson.encode({1})) end) \
                 return {pcall(loadstring('return ...'), f():gsub('1', '2'))}";
    let complete = run(text, u64::MAX);
    let needed: u64 = complete.split(' ').next().unwrap().parse().unwrap();
    for steps in 0..needed {
        assert_eq!(run(text, steps), format!("{steps} steps, OutOfSteps"));
    }
    assert_eq!(run(text, needed), complete);
}

#[test]
fn bytecode_and_slow_to_compile_source_are_rejected() {
    assert!(run(b"\x1bLuaQ\0", 1000).contains("unexpected symbol"));
    let quadratic = format!("local a if a then {} end", "elseif a then ".repeat(50_000));
    assert_eq!(run(quadratic.as_bytes(), 1000), "TooLarge");
}
