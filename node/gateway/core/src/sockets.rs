//! The gateway's connections and their buffers, and the queue of I/O actions for the caller.

use std::collections::VecDeque;
use std::net::SocketAddr;

use bytes::{Buf, BytesMut};
use resp::Command;
use rustc_hash::FxHashMap;

use crate::events::Event;

/// An empty buffer keeps its allocation if it held at most this many bytes.
const KEPT_BYTES: usize = 2 << 10;

/// A frame gets this much room as soon as it starts to arrive. Beyond that, its room grows with the
/// bytes that have arrived.
const RESERVED_BYTES: usize = 2 << 20;
/// The caller reads at most this many bytes from a socket at a time. TLS may add the rest of a record.
pub const READ_BYTES_MAX: usize = 64 << 10;
/// A buffer up to this length grows by doubling.
const DOUBLED_BYTES_MAX: usize = 64 << 10;

/// Identifies a connection to a client or a node. A gateway never reuses an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Socket(pub u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Connect to a node at `host:port`. The socket can have unsent bytes before it is connected.
    Connect {
        socket: Socket,
        address: String,
    },
    /// The socket's output buffer went from empty to non-empty.
    Write(Socket),
    /// Resume reading from this socket, which was paused.
    Read(Socket),
    /// Close the socket. The gateway has forgotten it, and ignores further calls for it.
    Close(Socket),
    /// Like `Close`, for an idle upstream connection whose node supports
    /// [`Request::Release`](resp::gateway::Request::Release).
    Release(Socket),
    Event(Event),
}

/// The memory that a socket uses outside the [`Gateway`](crate::Gateway): in the kernel and in TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Queued {
    /// Memory for the input that has not been read.
    pub input_bytes: usize,
    /// Memory for the output that the peer has not acknowledged.
    pub output_bytes: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Role {
    Client,
    Upstream {
        client: Socket,
    },
    /// An upstream connection that a newer one has replaced.
    PreviousUpstream {
        client: Socket,
    },
    /// A connection to another node, for a command such as `CLIENT LIST`.
    Broadcast {
        client: Socket,
    },
    /// A broadcast connection between two commands.
    IdleBroadcast,
    SharedUpstream,
    Multicast,
    Heartbeat,
    /// A connection to a follower, for read rounds.
    Rounds,
}

impl Role {
    /// Returns how many of [`Sockets::descriptors_max`] a socket with this role takes. A client
    /// reserves one for its upstream connection. The other roles have a separate reserve.
    fn descriptors(self) -> usize {
        match self {
            Role::Client => 2,
            Role::PreviousUpstream { .. } | Role::Broadcast { .. } | Role::IdleBroadcast => 1,
            Role::Upstream { .. }
            | Role::SharedUpstream
            | Role::Multicast
            | Role::Heartbeat
            | Role::Rounds => 0,
        }
    }
}

/// A FIFO byte buffer.
#[derive(Debug, Default)]
pub(crate) struct Buffer {
    pub(crate) bytes: BytesMut,
    /// Upper bound on the removed bytes that still occupy the allocation of `bytes`.
    removed_bytes: usize,
}

impl Buffer {
    /// Removes the first `count` bytes. Copies the rest into a new allocation if most of the old
    /// one is unused.
    pub(crate) fn remove(&mut self, count: usize) {
        self.bytes.advance(count);
        self.removed_bytes += count;
        if self.removed_bytes > self.bytes.len().max(KEPT_BYTES) {
            *self = Buffer { bytes: self.bytes[..].into(), removed_bytes: 0 };
        }
    }

    /// Calls the `read` callback with the buffered bytes followed by `received`. `read` returns how
    /// many bytes it consumed, and the rest stays buffered.
    pub(crate) fn read_with(&mut self, received: &[u8], read: impl FnOnce(&[u8]) -> usize) {
        if self.bytes.is_empty() {
            self.bytes.extend_from_slice(&received[read(received)..]);
        } else {
            self.bytes.extend_from_slice(received);
            self.remove(read(&self.bytes));
        }
    }

    /// Returns the size of the allocation. Unused capacity counts, because the allocator reuses
    /// pages that are already resident.
    fn memory_bytes(&self) -> usize {
        let bytes = self.bytes.capacity() + self.removed_bytes;
        if bytes <= 2 * KEPT_BYTES { self.bytes.len() } else { bytes }
    }
}

