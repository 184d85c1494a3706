//! Spawns child processes that never outlive this process. `PR_SET_PDEATHSIG` makes the kernel kill
//! a child when the *thread* that created it exits, so all children are spawned by one thread that
//! lives as long as the process.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::sync::{OnceLock, mpsc};

use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};

#[derive(Debug)]
pub struct ChildProcess(pub Child);

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // Ignore errors: both calls fail only if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

type SpawnRequest = (Command, mpsc::Sender<io::Result<Child>>);

/// Spawns a child in its own process group, so that Ctrl-C in the terminal does not reach it.
pub fn spawn(mut command: Command) -> io::Result<ChildProcess> {
    static SPAWNER: OnceLock<mpsc::Sender<SpawnRequest>> = OnceLock::new();
    let spawner = SPAWNER.get_or_init(start_spawner_thread);
    let parent = getpid();
    command.process_group(0);
    api::process::tune_memcpy(&mut command);
    // SAFETY: the closure makes only async-signal-safe system calls, and allocates no memory.
    unsafe {
        command.pre_exec(move || {
            set_parent_process_death_signal(Some(Signal::KILL))?;
            // If the parent died before the death signal was set, the kernel will never kill this
            // child, so abort before `exec`.
            if getppid() == Some(parent) {
                Ok(())
            } else {
                Err(io::Error::from(rustix::io::Errno::SRCH))
            }
        });
    }
    let (child_sender, child_receiver) = mpsc::channel();
    spawner.send((command, child_sender)).expect("the spawner thread lives as long as the process");
    child_receiver.recv().expect("the spawner thread responds to every request").map(ChildProcess)
}

/// Starts the thread that spawns all children, and returns its request channel.
fn start_spawner_thread() -> mpsc::Sender<SpawnRequest> {
    let (requests, inbox) = mpsc::channel::<SpawnRequest>();
    std::thread::Builder::new()
        .name("spawner".to_owned())
        .spawn(move || {
            for (mut command, response) in inbox {
                // An error only means that the caller is no longer waiting for the child.
                let _ = response.send(command.spawn());
            }
        })
        .expect("the system can create a thread");
    requests
}
