//! Random scripts that call every library function with edge-case arguments.
//!
//! Set `LUA_SEED` to generate different scripts, and `LUA_SCRIPTS` to change how many.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::repeat::RepeatHint;
use crate::support::{COLLECT_ALWAYS, run_in_two_processes};

/// A script prefix that collects every library function in the table `F`, so that newly added
/// functions are tested automatically.
const START: &str = "local F, R, a, b, c = {}, {}, {3, 1, 2}, 'text', 2 \
    for _, library in pairs(_G) do \
      if type(library) == 'function' then F[#F + 1] = library \
      elseif type(library) == 'table' and library ~= _G then \
        for _, f in pairs(library) do if type(f) == 'function' then F[#F + 1] = f end end \
      end \
    end \
    local function pick(n) return F[n % #F + 1] end ";

const ATOMS: &[&str] = &[
    "a",
    "b",
    "c",
    "a",
    "b",
    "c",
    "nil",
    "true",
    "false",
    "0",
    "1",
    "-1",
    "2",
    "0.5",
    "255",
    "8000",
    "2^31",
    "2^31-1",
    "-2^31",
    "2^53",
    "2^63",
    "-2^63",
    "1e308",
    "1/0",
    "0/0",
    "''",
    "'\\0'",
    "'10'",
    "{}",
    "{a, b, c}",
    "_G",
    "R",
    "cjson.null",
    "...",
    "('ab'):rep(700)",
    "'return ...'",
    "'kv'",
];

/// Fragments of patterns, formats, JSON, MessagePack and Lua.
const PIECES: &[&str] = &[
    "%",
    "%b",
    "%f",
    "%1",
    "%d",
    "%s",
    "%q",
    "%99.99f",
    "%c",
    "%x",
    "(",
    ")",
    "[",
    "]",
    "^",
    "$",
    ".",
    "*",
    "-",
    "?",
    "+",
    "a",
    "{",
    "}",
    "\\\"",
    ":",
    ",",
    "1",
    "0",
    "e",
    "\\\\u",
    "d800",
    "null",
    "<",
    ">",
    "!",
    "i",
    "I3",
    "c0",
    "c",
    "s",
    "d",
    "f",
    "b",
    "x",
    "32",
    "\\0",
    "\\145",
    "\\129",
    "\\203",
    "\\220",
    "\\255",
    " ",
    "=",
    "function ",
    "end ",
    "return ",
];

const METAMETHODS: &[&str] =
    &["index", "newindex", "call", "concat", "lt", "eq", "add", "tostring", "gc", "mode"];

fn expression(random: &mut SmallRng, depth: u32) -> String {
    let kind = if depth == 0 { random.random_range(0..3) } else { random.random_range(0..12) };
    let number = random.random_range(0..1000);
    let mut inner = || expression(random, depth - 1);
    match kind {
        0 | 1 => ATOMS[number % ATOMS.len()].to_string(),
        2 => format!(
            "'{}'",
            (0..number % 7).map(|_| *PIECES.choose(random).unwrap()).collect::<String>()
        ),
        3 => format!("pick({number})"),
        4 => format!(
            "({} {} {})",
            inner(),
            ["..", "+", "%", "^", "<", "==", "or"][number % 7],
            inner()
        ),
        5 => format!("{{[{}] = {}, {}}}", inner(), inner(), inner()),
        6 => format!("function(...) c = {} return {} end", inner(), inner()),
        7 => format!(
            "setmetatable({{}}, {{__{} = {}}})",
            METAMETHODS[number % METAMETHODS.len()],
            inner()
        ),
        8 => format!("coroutine.wrap(function(...) return coroutine.yield({}) end)", inner()),
        9 => format!("({})[{}]", inner(), inner()),
        _ => call(random, depth - 1),
    }
}

fn call(random: &mut SmallRng, depth: u32) -> String {
    let count = random.random_range(1..5);
    let arguments: Vec<_> = (0..count).map(|_| expression(random, depth)).collect();
    format!("pick({})({})", random.random_range(0..1000), arguments.join(", "))
}

fn script(random: &mut SmallRng, prefix: &str) -> Vec<u8> {
    let mut text = format!("{START}{prefix}");
    for _ in 0..30 {
        let target = ["a", "b", "c"].choose(random).unwrap();
        let depth = random.random_range(0..3);
        let call = call(random, depth);
        text += &format!(
            "R[#R + 1] = {{pcall(function(...) {target} = {call} return {target} end, a, b)}} "
        );
    }
    let mut text = (text + "return R").into_bytes();
    if random.random_ratio(1, 10) {
        let position = random.random_range(0..text.len());
        text[position] = random.random();
    }
    text
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

#[test]
#[ignore = "slow"]
fn random_scripts_give_equal_results_in_two_processes() {
    check("random::random_scripts_give_equal_results_in_two_processes", "", 1000, 500_000);
}

#[test]
#[ignore = "slow"]
fn random_scripts_survive_a_collection_after_each_allocation() {
    let test = "random::random_scripts_survive_a_collection_after_each_allocation";
    check(test, COLLECT_ALWAYS, 100, 10_000_000);
}

fn check(test: &str, prefix: &str, default_count: u64, steps: u64) {
    let (seed, count) = (setting("LUA_SEED", 1), setting("LUA_SCRIPTS", default_count));
    let _hint = RepeatHint { variables: format!("LUA_SEED={seed} LUA_SCRIPTS={count}") };
    let mut random = SmallRng::seed_from_u64(seed);
    let scripts: Vec<_> = (0..count).map(|_| script(&mut random, prefix)).collect();
    let results = run_in_two_processes(test, &scripts, steps);
    let finished = results.iter().filter(|result| result.contains(" *30\\r")).count();
    assert!(finished > scripts.len() / 2, "only {finished} scripts ran to completion");
}
