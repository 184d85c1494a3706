//! Tests that this release opens the data directories of all earlier releases.
//!
//! `data-RELEASE.hex` holds the files of a one-node cluster that was written by that release's binary.
//! Half of its data is in a snapshot, and the other half only in the journal. `data-RELEASE.txt` holds
//! that binary's replies. To record a release, add it to [`RELEASES`], and run:
//! ```text
//! FORMATS=write RECORD_WITH=path/to/paxos-node cargo test -p node --test node data_dirs
//! ```

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use api::status::NodeStatus;
use store::STORE_VERSION_NEWEST;
use store::resp::{Protocol, Reply};
use test_support::wait::blocking::{eventually, until};

use super::golden;
use crate::addresses::own_address;
use crate::processes::{self, Process};

/// Each release, with the store version that it writes.
const RELEASES: &[(&str, u32)] =
    &[("0.1.0", 1), ("0.2.0", 2), ("0.3.0", 3), ("0.4.0", 3), ("0.5.0", 4)];
const CLUSTER_UUID: &str = "0123456789abcdef0123456789abcdef";

/// A part of the data. Its user has the same name, and a password that repeats one digit.
struct Part {
    name: &'static str,
    digit: &'static str,
    password_digest: &'static str,
}

const PARTS: [Part; 2] = [
    Part {
        name: "snapshot",
        digit: "1",
        password_digest: "3138bb9bc78df27c473ecfd1410f7bd45ebac1f59cf3ff9cfe4db77aab7aedd3",
    },
    Part {
        name: "journal",
        digit: "2",
        password_digest: "4f2e8d65483c641648cdb374ae9d8abd368d269e4ddffe092a8237b8162cddd6",
    },
];

