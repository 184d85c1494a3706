//! Entry points for all parsers of external input. For any input, a parser must return a value or
//! an error, and stay within its memory limit. The fuzzer uses the same functions.

use std::sync::Arc;

use crate::rules::follower::{Follower, OPTIONS};
use bytes::Bytes;
use faulty_disk::FaultyDisk;
use journal::{Disk, Journal};
use node::log::entry::Entry;
use node::snapshot::load_newest;
use node::wire::{self, FRAME_BYTES_MAX, FrameDecoder, HANDSHAKE_FRAME_BYTES_MAX};
use store::apply::LogCommand;
use store::resp::{RequestLimits, RequestParser};

use super::memory::peak_of;

/// A parser of untrusted bytes, with its memory limit.
pub struct Parser {
    pub name: &'static str,
    /// Parses the bytes. Returns true if any part of them was valid.
    enter: fn(&[u8]) -> bool,
    /// Recomputes the checksums after a test has changed some bytes. Otherwise the code after the
    /// checksum check would never run.
    pub mend: fn(&mut Vec<u8>),
    /// Base memory limit in bytes. The full limit adds `bytes_max_per_byte` for each byte of the
    /// input.
    bytes_max: usize,
    bytes_max_per_byte: usize,
}

/// `borsh` allocates up to this much for a string before it detects that the length is wrong.
const STRING_BYTES_MAX: usize = 1 << 20;

pub const PARSERS: &[Parser] = &[
    Parser { name: "resp", enter: resp, mend: |_| (), bytes_max: 8 << 10, bytes_max_per_byte: 48 },
    Parser {
        name: "wire",
        enter: wire,
        mend: |bytes| fix_wire_checksums(bytes),
        bytes_max: (160 << 10) + STRING_BYTES_MAX,
        // A log entry that is encoded in 1 byte takes 104 bytes in memory, and a growing `Vec`
        // briefly needs three times its size.
        bytes_max_per_byte: 320,
    },
    Parser {
        name: "record",
        enter: record,
        mend: |_| (),
        bytes_max: (4 << 10) + STRING_BYTES_MAX,
        bytes_max_per_byte: 64,
    },
    Parser {
        name: "batch",
        enter: batch,
        mend: |_| (),
        bytes_max: 1 << 10,
        bytes_max_per_byte: 16,
    },
    Parser {
        name: "journal",
        enter: journal,
        mend: fix_journal_checksums,
        bytes_max: 4 << 20,
        bytes_max_per_byte: 16,
    },
    Parser {
        name: "snapshot",
        enter: snapshot,
        mend: fix_snapshot_checksums,
        bytes_max: 8 << 20,
        bytes_max_per_byte: 64,
    },
    Parser {
        name: "part",
        enter: parts,
        mend: |bytes| fix_wire_checksums(bytes),
        bytes_max: 8 << 20,
        bytes_max_per_byte: 64,
    },
    Parser {
        name: "node_toml",
        enter: node_toml,
        mend: |_| (),
        bytes_max: 1 << 20,
        bytes_max_per_byte: 1 << 10,
    },
    Parser {
        name: "members_toml",
        enter: members_toml,
        mend: |_| (),
        bytes_max: 1 << 20,
        bytes_max_per_byte: 1 << 10,
    },
];

impl Parser {
    pub fn named(name: &str) -> &'static Parser {
        PARSERS.iter().find(|parser| parser.name == name).expect("a parser with this name exists")
    }

    /// Returns a parser that trusts the length in a header. It is used to test the memory limit
    /// itself.
    #[cfg(test)]
    pub fn greedy() -> Parser {
        let enter = |bytes: &[u8]| {
            drop(std::hint::black_box(vec![0_u8; u32_at(bytes, 0)]));
            true
        };
        Parser { name: "greedy", enter, mend: |_| (), bytes_max: 1 << 20, bytes_max_per_byte: 16 }
    }

    /// Parses `bytes`. Returns whether any part of them was valid, and the peak memory use in
    /// bytes. Panics if the memory use exceeds the limit.
    pub fn enter(&self, bytes: &[u8]) -> (bool, usize) {
        let mut good = false;
        let peak = peak_of(|| good = (self.enter)(bytes));
        let bound = self.bytes_max + self.bytes_max_per_byte * bytes.len();
        assert!(
            peak <= bound,
            "{}: {} bytes took {peak} bytes of memory, at most {bound} are allowed",
            self.name,
            bytes.len()
        );
        (good, peak)
    }
}

