//! Valid inputs for each parser, taken from the golden files of the current formats.

use node::snapshot::{Done, SnapshotTask};
use node::wire::{self, PeerDisk, TransferMessage};
use paxos::{Ballot, NodeId, Slot};

use super::parsers::joined;
use crate::formats::golden;
use crate::rules::follower::Follower;

pub fn of(parser: &str) -> Vec<Vec<u8>> {
    match parser {
        "resp" => requests(),
        "wire" => frames(),
        "record" => records(),
        "batch" => bytes_of("entry-8.hex"),
        "journal" => vec![joined(&golden::read_files("journal-2-8.hex"))],
        "snapshot" => snapshots(),
        "part" => vec![parts()],
        "node_toml" => vec![golden::read("node-1.toml").into_bytes()],
        "members_toml" => vec![golden::read("members-1.toml").into_bytes()],
        _ => panic!("no samples for {parser}"),
    }
}

fn bytes_of(file: &str) -> Vec<Vec<u8>> {
    golden::read_lines(file).into_iter().map(|(_, bytes)| bytes).collect()
}

fn requests() -> Vec<Vec<u8>> {
    let requests: [&[u8]; 6] = [
        b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$5\r\nvalue\r\n",
        b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n*1\r\n$4\r\nPING\r\n",
        b"PING\r\nset a \"b \\x00 c\" 'd'\r\n\r\n",
        b"*0\r\n*-1\r\n*1\r\n$0\r\n\r\n",
        b"*5\r\n$3\r\nSET\r\n$1\r\nk\r\n$0\r\n\r\n$2\r\nPX\r\n$4\r\n1000\r\n",
        b"*4\r\n$4\r\nONCE\r\n$1\r\n7\r\n$1\r\n1\r\n$4\r\nINCR\r\n*1\r\n$5\r\nMULTI\r\n",
    ];
    let long = format!("*2\r\n$3\r\nGET\r\n$9000\r\n{}\r\n", "k".repeat(9_000));
    let many = format!("*300\r\n{}", "$1\r\nx\r\n".repeat(300));
    let mut all: Vec<Vec<u8>> = requests.iter().map(|request| request.to_vec()).collect();
    all.extend([long.into_bytes(), many.into_bytes()]);
    all
}

fn frames() -> Vec<Vec<u8>> {
    let mut frames = bytes_of("wire-11.hex");
    frames.push(frames.concat());
    // A list of very small elements uses the most memory per input byte.
    for values in [100, 20_000] {
        let message = paxos::Message::Chosen {
            first: paxos::Slot(1),
            values: vec![paxos::Value::Noop; values],
        };
        frames.push(wire::Frame::Paxos(message).into_bytes(wire::WIRE_VERSION));
    }
    frames
}

fn records() -> Vec<Vec<u8>> {
    let mut records = bytes_of("record-8.hex");
    let decoded = wire::decode_records(&records.concat()).expect("samples");
    let decoded = decoded.into_iter().filter_map(wire::JournalRecord::log);
    let decoded = decoded.collect::<Vec<_>>();
    let (promised, last_slot) = (Ballot::ZERO, Slot(9));
    let disk =
        PeerDisk { node: NodeId(2), incarnation: 7, starts: 2, process: 8, promised, last_slot };
    records.push(wire::encode_records(&[], &[disk]).to_vec());
    records.push(wire::encode_records(&decoded, &[disk]).to_vec());
    records
}

fn snapshots() -> Vec<Vec<u8>> {
    let newest = golden::read_files("snapshot-8.hex").remove(0);
    let older = ("snapshot-00000000000000000003".to_owned(), newest.1.clone());
    vec![joined(std::slice::from_ref(&newest)), joined(&[older, newest])]
}

/// Returns a snapshot offer, followed by the snapshot file in two parts.
fn parts() -> Vec<u8> {
    let mut source = Follower::new();
    source.learn(1..2);
    let name = source.take_snapshot();
    let file = source.snapshot_disk.contents(&name);
    let below = source.state().0;
    let checked = source.files.work(SnapshotTask::Check { below });
    let Some(Done::Checked { result: Ok(id), .. }) = checked else {
        panic!("the sample is invalid")
    };
    let mut parts = Vec::new();
    parts.push(TransferMessage::Offer { file: id, first_kept: below });
    let (one, two) = file.split_at(file.len() / 2);
    for (offset, bytes) in [(0, one), (one.len() as u64, two)] {
        let part = TransferMessage::Part { file: id, offset, bytes: bytes.to_vec().into() };
        parts.push(part);
    }
    parts.push(TransferMessage::Fetch { file: id, offset: 1, length: 9 });
    parts
        .into_iter()
        .flat_map(|part| wire::Frame::Snapshot(part).into_bytes(wire::WIRE_VERSION))
        .collect()
}
