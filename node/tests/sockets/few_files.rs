//! Tests nodes with a low open file limit, as under cron or in many shells.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};

use super::{Cluster, connect, read_line, wait_for_leader};
use crate::processes::Site;
use test_support::wait::blocking::until;

/// The open file limit: the 384 descriptors that a node reserves for itself, plus one per client.
const FILES: u32 = 384 + CLIENTS_MAX as u32;
const CLIENTS_MAX: usize = 200;
const ATTEMPTS: usize = 4_000;
/// Number of connections that the test opens at once, before it reads a reply from any of them.
const AT_ONCE: usize = 200;

/// Sends one command, and returns the first line of the reply.
fn exchange(client: &mut TcpStream, command: &[u8]) -> String {
    // Ignore errors: a rejected client can still read the reason.
    let _ = client.write_all(command);
    read_line(client)
}

/// Far more clients connect than the nodes' connection limit allows. The first clients must be
/// unaffected, the others must get an error, and the nodes must still be able to open new journal
/// files.
#[test]
#[ignore = "slow"]
fn too_many_clients_are_rejected_and_the_others_are_served() {
    let mut cluster =
        Cluster::start_with(Site::format(), |site, id| site.start_with_files(id, FILES));
    let addresses: [SocketAddr; 3] = [1, 2, 3].map(|id| cluster.client_address(id));
    let mut served = addresses.map(connect);

    let value = vec![b'v'; 900 << 10];
    let set =
        [format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", value.len()).as_bytes(), &value, b"\r\n"]
            .concat();
    let (mut accepted, mut rejected) = (Vec::new(), 0);
    for _ in 0..ATTEMPTS / AT_ONCE {
        let new_clients: Vec<TcpStream> =
            (0..AT_ONCE).map(|at| connect(addresses[at % addresses.len()])).collect();
        for mut client in new_clients {
            match exchange(&mut client, b"PING\r\n").as_str() {
                "+PONG\r\n" => accepted.push(client),
                error => {
                    let expected = "-ERR max number of clients reached: 200, because the node may \
                                    open only 584 files\r\n";
                    assert_eq!(error, expected);
                    rejected += 1;
                }
            }
        }
        for client in &mut served {
            assert_eq!(exchange(client, &set), "+OK\r\n");
        }
    }
    assert_eq!(accepted.len() + served.len(), 3 * CLIENTS_MAX, "{rejected} clients were rejected");
    for client in accepted.iter_mut().chain(&mut served) {
        assert_eq!(exchange(client, b"PING\r\n"), "+PONG\r\n");
    }
    for node in cluster.nodes.iter_mut().flatten() {
        assert!(node.is_running(), "{}", node.stderr_log());
    }
}

/// A node reserves 384 file descriptors for itself, which is enough for 8 peers, and reserves more
/// for each additional peer. Otherwise, clients could use up the descriptors needed for connections
/// to many learners.
#[test]
#[ignore = "slow"]
fn each_additional_member_lowers_the_client_limit() {
    let cluster = Cluster::start_with(Site::format(), |site, id| site.start_with_files(id, FILES));
    for id in 4..=11 {
        let [peer, client, http] = [1, 2, 3].map(|port| format!("127.0.0.{id}:{port}"));
        let add = format!(
            "admin member add {id} n{id} {id:016x} - {peer} {client} {http} --store-version-newest 99"
        );
        until("a new learner", || {
            let leader = wait_for_leader(&cluster.site);
            let output = cluster.site.run_command(leader, &Vec::from_iter(add.split(' ')));
            let error = String::from_utf8_lossy(&output.stderr);
            let is_added = output.status.success() || error.contains("already a member");
            assert!(
                is_added || ["try again", "lead", "quorum"].iter().any(|it| error.contains(it)),
                "{error}"
            );
            is_added
        });
    }
    let address = cluster.client_address(wait_for_leader(&cluster.site));
    let mut clients = Vec::from_iter((0..CLIENTS_MAX).map(|_| connect(address)));
    let rejection = exchange(clients.last_mut().unwrap(), b"PING\r\n");
    assert!(rejection.starts_with("-ERR max number of clients reached: 190,"), "{rejection}");
}