/// Parses a client's stream twice: with the limits for an unauthenticated client, then with those
/// for an authenticated one.
fn resp(bytes: &[u8]) -> bool {
    let mut good = false;
    for limits in [RequestLimits::unauthenticated(), RequestLimits::authenticated(1 << 20)] {
        let mut parser = RequestParser::default();
        let mut rest = bytes;
        while let Ok(Some(request)) = parser.parse(rest, &limits) {
            let length: usize = request.command.words().map(<[u8]>::len).sum();
            assert!(length <= request.consumed && request.consumed <= rest.len());
            assert!(request.consumed > 0, "a zero-length request would be read forever");
            rest = &rest[request.consumed..];
            good = true;
        }
    }
    good
}

/// Parses a peer's stream twice: with the frame length limit that applies before authentication,
/// then with the one that applies after it.
fn wire(bytes: &[u8]) -> bool {
    let mut good = false;
    for limit in [HANDSHAKE_FRAME_BYTES_MAX, FRAME_BYTES_MAX] {
        let mut decoder = FrameDecoder::new(limit);
        // A socket delivers the stream in pieces of up to 16 KiB.
        for piece in bytes.chunks(16 << 10) {
            decoder.receive_buffer().extend_from_slice(piece);
            while let Ok(Some(frame)) = decoder.next_frame() {
                drop(frame);
                good = true;
            }
        }
    }
    good
}

fn record(bytes: &[u8]) -> bool {
    wire::decode_records(bytes).is_ok_and(|records| !records.is_empty())
}

/// Parses the payload of a log entry, with all its batches and their commands.
fn batch(bytes: &[u8]) -> bool {
    let Ok(entry) = Entry::read(&Bytes::copy_from_slice(bytes)) else { return false };
    for batch in entry.batches() {
        for batched in batch.commands() {
            std::hint::black_box(LogCommand::decode(batched.command));
        }
    }
    entry.batches().map(|batch| batch.without_growth().commands().count()).sum::<usize>() > 0
}

/// Decodes `bytes` as the files of a journal or snapshot directory. Each file consists of the
/// length of its name (1 byte), the length of its content (2 bytes), the name, and the content. If
/// the last file is too short, it gets all bytes that are left.
pub fn files(mut bytes: &[u8]) -> Vec<(String, Vec<u8>)> {
    let mut files = Vec::new();
    while let Some((&[name, low, high], rest)) = bytes.split_first_chunk::<3>() {
        let name = usize::from(name).min(rest.len());
        let (name, rest) = rest.split_at(name);
        let length = usize::from(u16::from_le_bytes([low, high])).min(rest.len());
        let (content, rest) = rest.split_at(length);
        let name = name.iter().map(|byte| char::from(byte & 0x7f)).collect();
        files.push((name, content.to_vec()));
        bytes = rest;
    }
    files
}

pub fn joined(files: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (name, content) in files {
        let length = u16::try_from(content.len()).expect("sample files are small");
        bytes.push(u8::try_from(name.len()).expect("names are short"));
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(name.as_bytes());
        bytes.extend_from_slice(content);
    }
    bytes
}

fn disk_of(bytes: &[u8]) -> FaultyDisk {
    let disk = FaultyDisk::with_block_bytes(1, 64 << 10);
    for (name, content) in files(bytes) {
        // Skip duplicate names.
        if let Ok(file) = disk.create(&name) {
            file.write_at(0, &content).expect("there is room");
        }
    }
    disk
}

/// Opens a journal. If this succeeds, reading the journal again must return the same content.
fn journal(bytes: &[u8]) -> bool {
    let disk: Arc<dyn Disk> = Arc::new(disk_of(bytes));
    let mut first = Vec::new();
    let read = journal::read(&*disk, &mut |entry| {
        first.push(format!("{entry:?}").len());
        Ok(())
    });
    let mut again = Vec::new();
    let opened = Journal::open(Arc::clone(&disk), OPTIONS, &mut |entry| {
        again.push(format!("{entry:?}").len());
        Ok(())
    });
    assert_eq!(first, again, "two reads returned different content");
    let Ok((journal, _)) = opened else { return false };
    drop(journal);
    assert!(read.is_ok(), "the journal opened but cannot be read: {read:?}");
    let mut third = Vec::new();
    journal::read(&*disk, &mut |entry| {
        third.push(format!("{entry:?}").len());
        Ok(())
    })
    .expect("a journal that opened once can be read again");
    assert_eq!(first, third, "opening the journal changed its content");
    true
}

fn snapshot(bytes: &[u8]) -> bool {
    let Ok(found) = load_newest(&disk_of(bytes)) else { return false };
    found.newest.is_some()
}

