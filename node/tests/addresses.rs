//! Loopback addresses for the servers of tests. The tests of the node and of the store share this file.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Mutex;

/// A process owns an address while it holds this UDP port there.
const CLAIM_PORT: u16 = 7377;

/// Returns an address that no other test uses until this process ends. With a shared address, another
/// process could take the port of a server before the server starts.
pub(crate) fn own_address() -> Ipv4Addr {
    static CLAIMS: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    // Each process begins at another place in 127.128.0.0/9, so it rarely gets a recently used address.
    let mut number = 0x7f80_0000 + ((std::process::id() % (1 << 13)) << 10);
    loop {
        let address = Ipv4Addr::from(number);
        match UdpSocket::bind((address, CLAIM_PORT)) {
            Ok(claim) => {
                CLAIMS.lock().unwrap().push(claim);
                return address;
            }
            Err(error) if error.kind() == ErrorKind::AddrInUse => number += 1,
            Err(error) => panic!("cannot use {address}: {error}"),
        }
    }
}
