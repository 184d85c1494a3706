//! Spawns the node's threads, and sets the priority of background work.

use std::io;
use std::thread::JoinHandle;

/// Stack size in bytes, the same as a typical main thread's. Only the part in use consumes memory.
const STACK_BYTES: usize = 8 << 20;

pub(crate) fn start(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    // Tests can disable safety rules to inject bugs. That setting is thread-local, so copy it to
    // the new thread.
    #[cfg(debug_assertions)]
    let work = {
        let (paxos_rules, node_rules) = (paxos::broken_rules(), crate::broken_rules());
        move || {
            paxos::break_rules(&paxos_rules);
            crate::break_rules(&node_rules);
            work();
        }
    };
    std::thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES).spawn(work)
}

/// Starts a low-priority thread for background work.
pub(crate) fn start_low_priority(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let low_priority_work = move || {
        // This needs no privileges: any user may lower the priority of their own threads.
        let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 10);
        work();
    };
    start(name, low_priority_work).map(drop)
}

/// Makes this process give way to a node on the same machine: it gets less CPU time, and the OOM
/// killer picks it first. Call this before starting any thread.
pub fn yield_to_node() {
    const NICENESS: i32 = 5;
    // Ignore errors: a container may forbid these changes.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let _ = rustix::process::nice(NICENESS);
}
