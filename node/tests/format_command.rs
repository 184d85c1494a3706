//! Tests `paxos-node format` on a disk that is too small.

use std::process::Command;

use config::Listen;

use crate::processes::{node_command, open_node};

/// A file size limit simulates the small disk. Depending on the limit, writing either the identity
/// file or the journal fails.
#[test]
fn format_can_be_repeated_after_the_disk_was_too_small() {
    for blocks in [0, 1_000] {
        let dir = tempfile::tempdir().unwrap();
        let address = |port| std::net::SocketAddr::from(([127, 0, 0, 1], port));
        let listen = Listen::new(address(7379), address(7380), address(7381));
        let mut config = open_node(1, dir.path().join("data"), listen);
        config.behaviour.segment_bytes = 4 << 20;
        config.behaviour.command_bytes_max = 1 << 20;
        let path = dir.path().join("node.toml");
        std::fs::write(&path, config.to_toml()).unwrap();
        let mut format = node_command(&path);
        format.arg("format");

        let script = format!("trap '' XFSZ; ulimit -f {blocks}; exec \"$0\" \"$@\"");
        let mut limited = Command::new("sh");
        limited.args(["-c", &script]).arg(format.get_program()).args(format.get_args());
        let output = String::from_utf8(limited.output().unwrap().stderr).unwrap();
        assert!(output.contains("File too large"), "{blocks} blocks: {output}");

        let again = format.output().unwrap();
        assert!(again.status.success(), "{}", String::from_utf8_lossy(&again.stderr));
        assert!(!format.output().unwrap().status.success(), "a disk is formatted only once");
        assert!(config.data_dir.join("identity").exists());
    }
}
