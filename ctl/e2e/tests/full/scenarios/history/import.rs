//! Tests what `import FILE` does with keys that exist on both sides.

use std::process::Stdio;

use ctl::local::spawn_child;
use test_support::wait::blocking::until;

use super::{Cluster, ask, send};

const OLD: [&str; 9] = [
    "SET string old",
    "SET gone old EX 3600",
    "RPUSH list a b",
    "SADD set a b",
    "ZADD zset 1 a 2 b",
    "HSET hash a old b old",
    "XADD stream 1-1 a old",
    "SET retyped old",
    "SET other:key old",
];
const NEW: [&str; 8] = [
    "FLUSHALL",
    "SET string new",
    "RPUSH list b c",
    "SADD set b c",
    "ZADD zset 5 b 6 c",
    "HSET hash b new c new",
    "XADD stream 2-1 a new",
    "RPUSH retyped new",
];

/// Describes the keys that `OLD` creates, under names that end with `suffix`.
fn contents(redis: &mut redis::Connection, suffix: &str) -> String {
    let reads = [
        "MGET string# gone# other:key#",
        "LRANGE list# 0 -1",
        "SORT set# ALPHA",
        "ZRANGE zset# 0 -1 WITHSCORES",
        "HMGET hash# a b c",
    ];
    let values = reads.map(|read| {
        let words: Vec<Option<String>> = ask(redis, &read.replace('#', suffix));
        Vec::from_iter(words.into_iter().map(|word| word.unwrap_or("-".into()))).join(" ")
    });
    values.join(", ")
}

#[test]
#[ignore = "needs root"]
fn existing_keys_are_kept_replaced_merged_or_copied() {
    let Some(cluster) = Cluster::with_one_node("import") else { return };
    let redis = &mut cluster.connect("n1");
    send(redis, &OLD);
    cluster.ctl("backup old.paxos").expect(0);
    for (options, counts, expected) in [
        ("", "1 key added, 7 keys skipped", "new old -, b c, b c, b 5 c 6, - new new"),
        (
            "--merge",
            "1 key added, 4 keys merged, 3 keys skipped",
            "new old -, a b c, a b c, a 1 b 5 c 6, old new new",
        ),
        (
            "--replace --yes",
            "1 key added, 7 keys replaced",
            "old old -, a b, a b, a 1 b 2, old old -",
        ),
        ("--copy-as :old", "1 key added, 7 keys copied", "new old -, b c, b c, b 5 c 6, - new new"),
    ] {
        send(redis, &NEW);
        let (before, import) =
            (contents(redis, ""), format!("import old.paxos --match [^o]* {options}"));
        cluster.ctl(&format!("{import} --dry-run")).expect(0).prints(counts).prints("\"gone\"");
        assert_eq!((contents(redis, ""), ask(redis, "DBSIZE")), (before, 7));
        cluster.ctl(&import).expect(0).prints(counts).prints("\"retyped\"").prints("\"stream\"");
        assert_eq!(contents(redis, ""), expected, "{options}");
        assert!((1..=3600).contains(&ask::<i64>(redis, "TTL gone")));
    }
    assert_eq!(contents(redis, ":old"), "old - -, a b, a b, a 1 b 2, old old -");
    cluster.ctl("import old.paxos --replace").expect(2).prints("--yes");

    // A merge is killed halfway, and workers take some of its jobs before it is repeated.
    let count = 50_000;
    send(redis, &["FLUSHALL"]);
    for jobs in Vec::from_iter(0..count).chunks(10_000) {
        redis::cmd("RPUSH").arg("jobs").arg(jobs).exec(redis).unwrap();
    }
    cluster.ctl("backup jobs.paxos").expect(0);
    send(redis, &["DEL jobs", &format!("RPUSH jobs {count}")]);
    let mut import = cluster.site.command(&cluster.inventory, &["import", "jobs.paxos", "--merge"]);
    import.stdout(Stdio::null()).stderr(Stdio::null());
    let import = spawn_child(import).unwrap();
    until("the merge has started", || ask::<usize>(redis, "LLEN jobs") > 1);
    drop(import);
    let mut jobs: Vec<usize> = ask(redis, "RPOP jobs 100");
    jobs.reverse();
    // On a fast machine, the merge may have finished before it was killed.
    let missing = count + 1 - jobs.len() - ask::<usize>(redis, "LLEN jobs");
    cluster.ctl("import jobs.paxos --merge --match other").expect(0);
    for option in ["--dry-run", ""] {
        let output = cluster.ctl(&format!("import jobs.paxos --merge {option}")).expect(0);
        output.prints(if missing > 0 { "1 key merged" } else { "an earlier run" });
    }
    let remaining: Vec<usize> = ask(redis, "LRANGE jobs 0 -1");
    assert!(remaining.into_iter().chain(jobs).eq(0..=count));
    assert_eq!(ask::<usize>(redis, "DBSIZE"), 2, "only the list and the receipts remain");
}
