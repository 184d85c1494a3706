//! Tests of the identity file and the start counter.

use config::Listen;

use super::*;

fn config(data_dir: PathBuf) -> NodeConfig {
    let address = "127.0.0.1:7380".parse().expect("address");
    NodeConfig::new(
        "00112233-4455-6677-8899-AABBCCDDEEFF",
        3,
        data_dir,
        Listen::new(address, address, address),
    )
}

fn fresh() -> (tempfile::TempDir, NodeConfig) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let config = config(dir.path().join("deep/data"));
    (dir, config)
}

fn owner(data_dir: &Path) -> Owner {
    load(&config(data_dir.to_owned())).expect("an identity").owner()
}

/// Increments the on-disk start counter, as a real node does after loading its data.
fn begin_process(data_dir: &Path) -> Result<Process> {
    let process = next_process(data_dir, owner(data_dir))?;
    persist_start_count(data_dir, owner(data_dir), &process)?;
    Ok(process)
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("metadata").mode() & 0o7777
}

#[test]
fn formatted_identity_can_be_loaded() {
    let (_dir, config) = fresh();
    let public = format(&config).expect("format");
    let identity = load(&config).expect("load");
    assert_eq!(identity.public(), public);
    assert_eq!(public.id, 3);
    assert_eq!(public.cluster_uuid, "00112233445566778899aabbccddeeff");
    assert_eq!((public.incarnation.len(), public.public_key.len()), (16, 64));
    assert_eq!(mode(&config.data_dir), 0o700);
    assert_eq!(mode(&config.data_dir.join(IDENTITY)), 0o600);
    assert_eq!(mode(&config.data_dir.join(STARTS)), 0o600);
    let json = serde_json::to_string(&public).expect("JSON");
    assert_eq!(serde_json::from_str::<Public>(&json).expect("JSON"), public);
}

/// Debug output and the public identity must not contain the private key.
#[test]
fn the_private_key_is_not_shown() {
    let (_dir, config) = fresh();
    let public = format(&config).expect("format");
    let identity = load(&config).expect("load");
    let secret = hex::encode(&identity.key.pkcs8[16..48]);
    for shown in [format!("{identity:?}"), format!("{public:?}"), format!("{:?}", identity.key)] {
        assert!(!shown.contains(&secret), "{shown}");
    }
}

/// PITFALLS 8 and 27: two data directories are formatted on one machine with the same id. They must
/// get different incarnations and keys.
#[test]
fn each_format_creates_a_new_incarnation_and_key() {
    let ((_one, one), (_two, two)) = (fresh(), fresh());
    let (one, two) = (format(&one).expect("format"), format(&two).expect("format"));
    assert_ne!(one.incarnation, two.incarnation);
    assert_ne!(one.public_key, two.public_key);
}

#[test]
fn a_directory_is_formatted_once() {
    let (_dir, config) = fresh();
    format(&config).expect("format");
    let before = fs::read(config.data_dir.join(IDENTITY)).expect("read");
    let error = format(&config).expect_err("a second time").to_string();
    assert!(error.contains("already contains") && error.contains("formatted only once"), "{error}");
    assert_eq!(fs::read(config.data_dir.join(IDENTITY)).expect("read"), before);
}

/// `format` must reject a directory that contains even a single file from a previous node.
#[test]
fn directory_with_files_of_an_earlier_node_is_rejected() {
    for name in ["journal", "00000001.segment", "snapshots", STARTS, "identity", "unknown"] {
        let (_dir, config) = fresh();
        fs::create_dir_all(&config.data_dir).expect("create");
        fs::write(config.data_dir.join(name), "").expect("write");
        let error = format(&config).expect_err("rejected");
        assert!(error.to_string().contains(&format!("already contains `{name}`")), "{error}");
    }
    let (_dir, config) = fresh();
    fs::create_dir_all(config.data_dir.join("trace")).expect("create");
    fs::create_dir_all(config.data_dir.join("lost+found")).expect("create");
    fs::write(config.data_dir.join("node.toml"), "").expect("write");
    format(&config).expect("these files are allowed");
}

