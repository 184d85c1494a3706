//! Tests what `import FILE` does with keys that exist on both sides.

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
fn existing_keys_are_kept_replaced_or_copied() {
    let Some(cluster) = Cluster::with_one_node("import") else { return };
    let redis = &mut cluster.connect("n1");
    send(redis, &OLD);
    let library = "#!lua name=lib\nredis.register_function('f', function() end)";
    redis::cmd("FUNCTION").arg("LOAD").arg(library).exec(redis).unwrap();
    cluster.ctl("backup old.paxos").expect(0);
    // Each mode follows a run that has recovered keys from the same backup.
    for (options, counts, expected) in [
        ("", "1 key added, 7 keys skipped", "new old -, b c, b c, b 5 c 6, - new new"),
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

    send(redis, &["FLUSHALL", "FUNCTION FLUSH"]);
    let import = "import old.paxos --match list";
    cluster.ctl(import).expect(0).prints("1 key added").prints("functions are not recovered");
    // Workers empty the queue. Its jobs come back only on request.
    send(redis, &["LPOP list 2"]);
    cluster.ctl(import).expect(0).prints("an earlier run recovered it");
    cluster.ctl(&format!("{import} --copy-as :2")).expect(0).prints("1 key copied");
    cluster.ctl(&format!("{import} --replace --yes")).expect(0).prints("1 key added");
    assert_eq!((ask(redis, "LLEN list"), ask(redis, "LLEN list:2")), (2, 2));
}
