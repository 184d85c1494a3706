//! The environment in which the tools start `paxos-node`.

use std::process::Command;

/// Makes a process copy memory with vector instructions on AMD CPUs. Before version 2.40, glibc
/// uses `rep movsb`, which Zen 3 and later run several times slower if the two addresses are almost
/// equally aligned (glibc bug 30994). That is the case whenever a header precedes a large value,
/// and it costs such values a third of their throughput. The operator's own tunables take
/// precedence.
pub fn tune_memcpy(command: &mut Command) {
    const NAME: &str = "GLIBC_TUNABLES";
    if is_amd() && std::env::var_os(NAME).is_none() {
        command.env(NAME, "glibc.cpu.x86_rep_movsb_threshold=0x7fffffff");
    }
}

/// Only AMD's CPUs have SSE4a.
#[cfg(target_arch = "x86_64")]
fn is_amd() -> bool {
    is_x86_feature_detected!("sse4a")
}

#[cfg(not(target_arch = "x86_64"))]
fn is_amd() -> bool {
    false
}