/// Makes room for `count` more bytes. A long buffer does not double, because its unused capacity
/// counts against the memory limit.
pub(crate) fn reserve(out: &mut BytesMut, count: usize) {
    let needed = out.len() + count;
    if needed > out.capacity().max(DOUBLED_BYTES_MAX) {
        reallocate(out, needed + (out.len() / 2).max(needed / 16));
    }
}

fn reallocate(bytes: &mut BytesMut, capacity: usize) {
    let previous = std::mem::replace(bytes, BytesMut::with_capacity(capacity));
    bytes.extend_from_slice(&previous);
}

/// Appends a command as RESP.
pub(crate) fn put_command(out: &mut BytesMut, command: Command<'_>) {
    // A short word takes up to three bytes more than in `encoded`.
    reserve(out, command.encoded().len() + 3 * command.len());
    resp::gateway::put_command(out, command.words());
}

#[derive(Debug)]
struct Connection {
    role: Role,
    /// The client's address, if it is connected over TCP.
    address: Option<SocketAddr>,
    unsent: Buffer,
    /// The start of an incomplete request or frame.
    unread: Buffer,
    queued: Queued,
    may_read: bool,
    /// Whether `unread` starts with frames that wait for a read round.
    is_held: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Sockets {
    open: FxHashMap<Socket, Connection>,
    last_number: u64,
    outputs: VecDeque<Output>,
    /// See [`crate::Gateway::limit_descriptors`].
    pub(crate) descriptors_max: Option<usize>,
    descriptors: usize,
}

impl Sockets {
    /// Returns an id without a connection. All methods treat it like a closed socket.
    pub(crate) fn new_id(&mut self) -> Socket {
        self.last_number += 1;
        Socket(self.last_number)
    }

    pub(crate) fn add(&mut self, role: Role) -> Socket {
        self.descriptors += role.descriptors();
        let socket = self.new_id();
        let (address, unsent, unread, queued, is_held) = Default::default();
        self.open.insert(
            socket,
            Connection { role, address, unsent, unread, queued, may_read: true, is_held },
        );
        socket
    }

    pub(crate) fn connect(&mut self, role: Role, address: &str) -> Socket {
        let socket = self.add(role);
        self.outputs.push_back(Output::Connect { socket, address: address.to_owned() });
        socket
    }

    pub(crate) fn close(&mut self, socket: Socket) {
        self.remove(socket, Output::Close);
    }

    pub(crate) fn release(&mut self, socket: Socket) {
        self.remove(socket, Output::Release);
    }

    fn remove(&mut self, socket: Socket, output: fn(Socket) -> Output) {
        if let Some(connection) = self.open.remove(&socket) {
            self.descriptors -= connection.role.descriptors();
            self.outputs.push_back(output(socket));
        }
    }

    pub(crate) fn role(&self, socket: Socket) -> Option<Role> {
        self.open.get(&socket).map(|connection| connection.role)
    }

    /// Whether `count` more connections leave every client its upstream connection.
    pub(crate) fn has_spare(&self, count: usize) -> bool {
        self.descriptors_max.is_none_or(|max| self.descriptors + count <= max)
    }

    pub(crate) fn set_role(&mut self, socket: Socket, role: Role) {
        if let Some(connection) = self.open.get_mut(&socket) {
            self.descriptors =
                self.descriptors + role.descriptors() - connection.role.descriptors();
            connection.role = role;
        }
    }

    pub(crate) fn address(&self, socket: Socket) -> Option<SocketAddr> {
        self.open.get(&socket)?.address
    }

    pub(crate) fn set_address(&mut self, socket: Socket, address: SocketAddr) {
        if let Some(connection) = self.open.get_mut(&socket) {
            connection.address = Some(address);
        }
    }

    /// Calls `put` to append to the socket's output buffer. Does nothing if the socket is closed.
    pub(crate) fn write(&mut self, socket: Socket, put: impl FnOnce(&mut BytesMut)) {
        let Some(Connection { unsent, .. }) = self.open.get_mut(&socket) else { return };
        let was_empty = unsent.bytes.is_empty();
        put(&mut unsent.bytes);
        if was_empty && !unsent.bytes.is_empty() {
            self.outputs.push_back(Output::Write(socket));
        }
    }

