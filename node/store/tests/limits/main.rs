//! Tests the store's limits: they must account for what a request actually uses, abort a request
//! atomically, and allow heavy but legitimate requests.

#[expect(unsafe_code, reason = "a global allocator measures actual memory usage")]
#[path = "../../../tests/fuzz_input/memory.rs"]
mod allocator;
mod atomic;
mod heavy;
mod memory;
mod streams;

use store::activity::CallLog;
use store::commands::{Cost, Transaction, Watch};
use store::resp::{CommandBuf, Protocol, Reply, ReplyWriter};
use store::{Applying, Limit, Limits, Loader, STORE_VERSION_NEWEST, Sender, Store};

/// A store that applies all requests in one log entry, until a test changes `slot`.
#[derive(Clone)]
struct Node {
    store: Store,
    slot: u64,
}

struct Applied {
    cost: Cost,
    rejection: Option<Limit>,
    /// The reply, truncated to the number of bytes that the node was told to keep.
    reply: Vec<u8>,
}

impl Node {
    fn new(limits: Limits) -> Node {
        let mut store = Store::new();
        store.set_version(STORE_VERSION_NEWEST);
        store.set_limits(limits);
        let mut node = Node { store, slot: 1 };
        node.store.mark_time(node.applying());
        node
    }

    fn applying(&self) -> Applying {
        Applying { slot: self.slot, time_ms: 1, seed: self.slot }
    }

    /// Applies a request, keeping at most `kept_bytes` of the reply. Pass 0 to simulate a node that
    /// the client is not connected to.
    fn apply(&mut self, request: &CommandBuf, kept_bytes: usize) -> Applied {
        let (log, mut reply) = (CallLog::default(), ReplyWriter::new(Protocol::Resp2, kept_bytes));
        let cost = self.store.apply_command(
            self.applying(),
            (Sender::OPEN, request.as_command()),
            &[],
            &log,
            &mut reply,
        );
        Applied { cost, rejection: log.rejection(), reply: reply.into_bytes() }
    }

    fn rejection(&mut self, request: &CommandBuf) -> Option<Limit> {
        self.apply(request, 0).rejection
    }

    /// Executes a request that must succeed.
    fn run(&mut self, request: &CommandBuf) -> Reply {
        let reply = Reply::take(&mut &self.apply(request, usize::MAX).reply[..]).unwrap();
        assert!(!reply.is_error(), "{reply:?}");
        reply
    }

    fn run_line(&mut self, line: &str) -> Reply {
        self.run(&command(line))
    }

    /// Returns a node loaded from a snapshot of this one, which also verifies the state hash.
    fn reloaded(&self) -> Node {
        let mut loader = Loader::new(self.store.snapshot_head(), self.store.version());
        self.store.clone().snapshot_chunks(|chunk| loader.add(chunk)).unwrap();
        Node { store: loader.finish().unwrap(), slot: self.slot }
    }
}

fn command(line: &str) -> CommandBuf {
    CommandBuf::of(line.split_whitespace())
}

fn script(text: &str) -> CommandBuf {
    CommandBuf::of(["EVAL", text, "0"])
}

fn transaction(commands: impl IntoIterator<Item = CommandBuf>) -> CommandBuf {
    let mut atomic = Transaction::head(&[] as &[Watch<&[u8]>]);
    for command in commands {
        atomic.push(command.as_command().len().to_string().as_bytes());
        for word in command.as_command().words() {
            atomic.push(word);
        }
    }
    atomic
}

/// Repeats `pattern`, replacing `#` with each number from 1 to `count`.
fn numbered(pattern: &str, count: usize) -> String {
    (1..=count).map(|number| pattern.replace('#', &number.to_string()) + " ").collect()
}