/// Pairs of commands that write a part and commands that read it. `@` stands for the part's name.
const CONTENTS: &[(&str, &str)] = &[
    ("SET @:text v PXAT 9999999999000; INCR @:n", "MGET @:text @:n; EXPIRETIME @:text; TTL @:n"),
    (
        "SET @:ttl v EX 999999999",
        r#"EVAL_RO "return redis.call('TTL', KEYS[1]) > 999000000" 1 @:ttl"#,
    ),
    (
        "HSET @:h a 1 b 2; HEXPIREAT @:h 9999999999 FIELDS 1 a",
        "HGETALL @:h; HEXPIRETIME @:h FIELDS 2 a b",
    ),
    ("RPUSH @:list a b c; LPOP @:list", "LRANGE @:list 0 -1"),
    (
        "SADD @:set b a; ZADD @:scores 1.5 a",
        "SMISMEMBER @:set a b c; ZRANGE @:scores 0 -1 WITHSCORES",
    ),
    (
        "XADD @:s 1 f v; XADD @:s 2 f w; XGROUP CREATE @:s g 0; XREADGROUP GROUP g c COUNT 1 STREAMS @:s >",
        "XRANGE @:s - +; XPENDING @:s g; XINFO GROUPS @:s",
    ),
    ("SELECT 7; SET @:other v; SELECT 0", "SELECT 7; GET @:other; SELECT 0"),
    (
        r#"SCRIPT LOAD "return '@'""#,
        r#"EVAL_RO "return redis.sha1hex(ARGV[1])" 0 "return '@'"; EVALSHA <reply> 0"#,
    ),
    (
        r##"FUNCTION LOAD "#!lua name=@\nredis.register_function('@', function() return 7 end)""##,
        "FCALL @ 0",
    ),
    // The result depends on the store version, so the replay must use the recorded one.
    (r#"EVAL "redis.call('SET', KEYS[1], type(redis.pcall('INFO')))" 1 @:info"#, "GET @:info"),
];

/// A node in a temporary directory.
struct Node {
    binary: PathBuf,
    dir: tempfile::TempDir,
    address: Ipv4Addr,
}

impl Node {
    fn new(binary: &Path) -> Node {
        let (dir, address) = (tempfile::tempdir().unwrap(), own_address());
        let settings = format!(
            "schema = 1\ncluster = 'old'\ncluster_uuid = '{CLUSTER_UUID}'\nid = 1\nname = 'n1'\n\
             data_dir = '{}/data'\n\
             [listen]\nclient = '{address}:7379'\npeer = '{address}:7380'\nhttp = '{address}:7381'\n\
             [security]\npeers = 'tls'\nclients = 'auth'\n\
             [behaviour]\nsegment_bytes = 4194304\ncommand_bytes_max = 1048576\n",
            dir.path().display()
        );
        fs::write(dir.path().join("node.toml"), settings).unwrap();
        Node { binary: binary.to_owned(), dir, address }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command.arg("--config").arg(self.dir.path().join("node.toml"));
        // On a machine whose clock is not synchronized, the node would wait 30 s for it.
        command.env("PAXOS_SYNCHRONIZED_IF", self.dir.path());
        command
    }

    /// Returns the command's output if it succeeds.
    fn run(&self, words: &[&str]) -> Option<String> {
        let output = self.command().args(words).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    }

    fn start(&self) -> Process {
        let mut process = processes::start(self.command(), self.dir.path().join("stderr"));
        until("the node serves", || {
            assert!(process.is_running(), "{}", process.stderr_log());
            self.run(&["admin", "user", "list"]).is_some()
        });
        process
    }

    fn status(&self) -> NodeStatus {
        serde_json::from_str(&self.run(&["get", "/status"]).unwrap()).unwrap()
    }

    /// Sends commands as the part's user. Returns a line with each command and its reply.
    fn call(&self, part: &Part, commands: impl Iterator<Item = &'static str>) -> String {
        let mut stream = TcpStream::connect((self.address, 7379)).unwrap();
        let login = format!("AUTH @ {}", part.digit.repeat(64));
        let (mut lines, mut previous) = (String::new(), String::new());
        for command in [&login[..]].into_iter().chain(commands.flat_map(|it| it.split("; "))) {
            let command = command.replace('@', part.name).replace("<reply>", &previous);
            stream.write_all(format!("{command}\r\n").as_bytes()).unwrap();
            let reply = read_reply(&mut stream);
            assert!(!reply.is_error(), "{command}: {reply:?}");
            if let Reply::Bulk(bytes) = &reply {
                previous = String::from_utf8_lossy(bytes).into_owned();
            }
            lines += &format!("{command} => {}\n", reply.to_bytes(Protocol::Resp2).escape_ascii());
        }
        lines
    }

    fn read_all(&self) -> String {
        PARTS.iter().map(|part| self.call(part, CONTENTS.iter().map(|(_, reads)| *reads))).collect()
    }
}

fn read_reply(stream: &mut TcpStream) -> Reply {
    let mut received = Vec::new();
    loop {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        received.extend(byte);
        if let Some(reply) = Reply::take(&mut &received[..]) {
            return reply;
        }
    }
}

fn record(release: &str, store_version: u32, binary: &Path) {
    let node = Node::new(binary);
    let address = node.address;
    let identity: serde_json::Value =
        serde_json::from_str(&node.run(&["format"]).unwrap()).unwrap();
    let members = format!(
        "schema = 1\ncluster_uuid = '{CLUSTER_UUID}'\nstore_version = {store_version}\n\
         [[member]]\nid = 1\nname = 'n1'\nrole = 'voter'\nincarnation = {}\npublic_key = {}\n\
         client = '{address}:7379'\npeer = '{address}:7380'\nhttp = '{address}:7381'\n",
        identity["incarnation"], identity["public_key"]
    );
    fs::write(node.dir.path().join("members.toml"), members).unwrap();
    let process = node.start();
    assert_eq!(node.status().version, release);
    for (revision, part) in PARTS.iter().enumerate() {
        let (revision, rules) = (revision.to_string(), format!("~{}:* +@all", part.name));
        node.run(&["admin", "user", "add", &revision, part.name, part.password_digest, &rules])
            .unwrap();
        node.call(part, CONTENTS.iter().map(|(writes, _)| *writes));
        if part.name == "snapshot" {
            let below = (node.status().applied_slot + 1).to_string();
            let is_written =
                || files_in(&node, "data/snapshots").iter().any(|it| !it.ends_with(".part"));
            until("the snapshot is written", || {
                node.run(&["admin", "snapshot", &below]).is_some() && is_written()
            });
        }
    }
    fs::write(golden::path(&format!("data-{release}.txt")), node.read_all()).unwrap();
    process.signal("TERM");
    assert_eq!(process.wait_for_exit().0, Some(0));
    let mut names =
        ["data", "data/journal", "data/snapshots"].map(|it| files_in(&node, it)).concat();
    names.push("members.toml".to_owned());
    let files = names.iter().map(|name| (&name[..], fs::read(node.dir.path().join(name)).unwrap()));
    fs::write(golden::path(&format!("data-{release}.hex")), golden::files(files)).unwrap();
}

/// Returns the regular files in one of the node's directories, as paths below [`Node::dir`].
fn files_in(node: &Node, dir: &str) -> Vec<String> {
    let entries = fs::read_dir(node.dir.path().join(dir)).unwrap().map(Result::unwrap);
    let files = entries.filter(|entry| entry.file_type().unwrap().is_file());
    files.map(|file| format!("{dir}/{}", file.file_name().display())).collect()
}

#[test]
fn data_directories_of_all_releases_open_and_reach_the_newest_store_version() {
    for &(release, store_version) in RELEASES {
        open_and_upgrade(release, store_version);
    }
}

fn open_and_upgrade(release: &str, store_version: u32) {
    let name = format!("data-{release}.hex");
    if golden::should_write(&name) {
        let binary = std::env::var_os("RECORD_WITH").expect("the path of that release's binary");
        record(release, store_version, Path::new(&binary));
    }
    let node = Node::new(Path::new(env!("CARGO_BIN_EXE_paxos-node")));
    for (name, bytes) in golden::read_files(&name) {
        let path = node.dir.path().join(name);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap()).unwrap();
        let mut file =
            fs::File::options().write(true).create_new(true).mode(0o600).open(path).unwrap();
        file.write_all(&bytes).unwrap();
    }
    let recorded = golden::read(&format!("data-{release}.txt"));

    let process = node.start();
    assert_eq!(node.status().configuration.store_version, store_version, "{release}");
    assert_eq!(node.read_all(), recorded, "{release}");
    let newest = STORE_VERSION_NEWEST.to_string();
    if store_version < STORE_VERSION_NEWEST {
        eventually("the store version is raised", || {
            node.run(&["admin", "member", "settings", "--store-version", &newest])
        });
    }
    until("it is on disk", || node.status().store_version_on_disk == STORE_VERSION_NEWEST);
    drop(process);
    let _process = node.start();
    assert_eq!(node.read_all(), recorded, "{release} with store version {newest}");
}
