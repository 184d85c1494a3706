//! The gateway's table of clients, and the limit on their total memory usage.

use rustc_hash::FxHashMap;

use crate::client::{Client, Shared};
use crate::sockets::Socket;

#[derive(Debug)]
pub(crate) struct Clients {
    by_socket: FxHashMap<Socket, CountedClient>,
    memory_bytes: usize,
    pub(crate) memory_bytes_max: usize,
    /// The sum of all increases of `memory_bytes`.
    pub(crate) allocated_bytes: u64,
}

#[derive(Debug)]
struct CountedClient {
    client: Client,
    /// This client's current contribution to [`Clients::memory_bytes`].
    bytes: usize,
}

impl Clients {
    pub(crate) fn new(memory_bytes_max: usize) -> Clients {
        let by_socket = FxHashMap::default();
        Clients { by_socket, memory_bytes: 0, memory_bytes_max, allocated_bytes: 0 }
    }

    pub(crate) fn add(&mut self, socket: Socket, now_us: u64) {
        let client = Client::new(socket, now_us);
        self.by_socket.insert(socket, CountedClient { client, bytes: 0 });
    }

    pub(crate) fn get(&self, socket: Socket) -> Option<&Client> {
        self.by_socket.get(&socket).map(|counted| &counted.client)
    }

    /// Returns a client without calling [`Client::advance`] afterward. Use this only for changes
    /// that give the client no new work. Otherwise use [`Clients::change`].
    pub(crate) fn get_mut(&mut self, socket: Socket) -> Option<&mut Client> {
        self.by_socket.get_mut(&socket).map(|counted| &mut counted.client)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Client> {
        self.by_socket.values().map(|counted| &counted.client)
    }

    /// Applies `change` to a client and advances it. If the clients then use too much memory, closes
    /// the largest ones. That cannot wait, because one message or one failed node can make
    /// thousands of clients grow in a single call to the gateway.
    pub(crate) fn change(
        &mut self,
        socket: Socket,
        shared: &mut Shared,
        change: impl FnOnce(&mut Client, &mut Shared),
    ) {
        self.change_and_count(socket, shared, change);
        while self.memory_bytes > self.memory_bytes_max
            && let Some((_, largest)) = self.largest()
        {
            self.evict(largest, shared);
        }
    }

    /// Closes a client and drops its replies, to free its memory.
    pub(crate) fn evict(&mut self, socket: Socket, shared: &mut Shared) {
        shared.sockets.close(socket);
        self.change_and_count(socket, shared, Client::evict);
    }

    fn change_and_count(
        &mut self,
        socket: Socket,
        shared: &mut Shared,
        change: impl FnOnce(&mut Client, &mut Shared),
    ) {
        let Some(CountedClient { client, bytes }) = self.by_socket.get_mut(&socket) else { return };
        change(client, shared);
        self.memory_bytes -= *bytes;
        if client.advance(shared) {
            let previous_bytes = std::mem::replace(bytes, client.memory_bytes(&shared.sockets));
            self.memory_bytes += *bytes;
            self.allocated_bytes += bytes.saturating_sub(previous_bytes) as u64;
        } else {
            self.by_socket.remove(&socket);
        }
        while let Some((socket, mut client)) = shared.stand_ins.pop() {
            client.advance(shared);
            self.by_socket.insert(socket, CountedClient { client, bytes: 0 });
        }
    }

    /// Returns the matching clients' sockets, oldest first.
    pub(crate) fn sockets_where(&self, is_wanted: impl Fn(&Client) -> bool) -> Vec<Socket> {
        let wanted = self.by_socket.iter().filter(|(_, counted)| is_wanted(&counted.client));
        let mut sockets = Vec::from_iter(wanted.map(|(socket, _)| *socket));
        sockets.sort_unstable();
        sockets
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Returns the highest [`Client::eviction_rank`], with its client's socket.
    pub(crate) fn largest(&self) -> Option<(usize, Socket)> {
        self.by_socket.iter().map(|(socket, it)| (it.client.eviction_rank(it.bytes), *socket)).max()
    }
}