#[test]
fn interrupted_format_and_lost_disk_have_different_errors() {
    let (_dir, config) = fresh();
    fs::create_dir_all(&config.data_dir).expect("create");
    let unformatted = load(&config).expect_err("the directory is empty").to_string();
    assert!(unformatted.contains("never formatted") && unformatted.contains("member rebuild"));
    fs::write(config.data_dir.join(PARTIAL), "{").expect("write");
    for error in [load(&config).err(), format(&config).err()] {
        let error = error.expect("the format was interrupted");
        assert!(error.to_string().contains("was interrupted"), "{error}");
    }
}

/// PITFALLS 58: truncates the file at every byte and flips every bit. A corrupt file must never be
/// read as a different valid identity, and the node must not delete it.
#[test]
fn a_corrupt_identity_is_rejected_and_kept() {
    let (_dir, config) = fresh();
    format(&config).expect("format");
    let path = config.data_dir.join(IDENTITY);
    let good = fs::read(&path).expect("read");
    let rejected = |bytes: &[u8], what: String| {
        // Write in place instead of truncating the file first, because some file systems are slow
        // to flush a truncated file.
        let file = OpenOptions::new().write(true).open(&path).expect("open");
        file.write_all_at(bytes, 0).expect("write");
        file.set_len(bytes.len() as u64).expect("truncate");
        let error = load(&config).err().unwrap_or_else(|| panic!("{what} was accepted"));
        assert!(error.to_string().contains("is corrupt"), "{what}: {error}");
        assert!(error.to_string().contains("restore an exact copy"), "{error}");
        assert_eq!(fs::read(&path).expect("read"), bytes, "the corrupt file was modified");
    };
    for len in 0..good.len() {
        rejected(&good[..len], format!("truncated at {len}"));
    }
    for bit in 0..good.len() * 8 {
        let mut bytes = good.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        rejected(&bytes, format!("bit {bit} flipped"));
    }
    rejected(&[&good[..], &good[..]].concat(), "twice".to_owned());
    rejected(&vec![b'x'; 1 << 20], "a megabyte".to_owned());
    fs::write(&path, &good).expect("write");
    load(&config).expect("the intact file loads again");
}

#[test]
fn another_nodes_data_is_rejected() {
    let (_dir, config) = fresh();
    format(&config).expect("format");
    let foreign = NodeConfig { cluster_uuid: "ff".repeat(16), ..config.clone() };
    let error = load(&foreign).expect_err("another cluster").to_string();
    assert!(error.contains("00112233445566778899aabbccddeeff") && error.contains("ffff"));
    let other = NodeConfig { id: 4, ..config.clone() };
    let error = load(&other).expect_err("another id");
    assert_eq!(error.downcast_ref::<DataDirError>().map(|it| it.reason), Some(Reason::Foreign));
    let error = error.to_string();
    assert!(error.contains("belongs to node n3 of") && error.contains("for node n4 of"), "{error}");
    let invalid = NodeConfig { cluster_uuid: "demo".to_owned(), ..config };
    assert!(
        load(&invalid).is_err_and(|error| error.to_string().contains("expected 32 hex digits"))
    );
    assert!(
        format(&invalid).is_err_and(|error| error.to_string().contains("expected 32 hex digits"))
    );
}

#[test]
fn key_readable_by_others_is_rejected() {
    let (_dir, config) = fresh();
    format(&config).expect("format");
    let path = config.data_dir.join(IDENTITY);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).expect("chmod");
    let error = load(&config).expect_err("rejected").to_string();
    assert!(error.contains("mode 0640") && error.contains("chmod 600"), "{error}");
}

#[test]
fn identity_from_a_newer_release_is_rejected_with_its_schema() {
    let (_dir, config) = fresh();
    format(&config).expect("format");
    let path = config.data_dir.join(IDENTITY);
    let line = r#"{"schema":2,"something":"else"}"#;
    fs::write(&path, with_checksum(line)).expect("write");
    let error = load(&config).expect_err("rejected").to_string();
    for words in
        [&path.display().to_string(), "schema 2, this release reads up to 1", "start that release"]
    {
        assert!(error.contains(words), "`{words}` is missing: {error}");
    }
}