    pub(crate) fn send(&mut self, socket: Socket, bytes: &[u8]) {
        self.write(socket, |out| {
            // Subscribers get the same bytes. If their buffers had equal capacities, a single
            // message would make the gateway copy all of them.
            let needed = out.len() + bytes.len();
            if (out.capacity().max(KEPT_BYTES) + 1..=DOUBLED_BYTES_MAX).contains(&needed)
                && !out.is_empty()
            {
                reallocate(out, needed * (48 + (socket.0 % 31) as usize) / 32);
            }
            reserve(out, bytes.len());
            out.extend_from_slice(bytes);
        });
    }

    pub(crate) fn unsent(&self, socket: Socket) -> &[u8] {
        self.open.get(&socket).map_or(&[], |connection| &connection.unsent.bytes)
    }

    pub(crate) fn consume_sent(&mut self, socket: Socket, count: usize) {
        if let Some(connection) = self.open.get_mut(&socket) {
            connection.unsent.remove(count);
        }
    }

    pub(crate) fn swap_unread(&mut self, socket: Socket, unread: &mut Buffer) {
        if let Some(connection) = self.open.get_mut(&socket) {
            std::mem::swap(&mut connection.unread, unread);
        }
    }

    /// Allocates room for the frame whose start is buffered and for one more read, so that a long
    /// reply is not copied each time that its buffer grows.
    pub(crate) fn reserve_for_frame(&mut self, socket: Socket) {
        let Some(Connection { unread, .. }) = self.open.get_mut(&socket) else { return };
        let (len, capacity) = (unread.bytes.len(), unread.bytes.capacity());
        if let Some(frame_bytes) = resp::gateway::frame_bytes(&unread.bytes)
            && frame_bytes > capacity.max(DOUBLED_BYTES_MAX)
            && capacity < len + 2 * READ_BYTES_MAX
        {
            let wanted_bytes = frame_bytes.min(RESERVED_BYTES.max(4 * len));
            reallocate(&mut unread.bytes, wanted_bytes + 2 * READ_BYTES_MAX);
            unread.removed_bytes = 0;
        }
    }

    pub(crate) fn set_queued(&mut self, socket: Socket, queued: Queued) {
        if let Some(connection) = self.open.get_mut(&socket) {
            connection.queued = queued;
        }
    }

    /// Whether all output has left the gateway, and none is known to wait in the kernel.
    pub(crate) fn is_flushed(&self, socket: Socket) -> bool {
        let connection = self.open.get(&socket);
        connection.is_none_or(|it| it.unsent.bytes.is_empty() && it.queued.output_bytes == 0)
    }

    pub(crate) fn may_read(&self, socket: Socket) -> bool {
        self.open.get(&socket).is_some_and(|connection| connection.may_read && !connection.is_held)
    }

    pub(crate) fn set_held(&mut self, socket: Socket, is_held: bool) {
        let Some(connection) = self.open.get_mut(&socket) else { return };
        if std::mem::replace(&mut connection.is_held, is_held) && !is_held {
            self.outputs.push_back(Output::Read(socket));
        }
    }

    pub(crate) fn set_may_read(&mut self, socket: Socket, may_read: bool) {
        let Some(connection) = self.open.get_mut(&socket) else { return };
        if may_read && !connection.may_read {
            self.outputs.push_back(Output::Read(socket));
        }
        connection.may_read = may_read;
    }

    pub(crate) fn buffered_bytes(&self, socket: Socket) -> usize {
        self.open.get(&socket).map_or(0, |it| it.unsent.bytes.len() + it.unread.bytes.len())
    }

    pub(crate) fn memory_bytes(&self, socket: Socket) -> usize {
        self.open.get(&socket).map_or(0, |Connection { unsent, unread, queued, .. }| {
            // A frame is copied once it is complete. Leave room for that if it is long.
            let copy_bytes = unread.bytes.len().saturating_sub(RESERVED_BYTES) / 2;
            let queued_bytes = queued.input_bytes + queued.output_bytes;
            unsent.memory_bytes() + unread.memory_bytes() + copy_bytes + queued_bytes
        })
    }

    pub(crate) fn report(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    pub(crate) fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }
}
