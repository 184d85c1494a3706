//! Follows the advice that `import` gives for each form of Redis's files.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use ctl::local::spawn_child;
use tempfile::TempDir;
use test_support::wait::blocking::eventually;

use super::servers::{Cluster, INSTALLED, Redis};
use crate::inventory::paxosctl;
use crate::lab_harness::CommandOutput;
use crate::make_target::checkout;

fn shell(directory: &Path, line: &str) -> String {
    let output = Command::new("sh").args(["-c", line]).current_dir(directory).output();
    CommandOutput::of(output.unwrap()).expect(0).stdout
}

/// Returns the data directory of a server whose last writes are only in its incremental AOF file.
fn data_directory(server: &str, options: &str) -> Option<TempDir> {
    let redis = Redis::start(server, &format!("--appendonly yes --appendfsync always {options}"))?;
    redis.call("MSET deleted 1 kept 1\nSAVE\nBGREWRITEAOF");
    eventually("the rewrite ends", || {
        redis.call("INFO persistence").contains("aof_rewrite_in_progress:0").then_some(())
    });
    redis.call("DEL deleted\nRPUSH jobs a b");
    Some(redis.into_directory())
}

/// Passes `path` to `import`, runs the commands that it advises for a server with `settings`, and
/// checks that the cluster gets all writes and that no file in `data` changes.
fn follow_advice(cluster: &Cluster, server: &str, data: &Path, path: &str, settings: &str) {
    let checksums = || shell(data, "find . -type f -exec cksum {} + | sort");
    let (before, temporary) = (checksums(), TempDir::new().unwrap());
    let mut import = cluster.command(&["import", path]);
    let output = import.current_dir(data).env("TMPDIR", temporary.path()).output();
    let advice = CommandOutput::of(output.unwrap()).expect(2).stderr;
    let command_after = |text: &str| {
        let (_, rest) = advice.split_once(text).unwrap_or_else(|| panic!("{path}: {advice}"));
        rest.split('`').next().unwrap()
    };
    let mut load = Command::new("sh");
    // With `exec`, the server is the process that the test kills.
    let line = command_after(&format!("{settings}, run `"));
    load.args(["-c", &line.replace("redis-server", "exec redis-server")]).stdout(Stdio::null());
    let binaries = checkout().join(format!("target/servers/{server}/bin"));
    load.env("PATH", format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap()));
    let _server = spawn_child(load).unwrap();

    let url = command_after("has loaded, run `").rsplit(' ').next().unwrap().trim_matches('\'');
    let socket = url.strip_prefix("unix://").unwrap();
    eventually("the copy has loaded", || {
        UnixStream::connect(socket).ok()?;
        shell(data, &format!("redis-cli -s {socket} PING")).starts_with("PONG").then_some(())
    });
    cluster.ctl(&["import", url]).expect(0);
    let found = cluster.call("DBSIZE\nGET kept\nLRANGE jobs 0 -1\nFLUSHALL");
    assert_eq!(found, "2 1 a b OK", "{path}");
    assert_eq!(checksums(), before, "{path}");
}

const WITH_AOF: &str = "`appendonly yes`";

#[test]
fn advice_for_each_part_of_a_data_directory_imports_all_writes() {
    let (Some(data), cluster) = (data_directory(INSTALLED, ""), Cluster::start(1)) else { return };
    for path in [
        ".",
        "dump.rdb",
        "appendonlydir",
        "appendonlydir/appendonly.aof.manifest",
        "appendonlydir/appendonly.aof.2.base.rdb",
        "appendonlydir/appendonly.aof.2.incr.aof",
    ] {
        follow_advice(&cluster, INSTALLED, data.path(), path, WITH_AOF);
    }
    let options = "--appenddirname log's --appendfilename a$b --aof-use-rdb-preamble no";
    let Some(other) = data_directory("valkey-9", options) else { return };
    follow_advice(&cluster, "valkey-9", other.path(), "log's/a$b.2.base.aof", WITH_AOF);
    shell(other.path(), &format!("cp -R {}/appendonlydir .", data.path().display()));
    let settings = "`appenddirname log's` and `appendfilename a$b`";
    follow_advice(&cluster, "valkey-9", other.path(), ".", settings);
}

#[test]
fn advice_for_a_single_aof_or_an_rdb_file_imports_all_writes() {
    let cluster = Cluster::start(1);
    for preamble in ["yes", "no"] {
        let options = format!("--aof-use-rdb-preamble {preamble} --rdbchecksum no");
        let Some(data) = data_directory(INSTALLED, &options) else { return };
        // Before Redis 7, both parts were in one file, and a header field had another name.
        let join = r"cat appendonlydir/*.2.base.* appendonlydir/*.2.incr.aof |
            LC_ALL=C sed 's/\x08aof-base/\x0caof-preamble/' > old.aof && rm -r appendonlydir";
        shell(data.path(), join);
        let path = if preamble == "yes" { "old.aof" } else { "dump.rdb" };
        follow_advice(&cluster, INSTALLED, data.path(), path, WITH_AOF);
    }

    let redis = Redis::start(INSTALLED, "--appendonly yes").unwrap();
    redis
        .call("MSET deleted 1 kept 1\nCONFIG SET appendonly no\nDEL deleted\nRPUSH jobs a b\nSAVE");
    follow_advice(&cluster, INSTALLED, redis.directory.path(), "dump.rdb", "`appendonly no`");
}

#[test]
fn files_with_only_some_writes_get_no_command_to_load_them() {
    let (Some(data), cluster) = (data_directory(INSTALLED, ""), Cluster::start(1)) else { return };
    let data = data.path();
    let prepare = "mkdir lone && cp appendonlydir/*.2.* lone && cp lone/*.rdb lone/renamed && \
                   tar -czf lone/all.tar.gz appendonlydir";
    shell(data, prepare);
    let check = |mut command: Command, advice: &str| {
        let output = CommandOutput::of(command.current_dir(data).output().unwrap());
        output.expect(2).prints(advice).never_prints("--dir");
    };
    for path in ["lone", "lone/renamed", "lone/appendonly.aof.2.incr.aof"] {
        check(cluster.command(&["import", path]), "the directory with all its AOF files");
    }
    check(cluster.command(&["import", "lone/all.tar.gz"]), "unpack all its files");
    for path in ["dump.rdb", "lone/renamed", "lone/appendonly.aof.2.incr.aof"] {
        let mut import = cluster.command(&["import", "-"]);
        import.stdin(fs::File::open(data.join(path)).unwrap());
        check(import, "pass that directory");
    }

    let inventory = data.join("mine.toml");
    fs::write(&inventory, paxosctl(&["init", "127.0.0.1:1"]).expect(0).stdout).unwrap();
    let restore = ["-i", inventory.to_str().unwrap(), "restore", data.to_str().unwrap()];
    paxosctl(&restore).expect(2).prints("--appendonly yes").never_prints("corrupt");
}
