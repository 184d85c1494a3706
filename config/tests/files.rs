//! Tests for valid and invalid presets and node files.

use config::{Behaviour, Election, Members, NodeConfig, PRESETS, preset, preset_names};

#[test]
fn every_preset_loads() {
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("presets");
    let files = std::fs::read_dir(&directory).unwrap().count();
    assert_eq!(files, PRESETS.len(), "the files in presets/ must match PRESETS");
    for name in preset_names() {
        let by_name = preset(name).unwrap_or_else(|problems| panic!("{problems}"));
        let path = directory.join(name).with_extension("toml");
        assert_eq!(preset(path.to_str().unwrap()).unwrap(), by_name);
    }
}

#[test]
fn default_preset_lists_every_default() {
    let text = PRESETS.iter().find(|(name, _)| *name == "default").unwrap().1;
    assert_eq!(preset("default").unwrap(), Behaviour::default());
    let written = text.parse::<toml::Table>().unwrap();
    let mut known = toml::Table::try_from(Behaviour::default()).unwrap();
    // This key is written only if it differs from its default.
    known.insert("history_hours".into(), (Behaviour::default().history_hours as i64).into());
    assert_eq!(written, known, "presets/default.toml documents every key");
}

#[test]
fn highest_id_takes_over_after_two_heartbeats() {
    let behaviour = preset("highest-id").unwrap();
    assert_eq!(behaviour.election, Election::HighestId);
    assert_eq!(behaviour.silence_ms, 2 * behaviour.heartbeat_ms);
    assert_eq!(behaviour.silence_jitter_ms, 0);
}

#[test]
fn other_presets_contain_only_overrides() {
    let default = toml::Table::try_from(Behaviour::default()).unwrap();
    for (name, text) in PRESETS.iter().filter(|(name, _)| *name != "default") {
        for (key, value) in text.parse::<toml::Table>().unwrap() {
            assert_ne!(
                default[&key], value,
                "{name}: {key} has the same value as in the default preset"
            );
        }
    }
}

