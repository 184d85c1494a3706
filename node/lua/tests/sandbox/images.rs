//! Tests that a call has the same result whether or not its thread has cached the script's image.

use std::thread;

use lua::{Budget, IMAGES_BYTES_MAX, Kind, Script};

use crate::support::call;

const AMPLE: Budget = Budget { steps: 5_000_000, memory_bytes: 8 << 20 };
/// An expression that captures everything a script can observe about its heap and step count.
const PROBE: &str = "(function() \
    local set, order, count = {}, '', collectgarbage('count') \
    for i = 1, 6 do set[{}] = i end \
    for _, i in pairs(set) do order = order .. i end \
    return {order, tostring(set), count * 1024, os.clock() * 1e8, math.random(1e6)} end)()";

/// Each case is a library body, the body of its function, and a substring of the expected result.
const CASES: &[[&str; 3]] = &[
    ["", "return redis.call('echo', 'hello')", "hello"],
    ["local n = 0", "n = n + 1 return 'n=' .. n", "n=1"],
    ["local t = {}", "t[#t + 1] = {} return 'n=' .. #t", "n=1"],
    ["local t = {}", "local x = t.x setmetatable(t, {__index = {x = 1}}) return type(x)", "nil"],
    ["local function f() return type end", "local x = f() setfenv(f, {}) return x(1)", "number"],
    ["", "leak = 1", "readonly"],
    ["", "getmetatable('').__index = {}", "readonly"],
    ["", "local x = cjson.encode(0.125) cjson.encode_number_precision(1) return x", "0.125"],
    ["", "return 'pause=' .. collectgarbage('setpause', 0)", "pause=200"],
    ["local t = {{}, {}}", "local n = #t t = nil collectgarbage() return 'n=' .. n", "n=2"],
    ["", "local function f(n) return n > 0 and 1 + f(n - 1) or 0 end return f(5000)", ":5000"],
    ["", "local t = {} for i = 1, 9000 do t[i] = 's' .. i end return t[9000]", "s9000"],
    ["", "while true do end", "OutOfSteps"],
    ["", "local s = 'x' while true do s = s .. s end", "OutOfMemory"],
    // Loading this library triggers a garbage collection.
    ["local s = 'x' for i = 1, 17 do s = s .. s end", "return #s", ":131072"],
    // These libraries get no image, because loading them fails or exceeds the budget for capturing
    // one.
    ["local n = 0 for i = 1, 1e5 do n = n + 1 end", "n = n + 1 return n", ":100001"],
    ["local s = 'x' for i = 1, 20 do s = s .. s end", "return #s", ":1048576"],
    ["while true do end", "", "OutOfSteps"],
    ["local s = 'x' while true do s = s .. s end", "", "OutOfMemory"],
    ["local x = {} + 1", "", "arithmetic"],
];

fn compile(kind: Kind, body: &str, work: &str) -> Script {
    let work = format!("return {{{PROBE}, (function() {work} end)(), {PROBE}}}");
    let text = match kind {
        Kind::Script => format!("{body} {work}"),
        Kind::Library => format!("{body} redis.register_function('test', function() {work} end)"),
    };
    Script::compile(kind, text.as_bytes()).unwrap()
}

fn evict_all_images() {
    const BYTES: usize = 200_000;
    let text = format!("return #'{}'", "x".repeat(BYTES));
    for _ in 0..=IMAGES_BYTES_MAX / BYTES {
        call(&Script::compile(Kind::Script, text.as_bytes()).unwrap(), AMPLE, true);
    }
}

fn steps(result: &str) -> u64 {
    result.split(' ').next().unwrap().parse().unwrap()
}

#[test]
#[ignore = "slow"]
fn result_is_equal_when_cold_warm_evicted_and_on_another_thread() {
    let too_large = format!("local s = '{}'", "x".repeat(1 << 20));
    for [body, work, expected] in CASES.iter().chain([&[&too_large, "return #s", ":1048576"]]) {
        for kind in [Kind::Script, Kind::Library] {
            let case = format!("{kind:?}: {body:.80} {work}");
            let script = compile(kind, body, work);
            let run = || call(&script, AMPLE, true);
            let without_image = call(&script, AMPLE, false);
            let cold = run();
            assert!(cold.contains(expected), "{case}: {cold}");
            assert_eq!(run(), cold, "warm {case}");
            assert_eq!(call(&script, AMPLE, false), without_image, "{case}");
            evict_all_images();
            assert_eq!(run(), cold, "evicted {case}");
            assert_eq!(thread::scope(|scope| scope.spawn(run).join().unwrap()), cold, "{case}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn budget_of_the_first_call_does_not_affect_the_image() {
    for kind in [Kind::Script, Kind::Library] {
        let fresh = || compile(kind, "local t = {('x'):rep(2000)}", "return #t[1]");
        let warm = fresh();
        let complete = call(&warm, AMPLE, true);
        let few_steps = (0..steps(&complete)).step_by(7).map(|steps| Budget { steps, ..AMPLE });
        let few_bytes = (0..20_000).step_by(8).map(|memory_bytes| Budget { memory_bytes, ..AMPLE });
        for budget in few_steps.chain(few_bytes) {
            let cold = fresh();
            assert_eq!(call(&cold, budget, true), call(&warm, budget, true), "{kind:?} {budget:?}");
            assert_eq!(call(&cold, AMPLE, true), complete, "{kind:?} after {budget:?}");
        }
    }
}

#[test]
fn call_pays_little_for_code_that_it_does_not_run() {
    let unused = String::from_iter((0..500).map(|n| format!("redis.call('get', 'key{n}') ")));
    for kind in [Kind::Script, Kind::Library] {
        let script = compile(kind, &format!("local function unused() {unused} end"), "");
        let with_image = steps(&call(&script, AMPLE, true));
        let without_image = steps(&call(&script, AMPLE, false));
        assert!(3 * with_image < without_image, "{kind:?}: {with_image} of {without_image}");
    }
}
