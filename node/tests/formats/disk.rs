//! A node's on-disk formats: the journal, snapshots, the identity, and the small files alongside
//! them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use config::{Listen, Members, NodeConfig};
use faulty_disk::FaultyDisk;
use journal::{Disk, Entry, Journal, Options, Owner};
use node::consensus::RestoredState;
use node::disk::identity::{self, ClusterUuid, PREVIOUS_COUNT, Process};
use node::disk::log_writer::{Append, Appender};
use node::disk::{first_members, lockout, skipped};
use node::loading::{LoadParams, load};
use node::log::order::{BatchName, Order, ProcessId};
use node::snapshot::{Done, Files, SnapshotTask, load_newest};
use node::wire::{self, JournalRecord, PeerDisk, RECORD_VERSION};
use paxos::{Ballot, Configuration, NodeId, Position, Record, Slot, Value};
use store::resp::gateway::{ChunkId, SessionId};
use store::{Applying, Store};

use super::golden;
use super::samples::{a_configuration, ballot, one_of_each_record, user_changes};

fn encode(record: &Record) -> Vec<u8> {
    wire::encode_records(std::slice::from_ref(record), &[]).to_vec()
}

#[test]
fn records_keep_their_format() {
    let name = format!("record-{RECORD_VERSION}.hex");
    let expected = one_of_each_record(a_configuration());
    let current = expected.iter().map(|(name, record)| (*name, encode(record)));
    golden::check(&name, "RECORD_VERSION in node/src/wire/record.rs", &golden::lines(current));
    for ((name, mut bytes), (_, expected)) in golden::read_lines(&name).into_iter().zip(expected) {
        let decoded = wire::decode_records(&bytes);
        assert_eq!(decoded, Ok(vec![JournalRecord::Log(expected)]), "{name}");
        bytes[0] = RECORD_VERSION + 1;
        let error = wire::decode_records(&bytes).expect_err("a newer version").to_string();
        assert!(error.contains(&format!("is newer than {RECORD_VERSION}")), "{name}: {error}");
    }
}

#[test]
fn confirmed_hash_keeps_its_format() {
    let name = format!("confirmed-{RECORD_VERSION}.hex");
    let record = JournalRecord::Confirmed { slot: Slot(4), hash: (0xfeed << 64) + 7 };
    let mut bytes = Vec::new();
    record.encode(&mut bytes);
    let current = golden::lines([("confirmed", bytes)]);
    golden::check(&name, "RECORD_VERSION in node/src/wire/record.rs", &current);
    assert_eq!(wire::decode_records(&golden::read_lines(&name)[0].1), Ok(vec![record]));
}

/// An example of what a node stores about another node's disk, in this case n2's.
const PEER_DISK: PeerDisk = PeerDisk {
    node: NodeId(2),
    incarnation: 0x0123_4567_89ab_cdef,
    starts: 7,
    process: 0xfeed,
    promised: Ballot { configuration: 1, round: 7, node: NodeId(2) },
    last_slot: Slot(12),
};

const OWNER: Owner = Owner {
    cluster: 0x0011_2233_4455_6677_8899_aabb_ccdd_eeff_u128.to_be_bytes(),
    node: 3,
    incarnation: 0xabcd,
};

const OPTIONS: Options = Options {
    segment_bytes: 16 << 10,
    reserve_bytes: 16 << 10,
    group_bytes_max: 64 << 10,
    keep_free_bytes: 0,
    keeps_trimmed: false,
};

/// A record that fills a third of a segment. It is mostly zeros, which the golden files omit.
fn large(slot: u64) -> Record {
    let id = paxos::BatchId { incarnation: 5, counter: slot };
    let value = Value::Batch { id, payload: Bytes::from(vec![0; 5_000]) };
    Record::Accepted { slot: Slot(slot), ballot: ballot(7), value }
}

fn checkpoint() -> Vec<Record> {
    vec![
        Record::Promised(ballot(7)),
        Record::TrimmedBelow(Slot(4)),
        Record::Configuration(a_configuration()),
    ]
}

