//! Replies on all ports while the node still reads its disk. Until the node has recovered, clients
//! get the `-LOADING` error of Redis for every command. The node then serves their connections.

use std::cell::RefCell;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::Rc;

use config::NodeConfig;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::connections::{STRANGER_UNSENT_BYTES_MAX, STRANGERS_MAX};
use super::{ServerHandle, connection};
use crate::command::{ConnectionEffect, Port, table};
use crate::descriptors;
use crate::resp::{ProtocolError, RequestLimits, RequestParser};
use crate::sockets::{self, Places};

/// The loading error of Redis 7.0, byte for byte.
const LOADING: &[u8] = b"-LOADING Redis is loading the dataset in memory\r\n";
/// Maximum number of bytes that the node ignores before it closes a connection.
const IGNORED_BYTES_MAX: usize = 64 << 10;
/// Maximum size of one read. The replies to many short commands are much longer than the commands.
const READ_BYTES: usize = 1 << 10;

/// Holds `None` while the node recovers from its disk, and then the server.
pub type Recovered = watch::Receiver<Option<Rc<ServerHandle>>>;

pub struct EarlyClient {
    pub stream: TcpStream,
    pub address: SocketAddr,
    /// The beginning of an incomplete command.
    pub rest: Vec<u8>,
}

/// Returns the places for the clients of all ports. Nobody can log in during the recovery, so all
/// clients are strangers, unless the configuration has no users.
pub(crate) fn places(config: &NodeConfig) -> Rc<RefCell<Places>> {
    let connections_max = config.behaviour.connections_max.min(descriptors::for_clients()) as usize;
    let is_open = config.users.is_empty();
    let count_max = if is_open { connections_max } else { connections_max.min(STRANGERS_MAX) };
    Rc::new(RefCell::new(Places::new(count_max)))
}

/// Answers clients with the loading error until the node has recovered. Then serves them.
pub(crate) async fn accept(
    port: Port,
    listener: TcpListener,
    places: Rc<RefCell<Places>>,
    mut recovered: Recovered,
) {
    let mut clients = JoinSet::new();
    let for_clients = recovered.clone();
    let handle = loop {
        tokio::select! {
            biased;
            handle = recovered.wait_for(Option::is_some) => match handle {
                Ok(handle) => break handle.clone(),
                Err(_) => return,
            },
            (stream, address) = sockets::accept(|| listener.accept(), "cannot accept a client") => {
                // Forget the clients that have left. After the recovery, the others are served.
                while clients.try_join_next().is_some() {}
                let place = places.borrow_mut().take(address.ip());
                let client = EarlyClient { stream, address, rest: Vec::new() };
                clients.spawn_local(place.keep(refuse(client, for_clients.clone())));
            }
        }
    };
    let early = clients.join_all().await.into_iter().flatten().flatten().collect();
    let handle = handle.expect("the node has recovered");
    connection::accept(handle, listener, port, early).await;
}

/// Answers one client until the node has recovered. Returns `None` if the connection has ended.
async fn refuse(mut client: EarlyClient, mut recovered: Recovered) -> Option<EarlyClient> {
    let socket = socket2::SockRef::from(&client.stream);
    let _ = socket.set_tcp_notsent_lowat(STRANGER_UNSENT_BYTES_MAX);
    let mut parser = RequestParser::new();
    loop {
        tokio::select! {
            biased;
            _ = recovered.wait_for(Option::is_some) => return Some(client),
            ready = client.stream.readable() => ready.ok()?,
        }
        client.rest.reserve(READ_BYTES);
        match client.stream.try_read_buf(&mut client.rest) {
            Ok(0) => return None,
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
            Err(_) => return None,
        }
        let (replies, ends) = answer(&mut parser, &mut client.rest);
        let say = async {
            client.stream.write_all(&replies).await.ok()?;
            if ends {
                sockets::say_goodbye(&client.stream, connection::PATIENCE, IGNORED_BYTES_MAX).await;
            }
            (!ends).then_some(())
        };
        // A client that does not read its replies must not delay the start of the node.
        tokio::select! {
            biased;
            said = say => said?,
            _ = recovered.wait_for(Option::is_some) => return None,
        }
    }
}

/// Removes all complete commands from `rest`. Returns the replies, and whether to disconnect.
fn answer(parser: &mut RequestParser, rest: &mut Vec<u8>) -> (Vec<u8>, bool) {
    // The limits can be low, because no command except `QUIT` is executed.
    let limits = RequestLimits::unauthenticated();
    let mut replies = Vec::new();
    let mut consumed = 0;
    let ends = loop {
        match parser.parse(&rest[consumed..], &limits) {
            Ok(None) => break false,
            Ok(Some(request)) => {
                consumed += request.consumed;
                match request.arguments.first() {
                    None => {}
                    Some(name) if closes(name) => {
                        replies.extend_from_slice(b"+OK\r\n");
                        break true;
                    }
                    Some(_) => replies.extend_from_slice(LOADING),
                }
            }
            Err(ProtocolError::Oversized { .. }) => {
                replies.extend_from_slice(LOADING);
                break true;
            }
            Err(error) => {
                replies.extend_from_slice(&error.reply());
                break true;
            }
        }
    };
    rest.drain(..consumed);
    if rest.is_empty() {
        *rest = Vec::new();
    }
    (replies, ends)
}

/// Whether this command closes its connection.
fn closes(name: &[u8]) -> bool {
    table::lookup(name).is_some_and(|spec| spec.connection_effect == ConnectionEffect::Closes)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    fn check(bytes: &[u8], expect: &[&[u8]], expect_rest: &[u8], expect_end: bool) {
        let mut rest = bytes.to_vec();
        let (replies, ends) = answer(&mut RequestParser::new(), &mut rest);
        let shown = bytes[..bytes.len().min(40)].escape_ascii();
        assert_eq!(replies.escape_ascii().to_string(), expect.concat().escape_ascii().to_string());
        assert_eq!((&rest[..], ends), (expect_rest, expect_end), "{shown}");
    }

    #[test]
    fn every_command_is_answered_and_half_a_command_is_kept() {
        check(
            b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING\r\n*1\r\n$4\r\nPI",
            &[LOADING, LOADING],
            b"*1\r\n$4\r\nPI",
            false,
        );
        check(b"\r\n", &[], b"", false);
        check(b"QUIT\r\nPING\r\n", &[b"+OK\r\n"], b"PING\r\n", true);
        let long = [&b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$20000\r\n"[..], &[b'v'; 4000]].concat();
        check(&long, &[LOADING], &long, true);
        check(b"*x\r\n", &[b"-ERR Protocol error: invalid multibulk length\r\n"], b"*x\r\n", true);
    }

    /// More clients connect during the recovery than there are places at all ports together.
    #[tokio::test]
    async fn new_client_replaces_an_older_one_of_any_port() {
        let (_recovers, recovered) = watch::channel(None);
        let places = Rc::new(RefCell::new(Places::new(1)));
        let test = async {
            let mut clients = Vec::new();
            for port in [Port::Cluster, Port::Plain] {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let address = listener.local_addr().unwrap();
                let accept = accept(port, listener, Rc::clone(&places), recovered.clone());
                tokio::task::spawn_local(accept);
                let mut client = TcpStream::connect(address).await.unwrap();
                client.write_all(b"PING\r\n").await.unwrap();
                let mut answer = vec![0; LOADING.len()];
                client.read_exact(&mut answer).await.unwrap();
                assert_eq!(answer, LOADING);
                clients.push(client);
            }
            assert_eq!(clients[0].read(&mut [0]).await.unwrap(), 0, "it made room");
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }
}
