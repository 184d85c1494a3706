//! Tests what `history` shows, and which points `backup` accepts.

use test_support::wait::blocking::until;

use super::{Cluster, ask, effects, position, send};

#[test]
#[ignore = "needs root"]
fn history_names_each_removal_and_its_user_but_no_value() {
    let Some(cluster) = Cluster::with_one_node("list") else { return };
    let user = cluster.ctl("user add deployer -o json").expect(0).json();
    let (redis, deployer) = (&mut cluster.connect("n1"), &mut cluster.connect("n1"));
    send(deployer, &[&format!("AUTH deployer {}", user["password"])]);
    send(redis, &["MSET a secret b 1 c 1 d 1 e 1 \u{1b}[2Jf 1", "SET brief 1 PX 1"]);
    until("the key is gone", || ask::<String>(redis, "INFO keyspace").contains("keys=6"));
    send(deployer, &["EVAL \"redis.call('DEL', 'a')\" 0", "DEL missing"]);
    send(redis, &["MULTI", "UNLINK b", "DEL c", "SET c 2", "EXEC", "RENAME d g", "PEXPIRE e -1"]);
    send(deployer, &["FLUSHALL"]);

    let found = |options| Vec::from_iter(cluster.writes(options).iter().map(effects));
    let flush = r"removed \x1b[2Jf, removed c, removed g";
    let removals =
        ["expired brief", "removed a", "recreated c, removed b", "removed d", "removed e"];
    assert_eq!(found("--removed"), [&removals[..], &[flush]].concat());
    assert_eq!(found("--user deployer"), ["removed a", flush]);
    assert_eq!(found("--command del --key [ab]"), ["removed a", "removed b"]);
    assert_eq!(found("--key a --until 1h"), [""; 0]);
    let table = cluster.ctl("history --since 2h").expect(0).never_prints("secret");
    table.never_prints("\u{1b}").prints("EVAL(DEL)").prints("reaches back only to");
    cluster.ctl("history --values --key a").expect(0).prints("secret");

    let flush = cluster.writes("--command flushall").remove(0);
    let keys = |options: &str| cluster.backup("b", &format!("{options} -o json")).expect(0).json();
    assert_eq!(keys(&format!("--before {}", position(&flush)))["keys"], 3);
    assert_eq!(keys(&format!("--at {}", flush["time"]))["keys"], 0);
    for (options, cause) in [
        (format!("--before {}9", position(&flush)), "that log entry ends at position"),
        ("--before 999999.1".to_owned(), "the history ends at"),
        ("--at 2999-01-01T00:00:00Z".to_owned(), "the history ends at"),
        ("--at 1h".to_owned(), "onward can be rebuilt"),
    ] {
        cluster.backup("b", &options).expect(7).prints(cause);
        assert!(!cluster.site.path("b").exists());
    }

    // The history outlives the cluster, and a restore that replaces it.
    keys(&format!("--before {}", position(&flush)));
    cluster.ctl("stop --all --yes").expect(0);
    assert_eq!(cluster.writes("--command flushall"), std::slice::from_ref(&flush));
    cluster.ctl("restore b --set-aside --yes").expect(0);
    send(&mut cluster.connect("n1"), &["DEL g"]);
    assert_eq!(found(""), ["removed g"]);
    cluster.backup("c", &format!("--at {}", flush["time"])).expect(7).prints("--replaced");
    assert_eq!(cluster.writes("--replaced --command flushall"), [flush]);
}