/// Returns a journal that has written three segments, with every kind of record. The first segment
/// has been deleted.
fn a_journal(disk: FaultyDisk) -> FaultyDisk {
    let journal = Journal::create(Arc::new(disk.clone()), OPTIONS, &[]).unwrap();
    let mut appender = Appender::new(journal);
    let small = one_of_each_record(a_configuration()).into_iter().map(|(_, record)| record);
    let groups = [small.collect::<Vec<_>>()].into_iter();
    // After the last group of records, the log is trimmed, so the first segment is deleted.
    let large = (5..10).map(|slot| (vec![large(slot)], (slot == 9).then_some(7)));
    let groups = groups.map(|records| (records, None)).chain(large);
    for (index, (records, trim_below)) in groups.enumerate() {
        appender.enqueue(Append {
            records: records.into_iter().map(JournalRecord::Log).collect(),
            checkpoint: wire::encode_records(&checkpoint(), &[PEER_DISK]),
            position: Position(index as u64 + 1),
            must_write: false,
            trim_below,
        });
        appender.append_waiting().unwrap();
        assert!(appender.sync().unwrap());
        appender.settle().unwrap();
    }
    appender.run_idle_work().unwrap();
    disk
}

fn segments(disk: &FaultyDisk) -> Vec<(String, Vec<u8>)> {
    let mut names = disk.list().unwrap();
    names.retain(|name| name.starts_with("segment-"));
    names.sort();
    names.into_iter().map(|name| (name.clone(), disk.contents(&name))).collect()
}

/// Returns a disk that holds these files, already fsynced.
fn disk_with(files: &[(String, Vec<u8>)]) -> FaultyDisk {
    let disk = FaultyDisk::new(2);
    for (name, bytes) in files {
        let file = disk.create(name).unwrap();
        file.write_at(0, bytes).unwrap();
        file.sync_data().unwrap();
    }
    disk.sync_dir().unwrap();
    disk
}

#[test]
fn journal_segments_keep_their_format() {
    let current = segments(&a_journal(FaultyDisk::new(1)));
    assert_eq!(current.len(), 2, "one segment must be full, and one in use");
    let version = u32::from_le_bytes(current[0].1[8..12].try_into().unwrap());
    let name = format!("journal-{version}-{RECORD_VERSION}.hex");
    let text = golden::files(current.iter().map(|(name, bytes)| (&name[..], bytes.clone())));
    golden::check(&name, "VERSION in node/journal/src/segment.rs", &text);

    let golden_data = disk_with(&golden::read_files(&name)).owned_by(OWNER);
    let mut checkpoints = Vec::new();
    let mut records = Vec::new();
    let found = Journal::open(Arc::new(golden_data.clone()), OPTIONS, &mut |entry| {
        match entry {
            Entry::Checkpoint(bytes) => {
                let mut checkpoint = wire::decode_records(bytes)?;
                assert_eq!(checkpoint.pop(), Some(JournalRecord::PeerDisk(PEER_DISK)));
                checkpoints.push(
                    checkpoint.into_iter().filter_map(JournalRecord::log).collect::<Vec<_>>(),
                );
            }
            Entry::Record { label, bytes } => {
                let record = wire::decode_records(bytes)?.remove(0);
                let record = record.log().expect("a log record");
                assert_eq!(record.slot(), Some(Slot(label)));
                records.push(record);
            }
        }
        Ok(())
    });
    let (mut journal, summary) = found.unwrap();
    assert_eq!(checkpoints, [checkpoint(), checkpoint()]);
    let first = records[0].slot().expect("a slot's record").0;
    assert_eq!(records, (first..10).map(large).collect::<Vec<_>>());
    assert!(first > 5 && summary.truncated_at.is_none(), "from slot {first}, {summary:?}");
    // New records can be appended to this journal.
    let bytes = encode(&large(10));
    journal.append(journal::Group { records: &[(10, &bytes)], checkpoint: &[] }).unwrap();
    journal.sync().unwrap();
}

/// Release 0.2 ignores the header bytes that identify a segment's owner. To stay readable by 0.2, a
/// segment with an owner must differ only in those bytes.
#[test]
fn segment_owner_keeps_its_format() {
    let (_, mut owned) = segments(&a_journal(FaultyDisk::new(1).owned_by(OWNER))).remove(0);
    assert_eq!(
        golden::hex(&owned[60..88]),
        "00112233445566778899aabbccddeeff03000000cdab000000000000"
    );
    owned[60..88].fill(0);
    assert!(owned == segments(&a_journal(FaultyDisk::new(1)))[0].1);
}