/// A newer release wrote one of the two entries in the `starts` file. This release must refuse to
/// start, because the entry that it can still read is out of date.
#[test]
fn starts_file_of_a_newer_release_is_rejected_and_not_changed() {
    let (_dir, config) = fresh();
    format(&config).expect("format");
    begin_process(&config.data_dir).expect("a first start");
    let path = config.data_dir.join(STARTS);
    let good = fs::read(&path).expect("read");
    for entry in [0, usize::try_from(ENTRY_LEN).expect("small")] {
        let mut bytes = good.clone();
        let newer = STARTS_VERSION + 1;
        // Keep only the format version, because a newer release may use a different layout for the
        // rest.
        bytes[entry..entry + STARTS_LEN].fill(7);
        bytes[entry + STARTS_LEN..][..2].copy_from_slice(&[newer, !newer]);
        fs::write(&path, &bytes).expect("write");
        let error = begin_process(&config.data_dir).expect_err("rejected").to_string();
        let name = path.display().to_string();
        for words in [&name, "entry version 3, this release reads up to 2", "start that release"] {
            assert!(error.contains(words), "`{words}` is missing: {error}");
        }
        assert_eq!(fs::read(&path).expect("read"), bytes, "the file was modified");
    }
}

/// The start count must not change if startup fails during loading.
#[test]
fn start_is_counted_only_after_loading() {
    let (_dir, config) = fresh();
    format(&config).expect("format");
    let next = || next_process(&config.data_dir, owner(&config.data_dir)).expect("next");
    assert_eq!((next().starts, next().starts), (1, 1));
    let process = next();
    persist_start_count(&config.data_dir, owner(&config.data_dir), &process).expect("count");
    assert_eq!((next().starts, next().previous[0]), (2, process.nonce));
}

/// An old copy of the `starts` file may claim that the node has never started. If the journal is
/// also lost, the node would start with an empty one and forget its promises. The error must
/// therefore not suggest restoring the file.
#[test]
fn corrupt_starts_file_advises_a_rebuild_and_not_a_restore() {
    let (_dir, config) = fresh();
    format(&config).expect("format");
    fs::write(config.data_dir.join(STARTS), [0; 2 * ENTRY_LEN as usize]).expect("write");
    let error =
        next_process(&config.data_dir, owner(&config.data_dir)).expect_err("rejected").to_string();
    assert!(error.contains("`paxosctl member rebuild`"), "{error}");
    assert!(!error.to_lowercase().contains("restore"), "{error}");
}

/// PITFALLS 10: every startup increments the count in the `starts` file. The file has two entries,
/// so a torn write corrupts only one of them.
#[test]
fn starts_are_counted() {
    let (_dir, config) = fresh();
    format(&config).expect("format");
    let begin = || begin_process(&config.data_dir);
    let (first, second) = (begin().expect("first"), begin().expect("second"));
    assert_eq!((first.starts, second.starts), (1, 2));
    assert_ne!(first.nonce, second.nonce);
    assert_eq!(second.previous[0], first.nonce);
    let ancestors = [1, 2, 3].map(|starts| second.ancestor(starts));
    assert_eq!(ancestors, [Some(first.nonce), Some(second.nonce), None]);

    let path = config.data_dir.join(STARTS);
    let good = fs::read(&path).expect("read");
    // The third startup writes the second entry first. If that write is torn at any byte, the next
    // startup gets number 3 again.
    for torn in 0..STARTS_LEN + 2 {
        let mut bytes = good.clone();
        let entry = usize::try_from(ENTRY_LEN).expect("small");
        bytes[entry + torn..entry + STARTS_LEN + 2].fill(0xff);
        fs::write(&path, &bytes).expect("write");
        let third = begin().expect("third");
        assert_eq!(third.starts, 3, "torn at {torn}");
        assert_eq!(third.previous[..2], [second.nonce, first.nonce], "torn at {torn}");
    }
    fs::write(&path, vec![0; good.len()]).expect("write");
    assert!(begin().is_err_and(|error| error.to_string().contains("neither of its two entries")));
}

#[test]
fn public_identity_keeps_its_json_format() {
    test_support::samples::assert_round_trip::<Public>("public_identity");
}
