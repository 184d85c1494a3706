//! A reboot that does not happen leaves no node down. The login of these tests is never root, and
//! its `sudo` runs no program, so they cannot reboot this machine.

use paxos_host::protocol::{Reboot, Stop, TestReboot};

use crate::host::{Host, SURVEY};

#[test]
fn node_runs_again_if_the_host_does_not_shut_down() {
    let host = Host::plain();
    let (mut serve, first) = host.up();
    serve.refuses(TestReboot, "may not reboot the host");
    for (sudo, says) in [("echo inhibited; exit 1", "inhibited"), ("exit 0", "has not shut down")] {
        host.add_tool("sudo", sudo);
        let before = host.await_node(&mut serve, &first).pid;
        serve.refuses(Reboot { seconds: 0 }, says);
        assert_ne!(host.await_node(&mut serve, &first).pid, before);
    }
    serve.ask(TestReboot);
    serve.ask(Stop);
    serve.refuses(Reboot { seconds: 0 }, "has not shut down");
    assert_eq!(serve.ask(SURVEY).process, None);
}