fn an_order() -> Order {
    let (mut order, process) = (Order::default(), ProcessId { start: 7, nonce: 0xfeed });
    assert!(order.enter(ballot(7)));
    assert!(order.take(BatchName { node: NodeId(2), process, number: 0 }));
    order
}

const CHUNK: ChunkId = ChunkId { session: SessionId(0x0102), number: 3 };

/// Returns a store with every kind of content: a plain key, a key with a TTL, a hash, a session, a
/// user, and the slots in which keys were last changed (needed for `WATCH`).
pub(super) fn a_store() -> Store {
    let mut store = Store::new();
    store.set_version(store::STORE_VERSION_NEWEST);
    let commands: [&[&[u8]]; 3] = [
        &[b"SET", b"plain", b"value"],
        &[b"SET", b"short-lived", b"\x00\xff", b"PXAT", b"99999999999"],
        &[b"HSET", b"hash", b"field", b"value", b"other", b""],
    ];
    for (index, argv) in commands.iter().enumerate() {
        let applying = Applying { slot: index as u64 + 1, time_ms: 1_000, seed: 0 };
        let reply = store.apply(applying, argv);
        assert!(!reply.is_error(), "{reply:?}");
    }
    let applying = Applying { slot: 5, time_ms: 1_000, seed: 0 };
    store.open_session(CHUNK.session, store::UserId::OPEN).unwrap();
    store.note_executed_chunk(CHUNK, store::UserId::OPEN);
    store.apply_users_request(applying, user_changes()[0].as_command()).unwrap();
    store
}

/// Returns the content of a snapshot file, as the current code writes it.
pub(super) fn a_snapshot(store: &Store, below: Slot, configuration: Configuration) -> Vec<u8> {
    let disk = FaultyDisk::new(1);
    let mut files = Files::new(Arc::new(disk.clone()));
    let done = files.work(SnapshotTask::write(RestoredState {
        below,
        configuration,
        order: an_order(),
        store: store.clone(),
    }));
    assert!(matches!(done, Some(Done::Written { .. })));
    disk.contents(SNAPSHOT)
}

const SNAPSHOT: &str = "snapshot-00000000000000000005";

#[test]
fn snapshot_files_keep_their_format() {
    let (mut store, below, configuration) = (a_store(), Slot(5), a_configuration());
    store.set_version(configuration.store_version);
    let current = a_snapshot(&store, below, configuration.clone());
    // The file version follows a 9-byte frame header.
    let name = format!("snapshot-{}.hex", current[9]);
    let place = "VERSION in node/src/snapshot/file.rs";
    golden::check(&name, place, &golden::files([(SNAPSHOT, current)]));

    let loaded = load_newest(&disk_with(&golden::read_files(&name))).unwrap().newest.unwrap();
    assert_eq!((loaded.below, &loaded.configuration), (below, &configuration));
    assert_eq!(loaded.store.version(), 6);
    assert_eq!(loaded.store.state_hash(), store.state_hash());
    assert_eq!(loaded.order, an_order());
    assert!(!loaded.store.accepts_chunk(CHUNK));
    assert!(loaded.store.accepts_chunk(ChunkId { number: 4, ..CHUNK }));
}

