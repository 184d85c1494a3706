//! Loopback addresses for test servers. Shared by the node and store tests.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Mutex;

/// A test process claims a loopback address by binding this UDP port on it. The claim lasts as long
/// as the socket.
const CLAIM_PORT: u16 = 7377;

/// Returns an address that no other test uses until this process exits. With a shared address,
/// another process could take a server's port before the server starts.
pub(crate) fn own_address() -> Ipv4Addr {
    static CLAIMS: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    // Each process starts at a different offset in 127.128.0.0/9, so it rarely gets a recently used
    // address.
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
