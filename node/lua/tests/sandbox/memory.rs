//! Tests that the memory limit applies to a script's live objects, not its garbage.

use lua::Budget;

use crate::support::{COLLECT_ALWAYS, run_with};

fn run(text: &str, memory_bytes: usize) -> String {
    run_with(text.as_bytes(), Budget { steps: 1 << 30, memory_bytes })
}

#[track_caller]
fn assert_returns(result: &str, number: usize) {
    assert!(result.ends_with(&format!(" :{number}\\r\\n")), "{result}");
}

#[test]
fn string_that_grows_piece_by_piece_needs_little_memory() {
    let text = "local s = '' for i = 1, 1800 do s = s .. ('%036d,'):format(i) end return #s";
    assert_returns(&run(text, 512 << 10), 66_600);
}

#[test]
fn long_strings_that_differ_in_a_few_bytes_do_not_collide() {
    for position in [0, 9, 501, 980, 996] {
        let text = format!(
            "local a, b, t = ('x'):rep({position}), ('x'):rep(996 - {position}), {{'*2000'}} \
             for i = 1001, 3000 do t[#t + 1] = '$1000\\r\\n' .. a .. i .. b end \
             return #redis.call('raw', table.concat(t, '\\r\\n') .. '\\r\\n')"
        );
        let budget = Budget { steps: 3_000_000, memory_bytes: 16 << 20 };
        assert_returns(&run_with(text.as_bytes(), budget), 2000);
    }
}

#[test]
fn garbage_of_each_kind_is_collected() {
    for work in [
        "local _ = {i, a = i}",
        "local _ = function() return i end",
        "coroutine.wrap(function() coroutine.yield() end)()",
        "loadstring('return ' .. i)",
        "loadstring('wrong ' .. i)",
        "redis.call('echo', i)",
        "cjson.decode(cjson.encode(KEYS))",
        "cmsgpack.unpack(cmsgpack.pack(KEYS))",
        "pcall(cjson.encode, {long, type})",
        "pcall(table.concat, {long, type})",
        "long:gsub('x+', '%0%0')",
    ] {
        let text = format!("local long = ('x'):rep(2000) for i = 1, 3000 do {work} end return 1");
        assert_returns(&run(&text, 64 << 10), 1);
    }
}

#[test]
fn live_objects_can_fill_most_of_the_budget_but_not_more() {
    let keep = |kilobytes: usize| {
        let text = format!(
            "local t, s = {{}}, ('x'):rep(1000) \
             for i = 1, 10000 do t[i % {kilobytes} + 1] = s .. i end return #t"
        );
        run(&text, 1_000_000)
    };
    assert_returns(&keep(850), 850);
    assert!(keep(1000).ends_with("OutOfMemory"));
}

#[test]
fn memory_of_small_objects_is_reused_for_a_large_one() {
    let text = "local t for i = 1, 8000 do t = {t} end t = nil \
                for i = 1, 8000 do t = {} end collectgarbage() return #('x'):rep(300000)";
    assert_returns(&run(text, 1 << 20), 300_000);
}

#[test]
fn garbage_is_collected_in_time_when_the_heap_is_fragmented() {
    let text = "local t, s = {}, ('x'):rep(10000) \
                for i = 1, 900 do t[i] = s:sub(1, 1000) .. i end \
                for i = 1, 900 do if i % 4 > 0 then t[i] = false end end \
                for i = 1, 1000 do local _ = s .. i end return 1";
    assert_returns(&run(text, 1 << 20), 1);
}

#[test]
fn long_result_needs_less_than_four_times_its_size() {
    let result = run("return ('x'):rep(1000):rep(1000)", 3_500_000);
    assert!(result.contains(" $1000000\\r"), "{result}");
}

#[test]
fn each_budget_yields_the_complete_result_or_aborts_the_script() {
    let text = "local t = {} for i = 1, 20 do t[i % 3 + 1] = redis.call('echo', cjson.encode({i})) end \
                return {pcall(loadstring('return ...'), table.concat(t):rep(100):gsub('1', '2'))}";
    let reply = |result: &str| result.split_once(", ").unwrap().1.to_string();
    let complete = reply(&run(text, usize::MAX));
    assert_eq!(reply(&run(&format!("{COLLECT_ALWAYS}{text}"), usize::MAX)), complete);

    let budgets = Vec::from_iter((0..20_000).step_by(37));
    let results = Vec::from_iter(budgets.iter().map(|&bytes| run(text, bytes)));
    assert_eq!(reply(&results[0]), "OutOfMemory");
    assert_eq!(reply(results.last().unwrap()), complete);
    for (&bytes, result) in budgets.iter().zip(&results).rev() {
        assert!(reply(result) == complete || reply(result) == "OutOfMemory", "{result}");
        assert_eq!(&run(text, bytes), result, "the result depends on earlier budgets");
    }
}

#[test]
fn copies_of_a_shared_description_count_as_memory() {
    let text = "--[[library]] local s = ('x'):rep(50000) for i = 1, 100 do redis.register_function{ \
                function_name = 'f' .. i, callback = redis.log, description = s} end";
    assert!(run(text, 1 << 20).ends_with("load OutOfMemory"));
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn largest_budget_can_be_filled() {
        let keep = |count: usize| {
            let text = format!(
                "local t, s = {{}}, ('x'):rep(1024):rep(1024) \
                 for i = 1, {count} do t[i] = s .. i end return #t"
            );
            run_with(text.as_bytes(), Budget { steps: u64::MAX, memory_bytes: usize::MAX })
        };
        assert_returns(&keep(2000), 2000);
        assert!(keep(2048).ends_with("OutOfMemory"));
    }
}