/// The files use formats that are too old for this release. The node must report the outdated
/// format, and must neither treat the files as corrupt nor modify them.
#[test]
fn older_journal_and_snapshot_are_rejected_and_not_changed() {
    for (journal, snapshots, words) in [
        (golden::read_files("older-journal.hex"), vec![], "format version 1, but"),
        (vec![], golden::read_files("older-snapshot.hex"), "file version 1 is older than"),
    ] {
        let disks = [disk_with(&journal), disk_with(&snapshots)];
        let origin = LoadParams {
            name: "n1".to_owned(),
            journal: Arc::new(disks[0].clone()),
            snapshots: Arc::new(disks[1].clone()),
            options: OPTIONS,
            initial: a_configuration(),
            settings: paxos::Settings::new(NodeId(1), 7, 0),
            granted_us: 0,
            behaviour: config::Behaviour::default(),
            process: ProcessId { start: 2, nonce: 7 },
            skipped: Vec::new(),
        };
        let now = paxos::Now { mono_us: 1, wall_ms: 1 };
        let error =
            format!("{:#}", load(origin, now, &mut |_| {}).err().expect("loading should fail"));
        for words in [words, "othing was changed", "Start the release that wrote it"] {
            assert!(error.contains(words), "`{words}` is missing: {error}");
        }
        for (disk, files) in disks.iter().zip([journal, snapshots]) {
            assert_eq!(disk.list().unwrap().len(), files.len());
            assert!(files.iter().all(|(name, bytes)| disk.contents(name) == *bytes));
        }
    }
}

fn config(data_dir: &Path) -> NodeConfig {
    let address = "127.0.0.1:7380".parse().unwrap();
    NodeConfig::new(
        "00112233445566778899aabbccddeeff",
        3,
        data_dir.to_owned(),
        Listen::new(address, address, address),
    )
}

/// Replaces each random value (at least 16 hex digits) in the text with `…`.
fn mask_random_values(text: &str) -> String {
    let words = text.split_inclusive(|c: char| !c.is_ascii_hexdigit());
    let shown = words.map(|word| match word.trim_end_matches(|c: char| !c.is_ascii_hexdigit()) {
        digits if digits.len() >= 16 => word.replace(digits, "…"),
        _ => word.to_owned(),
    });
    shown.collect()
}

/// The golden file holds the identity of a node that does not exist, so its key is not a secret.
#[test]
fn identity_file_keeps_its_format() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    identity::format(&config(&data_dir)).unwrap();
    let path = data_dir.join("identity");
    let fresh = fs::read_to_string(&path).unwrap();
    let name = "identity-1.txt";
    assert!(fresh.starts_with(r#"{"schema":1,"#), "{fresh}");
    if golden::should_write(name) {
        fs::write(golden::path(name), &fresh).unwrap();
    }
    let golden_data = golden::read(name);
    assert_eq!(
        mask_random_values(&fresh),
        mask_random_values(&golden_data),
        "`format` writes a different identity file under the same version: raise SCHEMA in \
         node/src/disk/identity.rs, and keep the code that reads the old version"
    );

    fs::write(&path, &golden_data).unwrap();
    let loaded = identity::load(&config(&data_dir)).unwrap();
    let public = serde_json::to_value(loaded.public()).unwrap();
    let stored = golden_data.lines().next().unwrap();
    let stored = serde_json::from_str::<serde_json::Value>(stored).unwrap();
    for field in ["id", "cluster_uuid", "incarnation", "public_key"] {
        assert_eq!(public[field], stored[field], "{field}");
    }
    assert_eq!(loaded.id, NodeId(3));
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn starts_file_keeps_its_format() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("starts");
    fs::write(&path, [0; 2 * 4096]).unwrap();
    let mut previous = [0; PREVIOUS_COUNT];
    (previous[0], previous[1]) = (0xbeef, 0xcafe);
    let last = Process { starts: 5, nonce: 0xfeed, previous };
    identity::persist_start_count(directory.path(), OWNER, &last).unwrap();
    let current = golden::files([("starts", fs::read(&path).unwrap())]);
    golden::check("starts-2-owned.hex", "STARTS_VERSION in node/src/disk/identity.rs", &current);

    for name in ["starts-2.hex", "starts-2-owned.hex"] {
        fs::write(&path, &golden::read_files(name)[0].1).unwrap();
        let next = identity::next_process(directory.path(), OWNER).unwrap();
        assert_eq!(
            (next.starts, next.ancestor(5), next.ancestor(4)),
            (6, Some(0xfeed), Some(0xbeef))
        );
    }
}

/// Checks that a file from another release is rejected. The error must name the file and its
/// version, and say which release to start.
fn assert_rejected(error: &impl std::fmt::Display, path: &Path, versions: &str) {
    let error = error.to_string();
    let path = path.display().to_string();
    for words in [&path[..], versions, "nothing was changed", "Start the release that wrote it"] {
        assert!(error.contains(words), "`{words}` is missing: {error}");
    }
}

#[test]
fn tombstone_file_keeps_its_format() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("tombstone");
    lockout::mark_removed(directory.path(), 7).unwrap();
    let current = fs::read_to_string(&path).unwrap();
    golden::check("tombstone-2.txt", "TOMBSTONE in node/src/disk/lockout.rs", &current);
    let error =
        lockout::ensure_not_removed_or_diverged(directory.path(), "n3").unwrap_err().to_string();
    assert!(error.contains("removed by configuration 7. It will not start again"), "{error}");
    let newer = current.replace("version 2", "version 3");
    fs::write(&path, &newer).unwrap();
    let error = lockout::ensure_not_removed_or_diverged(directory.path(), "n3").unwrap_err();
    assert_rejected(&error, &path, "has version 3, but");
    assert_eq!(fs::read_to_string(&path).unwrap(), newer);
}

