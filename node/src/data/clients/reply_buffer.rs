//! A connection's output buffer. It consists of several *pieces* (byte segments), so that long
//! replies need not be copied and all subscribers can share one long message.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// Once a buffer segment reaches this length, the next reply starts a new one.
const PIECE_BYTES: usize = 256 << 10;
/// A message shorter than this is copied instead of shared, because each shared piece needs a
/// separate write to the socket.
pub(in crate::data) const SHARED_BYTES_MIN: usize = 16 << 10;

/// A message shared by many clients. The memory limit counts it once, until it has been sent to the
/// last of them.
#[derive(Debug)]
pub(in crate::data) struct SharedBytes {
    bytes: Vec<u8>,
    /// Total memory used by all such messages.
    total_bytes: Arc<AtomicUsize>,
}

#[derive(Debug)]
enum Piece {
    Own(Vec<u8>),
    Shared(Arc<SharedBytes>),
}

#[derive(Debug, Default)]
pub(super) struct ReplyBuffer {
    /// Pieces that can no longer grow. None of them is empty.
    closed: VecDeque<Piece>,
    /// The last piece, which is still being appended to.
    open: Vec<u8>,
    /// Number of bytes of the first piece that were already written to the socket.
    sent_bytes: usize,
    /// The total length of `closed`.
    closed_bytes: usize,
    /// Memory used by the unshared pieces in `closed`.
    own_bytes: usize,
    /// Memory used by the shared pieces.
    shared_bytes: usize,
}

impl SharedBytes {
    pub(super) fn new(mut bytes: Vec<u8>, total_bytes: &Arc<AtomicUsize>) -> Arc<SharedBytes> {
        if bytes.len() >= SHARED_BYTES_MIN {
            bytes.shrink_to_fit();
        }
        total_bytes.fetch_add(bytes.len(), Relaxed);
        Arc::new(SharedBytes { bytes, total_bytes: Arc::clone(total_bytes) })
    }

    pub(in crate::data) fn as_slice(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for SharedBytes {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.bytes.len(), Relaxed);
    }
}

impl Piece {
    fn bytes(&self) -> &[u8] {
        match self {
            Piece::Own(bytes) => bytes,
            Piece::Shared(shared) => &shared.bytes,
        }
    }
}

impl ReplyBuffer {
    /// Number of bytes not yet sent.
    pub(super) fn len(&self) -> usize {
        self.closed_bytes + self.open.len() - self.sent_bytes
    }

    /// Memory usage, excluding shared messages.
    pub(super) fn own_bytes(&self) -> usize {
        self.own_bytes + self.open.capacity()
    }

    pub(super) fn shared_bytes(&self) -> usize {
        self.shared_bytes
    }

    pub(super) fn copy(&mut self, bytes: &[u8]) {
        self.copy_with_header(b"", bytes);
    }

    /// Appends a header and its payload with at most one allocation.
    pub(super) fn copy_with_header(&mut self, header: &[u8], bytes: &[u8]) {
        // A partially sent piece must not grow, or it would never be freed while the client reads
        // slowly.
        let is_partly_sent = self.closed.is_empty() && self.sent_bytes > 0;
        if is_partly_sent || self.open.len() >= PIECE_BYTES {
            self.close_piece();
        }
        self.open.reserve(header.len() + bytes.len());
        self.open.extend_from_slice(header);
        self.open.extend_from_slice(bytes);
    }

    pub(super) fn push(&mut self, reply: Vec<u8>) {
        if self.len() == 0 || reply.len() >= PIECE_BYTES {
            self.close_piece();
            self.open = reply;
        } else {
            self.copy(&reply);
        }
    }

    pub(super) fn push_shared(&mut self, message: &Arc<SharedBytes>) {
        let len_bytes = message.bytes.len();
        if len_bytes < SHARED_BYTES_MIN {
            return self.copy(&message.bytes);
        }
        self.close_piece();
        self.closed_bytes += len_bytes;
        self.shared_bytes += len_bytes;
        self.closed.push_back(Piece::Shared(Arc::clone(message)));
    }

    fn close_piece(&mut self) {
        let piece = std::mem::take(&mut self.open);
        if !piece.is_empty() {
            self.closed_bytes += piece.len();
            self.own_bytes += piece.capacity();
            self.closed.push_back(Piece::Own(piece));
        }
    }

    /// Returns the unsent bytes of the first buffer segment.
    pub(super) fn next_bytes(&self) -> &[u8] {
        let first = self.closed.front().map_or(&self.open[..], Piece::bytes);
        &first[self.sent_bytes..]
    }

    /// Keeps only the first `count` unsent bytes.
    pub(super) fn truncate(&mut self, count: usize) {
        let mut previous = std::mem::take(self);
        while self.len() < count && previous.len() > 0 {
            let taken = previous.next_bytes().len().min(count - self.len());
            self.copy(&previous.next_bytes()[..taken]);
            previous.advance(taken);
        }
    }

    /// Consumes the first `count` bytes of [`ReplyBuffer::next_bytes`].
    pub(super) fn advance(&mut self, count: usize) {
        self.sent_bytes += count;
        if !self.next_bytes().is_empty() {
            return;
        }
        if self.len() == 0 {
            *self = ReplyBuffer::default();
            return;
        }
        self.closed_bytes -= std::mem::take(&mut self.sent_bytes);
        match self.closed.pop_front().expect("more bytes follow the first piece") {
            Piece::Own(bytes) => self.own_bytes -= bytes.capacity(),
            Piece::Shared(shared) => self.shared_bytes -= shared.bytes.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn bytes_are_sent_in_order_and_their_memory_is_freed() {
        let (mut buffer, total_bytes) = (ReplyBuffer::default(), Arc::default());
        let (mut expected, mut sent) = (Vec::new(), Vec::new());
        let mut random = SmallRng::seed_from_u64(1);
        for step in 0..1_000 {
            let len_bytes = [0, 5, SHARED_BYTES_MIN, PIECE_BYTES][random.random_range(0..4)];
            let kind = if step < 600 { random.random_range(0..8) } else { 3 };
            if kind < 3 {
                let bytes = vec![step as u8; len_bytes];
                expected.extend_from_slice(&bytes);
                match kind {
                    0 => buffer.copy(&bytes),
                    1 => buffer.push(bytes),
                    _ => buffer.push_shared(&SharedBytes::new(bytes, &total_bytes)),
                }
            } else {
                let count = buffer.next_bytes().len().min(len_bytes);
                sent.extend_from_slice(&buffer.next_bytes()[..count]);
                buffer.advance(count);
            }
            assert_eq!(buffer.len(), expected.len() - sent.len());
            assert_eq!(buffer.shared_bytes(), total_bytes.load(Relaxed));
            assert!(buffer.own_bytes() + buffer.shared_bytes() >= buffer.len());
        }
        assert!(sent == expected);
        assert_eq!((buffer.own_bytes(), buffer.shared_bytes()), (0, 0));
    }
}
