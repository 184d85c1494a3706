//! Emulates a cloud on one machine: disks with a fixed fsync time, and zones with a fixed
//! round-trip time. Both apply to this process and to every server that it starts, without the
//! servers' cooperation.
//!
//! - A seccomp filter hands each `fsync` and `fdatasync` to a thread that reports success after
//!   the delay. No real fsync takes place, so the machine's own disk does not matter.
//! - A TUN device takes the packets for [`Route::CLOUD`]'s `connect` address. A thread delays each
//!   one, swaps its source and destination addresses, and hands it back to the kernel, which then
//!   delivers it to the `listen` address.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, FromRawFd};
use std::process::Command;
use std::time::{Duration, Instant};

const DEVICE: &str = "zones";
/// The packet size of cloud networks.
const MTU: usize = 9000;
/// The position of the source and destination addresses in an IPv4 header. Swapping them changes no
/// checksum.
const ADDRESSES: std::ops::Range<usize> = 12..20;
/// A timer that is later than this shows a pause of the machine, which must not shorten later delays.
const LATENESS_MAX: Duration = Duration::from_micros(100);

/// Where servers listen, and where clients and other servers reach them.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    pub listen: Ipv4Addr,
    pub connect: Ipv4Addr,
}

impl Route {
    pub const LOOPBACK: Route = Route { listen: Ipv4Addr::LOCALHOST, connect: Ipv4Addr::LOCALHOST };
    pub const CLOUD: Route =
        Route { listen: Ipv4Addr::new(192, 0, 2, 1), connect: Ipv4Addr::new(192, 0, 2, 2) };
}

/// Starts the emulation, which lasts as long as this process. The process must run as root, in a
/// network namespace of its own.
pub fn start(fsync: Duration, round_trip: Duration) -> io::Result<()> {
    let (device, listener) = (create_device()?, intercept_fsyncs()?);
    spawn_delay_line(device, round_trip / 2, receive_packet, deliver_packet)?;
    spawn_delay_line(listener, fsync, receive_fsync, finish_fsync)
}

/// Starts a thread that takes items from `file` as they arrive, and releases each after `delay`.
///
/// Errors are ignored. They concern a single packet, which TCP resends, or an fsync whose process
/// was killed.
fn spawn_delay_line<T: 'static>(
    file: File,
    delay: Duration,
    receive: fn(&File) -> io::Result<T>,
    release: fn(&File, T) -> io::Result<()>,
) -> io::Result<()> {
    let run = move || {
        // With real-time priority, busy servers cannot make the delay longer.
        // SAFETY: the call only reads its argument.
        unsafe {
            libc::sched_setscheduler(0, libc::SCHED_FIFO, &libc::sched_param { sched_priority: 1 })
        };
        let mut queue = VecDeque::<(Instant, T)>::new();
        // A timer fires late, by up to 0.1 ms on an idle virtual CPU. This moving average is
        // subtracted from the delay.
        let mut lateness = Duration::ZERO;
        loop {
            let due = queue.front().map(|(due, _)| *due);
            if !wait_for_input(&file, due) {
                let late = due.map_or(lateness, |due| due.elapsed().min(LATENESS_MAX));
                lateness = (15 * lateness + late) / 16;
            } else if let Ok(item) = receive(&file) {
                queue.push_back((Instant::now() + delay.saturating_sub(lateness), item));
            }
            while queue.front().is_some_and(|(due, _)| *due <= Instant::now()) {
                let (_, item) = queue.pop_front().expect("the queue is not empty");
                let _ = release(&file, item);
            }
        }
    };
    std::thread::Builder::new().name("delay".to_owned()).spawn(run).map(drop)
}

/// Returns false if `deadline` passes before `file` is readable.
fn wait_for_input(file: &File, deadline: Option<Instant>) -> bool {
    let left = deadline.map(|it| it.saturating_duration_since(Instant::now()));
    let left = left.unwrap_or(Duration::from_secs(60));
    let timeout =
        libc::timespec { tv_sec: left.as_secs() as _, tv_nsec: left.subsec_nanos().into() };
    let mut polled = libc::pollfd { fd: file.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: both pointers refer to one initialized value each.
    unsafe { libc::ppoll(&mut polled, 1, &timeout, std::ptr::null()) > 0 }
}

fn check(result: libc::c_long) -> io::Result<libc::c_long> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

fn create_device() -> io::Result<File> {
    let device = File::options().read(true).write(true).open("/dev/net/tun")?;
    // SAFETY: all fields of `ifreq` are valid as zeros.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(DEVICE.bytes()) {
        *to = from as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: `TUNSETIFF` takes an `ifreq`.
    check(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &mut request) }.into())?;
    let Route { listen, connect } = Route::CLOUD;
    for words in [
        "link set lo up".to_owned(),
        format!("address add {listen} peer {connect} dev {DEVICE}"),
        format!("link set {DEVICE} mtu {MTU} txqueuelen 10000 up"),
    ] {
        if !Command::new("ip").args(words.split(' ')).status()?.success() {
            return Err(io::Error::other(format!("`ip {words}` failed")));
        }
    }
    Ok(device)
}

fn receive_packet(mut device: &File) -> io::Result<Vec<u8>> {
    let mut buffer = [0; MTU];
    let length = device.read(&mut buffer)?;
    Ok(buffer[..length].to_vec())
}

fn deliver_packet(mut device: &File, mut packet: Vec<u8>) -> io::Result<()> {
    // The kernel also sends IPv6 router solicitations.
    if packet.len() < ADDRESSES.end || packet[0] >> 4 != 4 {
        return Ok(());
    }
    packet[ADDRESSES].rotate_left(4);
    device.write_all(&packet)
}

/// Installs the filter in all threads, and returns the descriptor that reports their fsyncs.
fn intercept_fsyncs() -> io::Result<File> {
    let instruction = |code: u32, jt, k| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let jump_if_equal = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
    let mut filter = [
        // The system call's number is the first field of `seccomp_data`.
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        instruction(jump_if_equal, 2, libc::SYS_fsync as u32),
        instruction(jump_if_equal, 1, libc::SYS_fdatasync as u32),
        instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
        instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_USER_NOTIF),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER
        | libc::SECCOMP_FILTER_FLAG_TSYNC
        | libc::SECCOMP_FILTER_FLAG_TSYNC_ESRCH
        // Without this flag, some kernels slow down filtered processes with a Spectre mitigation.
        | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: `program` points to `filter`, which outlives the call. The result is a new descriptor.
    unsafe {
        let listener =
            libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &program);
        Ok(File::from_raw_fd(check(listener)? as libc::c_int))
    }
}

/// Returns the id of a pending fsync.
fn receive_fsync(listener: &File) -> io::Result<u64> {
    // SAFETY: the request takes a zeroed `seccomp_notif`.
    unsafe {
        let mut call: libc::seccomp_notif = std::mem::zeroed();
        check(libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &mut call).into())?;
        Ok(call.id)
    }
}

fn finish_fsync(listener: &File, id: u64) -> io::Result<()> {
    let success = libc::seccomp_notif_resp { id, val: 0, error: 0, flags: 0 };
    // SAFETY: the request takes a `seccomp_notif_resp`.
    let result =
        unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &success) };
    check(result.into()).map(drop)
}
