//! Starts the threads of a node.

use std::io;
use std::thread::JoinHandle;

/// Stack size in bytes: the usual size for a main thread. Only the used part takes memory.
const STACK_BYTES: usize = 8 << 20;

pub(crate) fn start(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    // A test breaks a rule only for its own thread. Break the same rules for the new thread.
    #[cfg(debug_assertions)]
    let work = {
        let (of_paxos, of_node) = (paxos::broken_rules(), crate::broken_rules());
        move || {
            paxos::break_rules(&of_paxos);
            crate::break_rules(&of_node);
            work();
        }
    };
    std::thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES).spawn(work)
}

/// Starts a thread with a low priority, because other threads have more urgent work.
pub(crate) fn start_behind(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let lowered = move || {
        // Every account may lower the priority of its own threads.
        let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 10);
        work();
    };
    start(name, lowered).map(drop)
}
