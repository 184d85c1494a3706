//! Upgrades a stopped cluster, which works from every earlier release.

use std::fs;

use api::status::NodeStatus;

use super::{NO_TLS, build_newer, older_binaries, older_tls_line};
use crate::lab_harness::{ALLOW_PLAIN, CommandOutput, Releases, Site};
use e2e::binaries::store_versions_of;

/// Each write, and a read of its effect. `@` is a number, and `~` a space within an argument.
const CONTENTS: &[(&str, &str)] = &[
    ("SET text@ v PXAT 9999999999000", "EXPIRETIME text@"),
    ("HSET hash@ a 1", "HGETALL hash@"),
    ("RPUSH list@ a b", "LRANGE list@ 0 -1"),
    ("XGROUP CREATE stream@ g 0 MKSTREAM", "XINFO GROUPS stream@"),
    ("XADD stream@ 1 f v", "XRANGE stream@ - +"),
    ("XREADGROUP GROUP g c STREAMS stream@ >", "XPENDING stream@ g"),
    ("SCRIPT LOAD return~1", "EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0"),
    (
        "FUNCTION LOAD #!lua~name=lib@\nredis.register_function('f@',function()return~@~end)",
        "FCALL f@ 0",
    ),
    ("EVAL redis.call('SET','info@',type(redis.pcall('INFO'))) 0", "GET info@"),
];

/// Sends each command with `@` replaced by `number`, and returns the replies.
fn call<'a>(
    ctl: impl Fn(&[&str]) -> CommandOutput,
    commands: impl Iterator<Item = &'a str>,
    number: u32,
) -> Vec<serde_json::Value> {
    let reply = |command: &str| {
        let command = command.replace('@', &number.to_string());
        let words = Vec::from_iter(command.split(' ').map(|word| word.replace('~', " ")));
        let words = ["-o", "json", "call"].into_iter().chain(words.iter().map(String::as_str));
        ctl(&Vec::from_iter(words)).expect(0).json()["reply"].clone()
    };
    commands.map(reply).collect()
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn stopped_cluster_and_its_backup_reach_the_newest_store_version() {
        let Some(site) = Site::new("upstop", 3) else { return };
        let old_inventory = site.open_inventory();
        let text = fs::read_to_string(&old_inventory).unwrap();
        fs::write(&old_inventory, text.replace(ALLOW_PLAIN, older_tls_line())).unwrap();
        let releases = Releases::of(site);
        let Releases { site, inventory, binary } = &releases;
        fs::write(inventory, fs::read_to_string(inventory).unwrap().replace(NO_TLS, "")).unwrap();
        build_newer(&releases);
        let paxosctl = older_binaries().join("paxosctl").display().to_string();
        let old = |words: &[&str]| {
            CommandOutput::of(site.command_of(&paxosctl, &old_inventory, words).output().unwrap())
        };
        let new = |words: &[&str]| site.ctl(inventory, words);
        let (writes, reads) =
            (|| CONTENTS.iter().map(|it| it.0), || CONTENTS.iter().map(|it| it.1));
        let status = || -> NodeStatus {
            let page = site.lab.output("n1", "/opt/paxos/paxos-host node get /status").unwrap();
            serde_json::from_str(&page).unwrap()
        };

        // The backup makes a node write a snapshot, so the second half is only in the journal.
        old(&["up", "--yes"]).expect(0);
        old(&["user", "add", "app", "--yes"]).expect(0);
        call(old, writes(), 1);
        old(&["backup", "old.paxos"]).expect(0);
        call(old, writes(), 2);
        let expected = [1, 2].map(|number| call(old, reads(), number));
        assert!(expected.iter().flatten().all(|reply| !reply.is_null()), "{expected:?}");

        if ["0.1.", "0.2.", "0.3."].iter().any(|it| status().version.starts_with(it)) {
            new(&["up", "--yes"]).expect(7).prints("`stop --all` with the old paxosctl");
        }
        old(&["stop", "--all", "--yes"]).expect(0);
        new(&["up", "--yes"]).expect(0);
        assert_eq!([1, 2].map(|number| call(new, reads(), number)), expected);
        new(&["up", "--finish", "--yes"]).expect(0);
        assert_eq!(status().configuration.store_version, store_versions_of(binary).newest);
        new(&["restart", "--yes"]).expect(0);
        assert_eq!([1, 2].map(|number| call(new, reads(), number)), expected);
        new(&["user", "list"]).expect(0).prints("app");

        new(&["stop", "--all", "--yes"]).expect(0);
        new(&["restore", "--set-aside", "old.paxos", "--yes", "--allow=lockout"]).expect(0);
        assert_eq!(call(new, reads(), 1), expected[0]);
        new(&["user", "list"]).expect(0).prints("app");
    }
}
