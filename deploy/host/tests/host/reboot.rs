//! Tests that a failed reboot does not leave the node down. These tests never log in as root, and
//! their `sudo` is a stub, so they cannot reboot the real machine.

use paxos_host::protocol::{Reboot, Stop, TestReboot};

use crate::host::{Host, SURVEY};

#[test]
fn node_restarts_if_the_host_does_not_shut_down() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    serve.assert_rejected(TestReboot, "not allowed to reboot the host");
    for (sudo, expected) in
        [("echo inhibited; exit 1", "inhibited"), ("exit 0", "did not shut down")]
    {
        host.add_tool("sudo", sudo);
        let before = host.await_node(&mut serve, &first).pid;
        serve.assert_rejected(Reboot { seconds: 0 }, expected);
        assert_ne!(host.await_node(&mut serve, &first).pid, before);
    }
    serve.ask(TestReboot);
    serve.ask(Stop);
    serve.assert_rejected(Reboot { seconds: 0 }, "did not shut down");
    assert_eq!(serve.ask(SURVEY).process, None);
}