#[test]
fn divergence_file_keeps_its_format() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("outvoted");
    let check_start = || lockout::ensure_not_removed_or_diverged(directory.path(), "n3");
    check_start().expect("the node has not diverged yet");
    let diverged = lockout::Diverged {
        release: "0123456789ab".to_owned(),
        confirmed: Slot(60),
        contradiction: "behind slot 64 the nodes differ".to_owned(),
    };
    diverged.write(directory.path()).unwrap();
    let current = fs::read_to_string(&path).unwrap();
    golden::check("outvoted-1.txt", "DIVERGED in node/src/disk/lockout.rs", &current);
    fs::write(&path, golden::read("outvoted-1.txt")).unwrap();
    assert_eq!(lockout::ensure_may_start(directory.path(), "n3").unwrap(), Some(diverged));
    let error = check_start().unwrap_err().to_string();
    for words in
        ["differs from the data of the other members: behind slot 64", "paxosctl member replace n3"]
    {
        assert!(error.contains(words), "{error}");
    }
    let newer = current.replace("version 1", "version 3");
    fs::write(&path, &newer).unwrap();
    assert_rejected(&check_start().unwrap_err(), &path, "has version 3, but");
    assert_eq!(fs::read_to_string(&path).unwrap(), newer);
}

#[test]
fn fence_keeps_its_format() {
    let directory = tempfile::tempdir().unwrap();
    let error = lockout::fence(directory.path(), "n3", "n2 says: it lacks a vote").to_string();
    let current = fs::read_to_string(directory.path().join("outvoted")).unwrap();
    golden::check("outvoted-2.txt", "FENCED in node/src/disk/lockout.rs", &current);
    assert_eq!(lockout::ensure_may_start(directory.path(), "n3").unwrap_err().to_string(), error);
}

#[test]
fn first_members_keep_their_format() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("members.toml");
    fs::write(&path, golden::read("members-1.toml")).unwrap();
    let members = first_members::read(directory.path(), OWNER).unwrap();
    first_members::write(directory.path(), OWNER, &members).unwrap();
    let current = fs::read_to_string(&path).unwrap();
    golden::check("members-1-owned.toml", "the schema of members.toml", &current);
    assert_eq!(Members::load(&path).unwrap(), members);
}

#[test]
fn skipped_file_keeps_its_format() {
    let directory = tempfile::tempdir().unwrap();
    let (path, cluster) = (directory.path().join("skipped"), ClusterUuid(OWNER.cluster));
    let positions = ["4711.2.1.30.0", "4712.3.5.0.9"].map(|text| text.parse().unwrap());
    for position in positions {
        skipped::add(directory.path(), cluster, position).unwrap();
    }
    let current = fs::read_to_string(&path).unwrap();
    golden::check("skipped-1-owned.txt", "SKIPPED in node/src/disk/skipped.rs", &current);
    for text in [&current, &golden::read("skipped-1.txt")] {
        fs::write(&path, text).unwrap();
        assert_eq!(skipped::read(directory.path(), cluster).unwrap(), positions);
    }
    // Simulate release 0.2 after a rollback: it adds a skipped request to the file without updating
    // the checksum.
    fs::write(&path, current.replacen('\n', " 5000.1.1.1.0\n", 1)).unwrap();
    assert_eq!(skipped::read(directory.path(), cluster).unwrap().len(), 3);
}

