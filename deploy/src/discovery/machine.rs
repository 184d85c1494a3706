//! Detects when two hosts in the inventory are the same machine under different names.

use std::path::PathBuf;

use hosts::Host;
use paxos_host::protocol::Machine;

/// Returns whether two hosts are the same machine. Returns false if a host did not report its
/// namespaces.
pub(crate) fn is_same(one: &Machine, other: &Machine) -> bool {
    !one.mounts.is_empty() && one == other
}

/// Returns whether rebooting `rebooted` kills the processes of `other`, which may be a container on
/// it.
pub(crate) fn goes_down_with(other: &Machine, rebooted: &Machine) -> bool {
    /// The fixed inode number that Linux assigns to the root pid namespace.
    const ROOT_PID_NAMESPACE: &str = "pid:[4026531836]";
    other.boot_id == rebooted.boot_id
        && (rebooted.processes == other.processes || rebooted.processes == ROOT_PID_NAMESPACE)
}

/// Returns whether the host rebooted between the readings `before` and `now`. A restarted container
/// keeps its machine's boot id, but gets a new init process.
pub(crate) fn has_booted(before: &Machine, now: &Machine) -> bool {
    before.boot_id != now.boot_id || before.init_started != now.init_started
}

/// Returns the port or directory that both nodes would use, or `None` if they can run side by side.
/// Hosts with different boot ids or unknown namespaces are treated as different machines.
fn conflict(
    (own, own_machine): (&Host, &Machine),
    (theirs, their_machine): (&Host, &Machine),
) -> Option<String> {
    if own_machine.boot_id != their_machine.boot_id || own_machine.mounts.is_empty() {
        return None;
    }
    let ports = own.shared_ports(theirs);
    if own_machine.network == their_machine.network
        && own.listen_overlaps(theirs)
        && let Some((.., port)) = ports.first()
    {
        return Some(format!("port {port}"));
    }
    let is_shared = |own: &&PathBuf| {
        let theirs = [&theirs.deploy_dir, &theirs.data_dir];
        theirs.iter().any(|theirs| own.starts_with(theirs) || theirs.starts_with(own))
    };
    let shared = [&own.deploy_dir, &own.data_dir].into_iter().find(is_shared);
    let shared = shared.filter(|_| own_machine.mounts == their_machine.mounts)?;
    Some(format!("the directory {}", shared.display()))
}

/// Returns the first host whose node would use the same port or directory as another node on the
/// same machine, and a description of the conflict.
pub fn find_conflict<'a>(machines: &[(&'a Host, &Machine)]) -> Option<(&'a Host, String)> {
    for (position, (host, machine)) in machines.iter().enumerate() {
        for (earlier, its_machine) in &machines[..position] {
            if let Some(what) = conflict((host, machine), (earlier, its_machine)) {
                let why = format!(
                    "the addresses {} ({}) and {} ({}) refer to the same machine, and both nodes \
                     would use {what}",
                    earlier.address, earlier.name, host.address, host.name
                );
                return Some((host, why));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn hosts(second: &str) -> Vec<Host> {
        let text = format!(
            "schema = 1\n[cluster]\nname = \"demo\"\n[[host]]\nname = \"n1\"\nid = 1\naddress = \
             \"10.0.0.1\"\n[[host]]\nname = \"n2\"\nid = 2\naddress = \"db2\"\n{second}"
        );
        hosts::parse(&text, "t", Path::new("/tmp")).unwrap().hosts
    }

    fn check(second: &str, machines: [&str; 2], expect: Option<&str>) {
        let hosts = hosts(second);
        let machines = machines.map(|text| {
            let mut words = text.split(' ').map(str::to_owned);
            let [boot_id, network, mounts] = [(); 3].map(|()| words.next().unwrap_or_default());
            Machine { boot_id, network, mounts, ..Machine::default() }
        });
        let found = find_conflict(&[(&hosts[0], &machines[0]), (&hosts[1], &machines[1])]);
        match (&found, expect) {
            (Some((host, why)), Some(word)) => {
                assert_eq!(host.name, "n2");
                assert!(why.contains(word), "{why}");
            }
            _ => assert_eq!(found.is_some(), expect.is_some(), "{machines:?}: {found:?}"),
        }
    }

    #[test]
    fn two_names_for_the_same_machine_conflict() {
        check("", ["b1 net:1 mnt:1", "b1 net:1 mnt:1"], Some("10.0.0.1 (n1) and db2 (n2)"));
        // No conflict: the hosts have different boot ids, like cloned machines, or different
        // namespaces, like containers on one machine.
        check("", ["b1 net:1 mnt:1", "b2 net:1 mnt:1"], None);
        check("", ["b1 net:1 mnt:1", "b1 net:2 mnt:2"], None);
        // Conflict: two containers on one machine that share its network.
        check("", ["b1 net:1 mnt:1", "b1 net:1 mnt:2"], Some("port 6379"));
        check("", ["", ""], None);
        let ports = "client_port = 8379\npeer_port = 8380\nhttp_port = 8381\n";
        let same = ["b1 net:1 mnt:1", "b1 net:1 mnt:1"];
        check(ports, same, Some("directory /opt/paxos"));
        let directories = "deploy_dir = \"/opt/two\"\ndata_dir = \"/var/lib/two\"\n";
        check(&format!("{ports}{directories}"), same, None);
    }
}