/// Feeds snapshot parts to a node that has no data yet. The node must keep running even if the
/// parts are corrupt.
fn parts(bytes: &[u8]) -> bool {
    let mut follower = Follower::new();
    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    decoder.receive_buffer().extend_from_slice(bytes);
    while let Ok(Some(wire::Frame::Snapshot(part))) = decoder.next_frame() {
        follower.receive_part(part);
        // A snapshot part can trigger a sequence of file operations. Run them all.
        for _ in 0..6 {
            assert!(
                follower.run_tasks().expect("its disks are healthy"),
                "data from a peer stopped the node"
            );
        }
    }
    // The input counts as valid if the snapshot was installed or at least partly written.
    let files = follower.snapshot_disk.list().expect("its disks are healthy");
    !files.is_empty()
}

fn node_toml(bytes: &[u8]) -> bool {
    let parsed = config::NodeConfig::parse(&String::from_utf8_lossy(bytes), "node.toml");
    check_toml_result(parsed.as_ref().err().map(ToString::to_string), "node.toml")
}

fn members_toml(bytes: &[u8]) -> bool {
    let parsed = config::Members::parse(&String::from_utf8_lossy(bytes), "members.toml");
    check_toml_result(parsed.as_ref().err().map(ToString::to_string), "members.toml")
}

fn check_toml_result(problems: Option<String>, file: &str) -> bool {
    problems.is_none_or(|text| {
        assert!(text.contains(file), "the error does not name the file: {text}");
        false
    })
}

// ---- fixing checksums -------------------------------------------------------------------------

fn crc(parts: &[&[u8]]) -> [u8; 4] {
    let mut crc = crc32fast::Hasher::new();
    parts.iter().for_each(|part| crc.update(part));
    crc.finalize().to_le_bytes()
}

fn u32_at(bytes: &[u8], at: usize) -> usize {
    bytes.get(at..at + 4).map_or(0, |b| u32::from_le_bytes(b.try_into().expect("four")) as usize)
}

/// Recomputes the length and checksum of each frame.
fn fix_wire_checksums(bytes: &mut [u8]) {
    let mut at = 0;
    while at + 8 < bytes.len() {
        let end = (at + 8).saturating_add(u32_at(bytes, at)).min(bytes.len());
        let length = u32::try_from(end - at - 8).expect("small").to_le_bytes();
        bytes[at..at + 4].copy_from_slice(&length);
        let sum = crc(&[&length, &bytes[at + 8..end]]);
        bytes[at + 4..at + 8].copy_from_slice(&sum);
        at = end;
    }
}

fn each_file(bytes: &mut Vec<u8>, mend: fn(&mut [u8])) {
    let mut files = files(bytes);
    for (_, content) in &mut files {
        mend(content);
    }
    *bytes = joined(&files);
}

fn fix_journal_checksums(bytes: &mut Vec<u8>) {
    each_file(bytes, fix_segment_checksums);
}

/// Recomputes the length and checksum in a journal segment's header, and then the checksum of each
/// record group.
fn fix_segment_checksums(file: &mut [u8]) {
    const PAGE: usize = 4096;
    if file.len() < PAGE {
        return;
    }
    let length = (file.len() as u64).to_le_bytes();
    file[32..40].copy_from_slice(&length);
    let sum = crc(&[&file[..56]]);
    file[56..60].copy_from_slice(&sum);
    let (number, salt) = (file[16..24].to_vec(), file[24..32].to_vec());
    let mut at = PAGE;
    while at + 48 <= file.len() && file[at..].starts_with(b"GRP1") {
        let body = u32_at(file, at + 8).min(file.len() - at - 48);
        file[at + 8..at + 12].copy_from_slice(&u32::try_from(body).expect("small").to_le_bytes());
        file[at + 16..at + 24].copy_from_slice(&number);
        file[at + 24..at + 32].copy_from_slice(&(at as u64).to_le_bytes());
        let sum = crc(&[&file[at + 48..at + 48 + body]]);
        file[at + 40..at + 44].copy_from_slice(&sum);
        let sum = crc(&[&salt, &file[at..at + 44]]);
        file[at + 44..at + 48].copy_from_slice(&sum);
        at += 48 + body.next_multiple_of(8);
    }
}

fn fix_snapshot_checksums(bytes: &mut Vec<u8>) {
    each_file(bytes, fix_snapshot_file_checksums);
}

/// Recomputes the length and checksum of each frame in a snapshot file. The checksum also covers
/// the frame's index in the file.
fn fix_snapshot_file_checksums(file: &mut [u8]) {
    let (mut at, mut number) = (0, 0_u64);
    while at + 9 <= file.len() {
        let length = u32_at(file, at + 1).min(file.len() - at - 9);
        let words = u32::try_from(length).expect("small").to_le_bytes();
        file[at + 1..at + 5].copy_from_slice(&words);
        let sum = crc(&[&number.to_le_bytes(), &file[at..at + 5], &file[at + 9..at + 9 + length]]);
        file[at + 5..at + 9].copy_from_slice(&sum);
        at += 9 + length;
        number += 1;
    }
}