#[test]
fn longest_lease_file_keeps_its_format() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("longest_lease_us");
    let longest =
        |lease_us| node::disk::longest_lease::longest_lease_us(directory.path(), lease_us);
    assert_eq!(longest(100_000).unwrap(), 100_000);
    let current = fs::read_to_string(&path).unwrap();
    golden::check(
        "longest_lease_us-2.txt",
        "LONGEST_LEASE in node/src/disk/longest_lease.rs",
        &current,
    );
    assert_eq!(longest(50_000).unwrap(), 100_000);
    fs::write(&path, current.replace("version 2", "version 1")).unwrap();
    assert_rejected(&longest(200_000).unwrap_err(), &path, "has version 1, but");
    let newer = current.replace("version 2", "version 3");
    fs::write(&path, &newer).unwrap();
    assert_rejected(&longest(200_000).unwrap_err(), &path, "has version 3, but");
    assert_eq!(fs::read_to_string(&path).unwrap(), newer);
}

/// This test only reads the golden settings files. It does not compare them with the files that
/// `paxosctl` currently writes, because those may have additional keys.
#[test]
fn settings_files_keep_their_format() {
    let text = golden::read("node-1.toml");
    let node = NodeConfig::parse(&text, "node-1.toml").unwrap_or_else(|found| panic!("{found}"));
    assert_eq!((node.schema, node.id, &node.name[..]), (1, 2, "n2"));
    assert_eq!(node.data_dir, Path::new("/var/lib/paxos/n2"));
    assert_eq!(node.listen.peer, "10.0.0.2:7380".parse().unwrap());
    assert_eq!(node.security.clients, config::ClientSecurity::Auth);
    assert_eq!(node.behaviour.heartbeat_ms, 20);
    let newer = text.replace("schema = 1", "schema = 2");
    let assert_schema_rejected = |error: String, file: &str| {
        for words in [file, "schema = 2 is newer than 1", "start the release that wrote this file"]
        {
            assert!(error.contains(words), "`{words}` is missing: {error}");
        }
    };
    assert_schema_rejected(
        NodeConfig::parse(&newer, "node.toml").unwrap_err().to_string(),
        "node.toml",
    );

    let text = golden::read("members-1.toml");
    let members = Members::parse(&text, "members-1.toml").unwrap_or_else(|found| panic!("{found}"));
    assert_eq!(members.cluster_uuid, "00112233445566778899aabbccddeeff");
    let ids: Vec<u32> = members.members.iter().map(|member| member.id).collect();
    assert_eq!(ids, [1, 2, 3]);
    assert_eq!(members.members[2].peer, "10.0.0.3:7380");
    assert_eq!(members.members[2].role, config::Role::Learner);
    let newer = members.to_toml().replace("schema = 1", "schema = 2");
    assert_schema_rejected(
        Members::parse(&newer, "members.toml").unwrap_err().to_string(),
        "members.toml",
    );
    let again = Members::parse(&members.to_toml(), "written today");
    assert_eq!(again.unwrap_or_else(|found| panic!("{found}")), members);
}

/// A rollback leaves `access.toml` in place, and the previous release rejects unknown keys, so this
/// release must not write a new key by default.
#[test]
fn access_file_gets_no_new_key_unless_the_inventory_changes() {
    let mut node = config(Path::new("/data"));
    let (certificate, key) = ("PEM".to_owned(), "PEM".to_owned());
    node.tls = Some(config::ClientTls { allow_plain: false, certificate, key });
    assert_eq!(
        config::split_node_toml(&node.to_toml()).1,
        "clients = \"auth\"\nscrape_from = []\n\n\
         [tls]\nallow_plain = false\ncertificate = \"PEM\"\nkey = \"PEM\"\n",
        "the previous release would fail to start after a rollback: omit a new key when it has its \
         default value"
    );
    assert_eq!(
        config::RELOADED_BELOW,
        "# The node reloads the next settings without a restart. If none follow, access.toml has them.",
        "other releases find access.toml by this line: do not change it"
    );
}