#[test]
fn unknown_preset_suggests_the_closest_name() {
    insta::assert_snapshot!(preset("highestid").unwrap_err(), @r#"
    error: there is no preset highestid: the presets are default, wan, highest-id
     |
     = hint: did you mean `highest-id`?
    "#);
    insta::assert_snapshot!(preset("./none.toml").unwrap_err(), @"error: cannot read ./none.toml: No such file or directory (os error 2)");
}

#[test]
fn all_preset_errors_are_reported_together() {
    let text = "elecion = \"ballot\"\nheartbeat_ms = 0\nsilence_ms = \"150\"\nwindow_slots = -1\n";
    insta::assert_snapshot!(Behaviour::parse(text, "mine.toml").unwrap_err(), @r#"
    error: the preset has an unknown key `elecion`
     --> mine.toml:1:1
      |
    1 | elecion = "******"
      | ^^^^^^^
      |
      = hint: did you mean `election`?

    error: heartbeat_ms = 0 is out of range
     --> mine.toml:2:16
      |
    2 | heartbeat_ms = 0
      |                ^ 5 to 60000

    error: silence_ms must be an integer, not a string
     --> mine.toml:3:14
      |
    3 | silence_ms = "***"
      |              ^^^^^

    error: window_slots = -1 is out of range
     --> mine.toml:4:16
      |
    4 | window_slots = -1
      |                ^^ 1 to 65536
    "#);
}

#[test]
fn contradictory_values_are_reported() {
    let text = "heartbeat_ms = 50\nsilence_ms = 200\nphase1_max_ms = 100\nstalled_ms = 100\n\
                segment_bytes = 65536\n";
    insta::assert_snapshot!(Behaviour::parse(text, "mine.toml").unwrap_err(), @r"
    error: silence_ms = 200 is less than six heartbeats of 50 ms
     --> mine.toml:2:14
      |
    2 | silence_ms = 200
      |              ^^^
      |
      = hint: a few lost packets must not cause an election: use at least 300

    error: phase1_max_ms = 100 is below phase1_ms = 200
     --> mine.toml:3:17
      |
    3 | phase1_max_ms = 100
      |                 ^^^
      |
      = hint: the phase 1 timeout starts at phase1_ms and grows to phase1_max_ms: use 200 or more

    error: stalled_ms = 100 is below silence_ms = 200
     --> mine.toml:4:14
      |
    4 | stalled_ms = 100
      |              ^^^
      |
      = hint: a leader must not step down before the other nodes assume that it has failed: use 200 or more

    error: segment_bytes = 65536 is below two batches = 2097152
     --> mine.toml:5:17
      |
    5 | segment_bytes = 65536
      |                 ^^^^^
      |
      = hint: a segment must have room for its checkpoint and a batch: use 2097152 or more
    ");
    let text = "election = \"highest-id\"\n";
    insta::assert_snapshot!(Behaviour::parse(text, "mine.toml").unwrap_err(), @r#"
    error: silence_ms = 150, but election = "highest-id" needs exactly two heartbeats of 25 ms
    --> mine.toml
     = hint: silence_ms = 50
    "#);
}

const NODE: &str = r#"schema = 1
cluster = "demo"
cluster_uuid = "0123456789abcdef0123456789abcdef"
id = 1
name = "n1"
data_dir = "/var/lib/paxos"

[listen]
client = "127.0.0.1:6379"
peer = "127.0.0.1:7380"
http = "127.0.0.1:7381"
"#;

#[test]
fn minimal_node_file_gets_the_defaults() {
    let node = NodeConfig::parse(NODE, "node.toml").unwrap();
    assert_eq!(node.behaviour, Behaviour::default());
    assert_eq!(node.security.clients, config::ClientSecurity::Auth);
}

#[test]
fn all_node_file_errors_are_reported_together() {
    let text = NODE
        .replace("schema = 1", "schema = 2")
        .replace("\"/var/lib/paxos\"", "\"var/lib\"")
        .replace("127.0.0.1:7380", "localhost:7380")
        .replace("name = \"n1\"\n", "")
        + "[behavior]\nheartbeat_ms = 1\n[trace]\nstderr = \"yes\"\n";
    insta::assert_snapshot!(NodeConfig::parse(&text, "node.toml").unwrap_err(), @r#"
    error: node.toml has no name
    --> node.toml

    error: schema = 2 is newer than 1, the newest format that this release can read
     --> node.toml:1:10
      |
    1 | schema = 2
      |          ^
      |
      = hint: start the release that wrote this file, or a newer one

    error: data_dir has an invalid value
     --> node.toml:5:12
      |
    5 | data_dir = "*******"
      |            ^^^^^^^^^
      |
      = hint: use an absolute path, starting with `/`

    error: peer has an invalid value
     --> node.toml:9:8
      |
    9 | peer = "*********:****"
      |        ^^^^^^^^^^^^^^^^
      |
      = hint: use an IP address and a port, such as "127.0.0.1:6379"

    error: node.toml has an unknown key `behavior`
      --> node.toml:11:2
       |
    11 | [behavior]
       |  ^^^^^^^^
       |
       = hint: did you mean `behaviour`?

    error: stderr must be true or false, not a string
      --> node.toml:14:10
       |
    14 | stderr = "***"
       |          ^^^^^
    "#);
}

#[test]
fn insecure_and_invalid_node_settings_are_rejected() {
    let text = NODE
        .replace("127.0.0.1:6379", "0.0.0.0:6379")
        .replace("127.0.0.1:7380", "10.0.0.1:7380")
        .replace("127.0.0.1:7381", "0.0.0.0:6379")
        .replace("abcdef\"", "abcdeg\"")
        + "[security]\npeers = \"plain\"\nscrape_from = [\"10.0.0.0/40\"]\n";
    insta::assert_snapshot!(NodeConfig::parse(&text, "node.toml").unwrap_err(), @r#"
    error: cluster_uuid has an invalid value
     --> node.toml:3:16
      |
    3 | cluster_uuid = "********************************"
      |                ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^
      |
      = hint: use 32 lowercase hex digits

    error: listen.http and listen.client are both 0.0.0.0:6379
      --> node.toml:11:8
       |
    11 | http = "0.0.0.0:6379"
       |        ^^^^^^^^^^^^^^
       |
      ::: node.toml:9:10
       |
     9 | client = "0.0.0.0:6379"
       |          --------------
       |
       = hint: use a different port for each

    error: peers = "plain", but the peer address 10.0.0.1:7380 is not a loopback address
      --> node.toml:13:9
       |
    13 | peers = "plain"
       |         ^^^^^^^
       |
      ::: node.toml:10:8
       |
    10 | peer = "10.0.0.1:7380"
       |        ---------------
       |
       = hint: any process that can reach that port could join the cluster: set peers = "tls"

    error: scrape_from has an invalid value
      --> node.toml:14:16
       |
    14 | scrape_from = ["***********"]
       |                ^^^^^^^^^^^^^
       |
       = hint: invalid network: the prefix is longer than the address; use an address and a prefix, for example 10.0.0.0/8
    "#);
}

#[test]
fn password_in_a_file_is_not_echoed_pitfall_94() {
    let text = NODE.to_owned() + "[security]\npassword = \"hunter2\"\n";
    let output = NodeConfig::parse(&text, "node.toml").unwrap_err().to_string();
    assert!(output.contains("`password`") && !output.contains("hunter2"), "{output}");
}

#[test]
fn members_are_checked_against_each_other() {
    let member = |id: u32, incarnation: &str, port: u16| {
        format!(
            "[[member]]\nid = {id}\nname = \"n{id}\"\nrole = \"voter\"\nincarnation = \"{incarnation}\"\n\
             public_key = \"{}\"\npeer = \"10.0.0.1:{port}\"\nclient = \"10.0.0.1:{}\"\nhttp = \"x:0\"\n",
            "0a".repeat(32),
            port + 1
        )
    };
    let text = "schema = 1\ncluster_uuid = \"0123456789abcdef0123456789abcdef\"\n".to_owned()
        + &member(1, "00000000000000aa", 7380)
        + &member(1, "xyz", 7381);
    insta::assert_snapshot!(Members::parse(&text, "members.toml").unwrap_err(), @r#"
    error: http has an invalid value
      --> members.toml:11:8
       |
    11 | http = "*:*"
       |        ^^^^^
       |
       = hint: use a host and a port, such as "10.0.0.11:7380"

    error: `id` of n1 has a value that is already used
      --> members.toml:13:6
       |
    13 | id = 1
       |      ^
       |
      ::: members.toml:4:6
       |
     4 | id = 1
       |      - by n1
       |
       = hint: each member needs a different value

    error: `name` of n1 has a value that is already used
      --> members.toml:14:8
       |
    14 | name = "n1"
       |        ^^^^
       |
      ::: members.toml:5:8
       |
     5 | name = "n1"
       |        ---- by n1
       |
       = hint: each member needs a different value

    error: incarnation has an invalid value
      --> members.toml:16:15
       |
    16 | incarnation = "***"
       |               ^^^^^
       |
       = hint: use 16 lowercase hex digits; `paxos-node identity` prints the value

    error: `public_key` of n1 has a value that is already used
      --> members.toml:17:14
       |
    17 | public_key = "****************************************************************"
       |              ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^
       |
      ::: members.toml:8:14
       |
     8 | public_key = "****************************************************************"
       |              ------------------------------------------------------------------ by n1
       |
       = hint: each member needs a different value

    error: `peer` of n1 has a value that is already used
      --> members.toml:18:8
       |
    18 | peer = "10.0.0.1:7381"
       |        ^^^^^^^^^^^^^^^
       |
      ::: members.toml:10:10
       |
    10 | client = "10.0.0.1:7381"
       |          --------------- by n1
       |
       = hint: each member needs a different value

    error: http has an invalid value
      --> members.toml:20:8
       |
    20 | http = "*:*"
       |        ^^^^^
       |
       = hint: use a host and a port, such as "10.0.0.11:7380"
    "#);
    let none = "schema = 1\ncluster_uuid = \"0123456789abcdef0123456789abcdef\"\nmember = []\n";
    insta::assert_snapshot!(Members::parse(none, "members.toml").unwrap_err(), @r"
    error: the cluster has 0 voters
     --> members.toml:3:10
      |
    3 | member = []
      |          ^^
      |
      = hint: a cluster needs 1 to 9 voters
    ");
}
