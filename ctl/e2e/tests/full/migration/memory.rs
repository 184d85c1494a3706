//! Compares the `--dry-run` memory estimate with the usage that the target reports after the
//! migration.

use super::servers::{Cluster, INSTALLED, Redis};

/// The data sets to test. Each is (number of keys, steps per key, Lua code for one step). In the
/// Lua code, `r` is `redis.call`, `k` the key, `i` the step number, and `x(n)` a string of n bytes.
/// The sizes fall on both sides of each encoding's limits.
const SHAPES: [(u32, u32, &str); 27] = [
    (1_000, 1, "r('SET', k, i)"),
    (1_000, 1, "r('SET', k, x(40), 'EX', 9999)"),
    (50, 1, "r('SET', k, x(4100))"),
    (2, 1, "r('SET', k, x(132000))"),
    (300, 1, "r('SET', k .. x(600), '')"),
    (500, 2, "r('RPUSH', k, i)"),
    (1, 20_000, "r('RPUSH', k, i % 10)"),
    (2, 300, "r('RPUSH', k, x(250))"),
    (2, 30, "r('RPUSH', k, x(4200))"),
    (500, 2, "r('SADD', k, i)"),
    (10, 129, "r('SADD', k, i)"),
    (1, 2_100, "r('SADD', k, x(17) .. i)"),
    (500, 2, "r('HSET', k, i, i)"),
    (10, 128, "r('HSET', k, i, x(40))"),
    (1, 2_100, "r('HSET', k, i, i)"),
    (2, 30, "r('HSET', k, i, x(4100))"),
    (300, 2, "r('HSET', k, i, i) r('HEXPIRE', k, 9999, 'FIELDS', 1, i)"),
    (5, 200, "r('HSET', k, i, i) r('HEXPIRE', k, 9999, 'FIELDS', 1, i)"),
    (500, 2, "r('ZADD', k, i, i)"),
    (10, 129, "r('ZADD', k, 1, i)"),
    (1, 2_100, "r('ZADD', k, i, 'm' .. i)"),
    (100, 1, "r('XADD', k, '*', 'f', i)"),
    (1, 3_000, "r('XADD', k, i * 1e9, 'f', i)"),
    (1, 300, "r('XADD', k, '*', i, x(500))"),
    (30, 5, "r('XGROUP', 'CREATE', k, i, 0, 'MKSTREAM') r('XGROUP', 'CREATECONSUMER', k, i, i)"),
    (
        1,
        500,
        "r('XADD', k, i, 'f', i) if i == 1 then r('XGROUP', 'CREATE', k, 'g', 0) end \
              r('XREADGROUP', 'GROUP', 'g', i % 9, 'STREAMS', k, '>') if i % 2 == 0 then r('XDEL', k, i) end",
    ),
    (20, 1, "r('PFADD', k, i) r('SETBIT', k .. 'bits', 40000, 1)"),
];

/// Returns the number that follows `words`, and the word after that number.
fn number_in<'a>(text: &'a str, words: &str) -> (f64, &'a str) {
    let mut rest = text.split_once(words).expect(text).1.split([' ', ',']);
    (rest.next().unwrap().parse().unwrap(), rest.next().unwrap())
}

fn estimate(cluster: &Cluster, verb: &str, redis: &Redis, pattern: &str) -> f64 {
    match number_in(
        &cluster.ctl(&[verb, &redis.url, "--dry-run", "--match", pattern]).stdout,
        "need about ",
    ) {
        (number, "KiB") => number * 1024.0,
        (number, _) => number * 1024.0 * 1024.0,
    }
}

#[test]
fn estimate_of_the_dry_run_is_not_too_low_for_any_type() {
    let (Some(old), Some(new)) = (Redis::start("redis-8.8", ""), Redis::start(INSTALLED, ""))
    else {
        return;
    };
    let cluster = Cluster::start(1);
    for (index, (keys, steps, step)) in SHAPES.iter().enumerate() {
        old.call(&format!(
            "EVAL \"local r, x = redis.call, function(n) return string.rep('x', n) end for n = 1, {keys} do \
             local k = '{index}:' .. n for i = 1, {steps} do {step} end end\" 0"
        ));
    }
    cluster.ctl(&["import", &old.url]).expect(0);
    // Redis 7.0 does not support hash field expiry.
    cluster.ctl(&["export", &new.url, "--skip-unsupported"]).expect(0);
    let used_bytes = || number_in(&cluster.call("DBSIZE\nINFO memory"), "used_memory:").0;
    for (index, shape) in SHAPES.iter().enumerate() {
        let pattern = format!("{index}:*");
        let sum = |call: &str| {
            format!(
                "EVAL \"local sum = 0 for _, k in ipairs(redis.call('KEYS', ARGV[1])) do \
                 sum = sum + redis.call({call}) end return sum\" 0 {pattern}"
            )
        };
        let real: f64 = new.call(&sum("'MEMORY', 'USAGE', k, 'SAMPLES', 0")).parse().unwrap();
        let estimated = estimate(&cluster, "export", &new, &pattern);
        println!("{shape:?}: Redis counts {real}, and the estimate is {estimated}");
        // In Redis 7.0, `MEMORY USAGE` overstates the memory of pending entries by a factor of six.
        let real = if shape.2.contains("XREADGROUP") { real / 6.0 } else { real };
        assert!(estimated >= real, "{shape:?}");

        let before = used_bytes();
        cluster.call(&sum("'DEL', k"));
        let (real, estimated) =
            (before - used_bytes(), estimate(&cluster, "import", &old, &pattern));
        println!("{shape:?}: the cluster counts {real}, and the estimate is {estimated}");
        assert!((real..real * 1.4).contains(&estimated), "{shape:?}");
    }
}
