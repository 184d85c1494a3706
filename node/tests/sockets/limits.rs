//! Tests that when a client exceeds a limit, the error names the limit and the setting that changes
//! it.

use super::Cluster;
use crate::processes::Site;

/// The client sends everything before it reads, like redis-py. The node stops executing its
/// requests at 8 MiB of unread replies, and the remaining requests do not fit in the socket
/// buffers.
#[test]
#[ignore = "slow"]
fn long_pipeline_is_read_although_its_replies_wait() {
    let mut site = Site::format();
    for config in &mut site.configs {
        config.behaviour.command_bytes_max = 64 << 20;
    }
    let bulk = format!("$50000\r\n{}\r\n", "v".repeat(50_000));
    let pipeline = format!("*2\r\n$4\r\nECHO\r\n{bulk}").repeat(1_200);
    assert!(Cluster::start(site).half_closed(pipeline.as_bytes()) == bulk.repeat(1_200).as_bytes());
}

/// These tests are timing-sensitive: after a protocol error, the node resets the connection if the
/// client pauses for 200 ms.
mod alone_on_machine {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn error_names_the_exceeded_limit_and_its_setting() {
        let cluster = Cluster::start(Site::format());
        let limit = cluster.site.configs[0].behaviour.command_bytes_max as usize;
        let setting = format!("longer than {limit} bytes (command_bytes_max in node.toml)");
        let long = |bytes: usize| vec![b'v'; bytes];
        let command = |words: &[&[u8]]| {
            let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
            for word in words {
                bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
                bytes.extend_from_slice(word);
                bytes.extend_from_slice(b"\r\n");
            }
            bytes
        };
        let (half, too_long) = (long(limit / 2 + limit / 16), long(limit + 1));
        assert_eq!(cluster.half_closed(&command(&[b"SET", b"k", &half])), b"+OK\r\n");
        let beyond = limit.to_string();
        let transaction = [
            command(&[b"MULTI"]),
            command(&[b"SET", b"a", &half]),
            command(&[b"SET", b"b", &half]),
            command(&[b"EXEC"]),
        ];
        let cases = [
            ("SET", command(&[b"SET", b"k", &too_long])),
            ("three times the limit", command(&[b"SET", b"k", &long(3 * limit)])),
            ("MSET", command(&[b"MSET", b"a", &half, b"b", &half])),
            ("APPEND", command(&[b"APPEND", b"k", &half])),
            ("SETRANGE", command(&[b"SETRANGE", b"k", beyond.as_bytes(), b"v"])),
            ("MULTI", transaction.concat()),
        ];
        for (what, bytes) in cases {
            // The client sends everything before it reads, like most client libraries.
            let reply = String::from_utf8(cluster.half_closed(&bytes)).unwrap();
            assert!(reply.contains(&setting), "{what}: {reply}");
        }
        assert_eq!(
            cluster.half_closed(&command(&[b"SET", &long(1_000), &long(limit)])),
            b"+OK\r\n"
        );
    }
}
