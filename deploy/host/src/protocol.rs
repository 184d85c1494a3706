//! The protocol between `paxosctl` and `paxos-host serve`.
//!
//! `paxosctl` sends one request at a time, as a line of JSON. A [`Put`] is followed by the bytes of
//! the file. The host responds with [`Frame`]s, each a line of JSON. `paxosctl` does not trust the
//! responses, because the host may be compromised.

mod requests;
mod values;

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use requests::*;
pub use values::*;

/// Increment this whenever a message changes.
pub const VERSION: u32 = 19;
/// The first line that `serve` prints consists of this word and the [`VERSION`].
pub const GREETING: &str = "paxos-host-serves";

/// The account that the node runs as when `paxosctl` logs in as root or uses sudo.
pub const NODE_ACCOUNT: &str = "paxos";
/// Like [`NODE_ACCOUNT`], for a gateway.
pub const GATEWAY_ACCOUNT: &str = "paxos-gateway";
/// Like [`NODE_ACCOUNT`], for the monitor.
pub const MONITOR_ACCOUNT: &str = "paxos-monitor";
/// How long a node may take to transfer leadership, fsync its journal and exit before it is killed.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// A host releases the operator lock if its holder sends no request for this long.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The slowest rate that timeouts allow for when a host processes or sends a file.
pub const BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// Maximum payload length of one [`Frame::Data`].
pub const PIECE_BYTES: usize = 256 << 10;

pub trait Request: Into<AnyRequest> {
    type Response: Serialize + DeserializeOwned;
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Frame<T> {
    /// A piece of a file: `bytes` raw bytes follow this frame's JSON line. `total_bytes` is the
    /// length of the whole file, or 0 if that is unknown.
    Data {
        bytes: usize,
        total_bytes: u64,
    },
    /// This many bytes of a [`Put`] have arrived. The sender cannot tell, because ssh buffers
    /// megabytes.
    Received(u64),
    Done(T),
    Failed(Failure),
}

/// Declares all requests. Each line gives the response type, and whether the request requires the
/// operator lock.
macro_rules! requests {
    ($($request:ident -> $answer:ty, needs_lock: $needs_lock:literal;)*) => {
        #[derive(Debug, Serialize, Deserialize)]
        pub enum AnyRequest {
            $($request($request),)*
        }

        impl AnyRequest {
            pub fn needs_lock(&self) -> bool {
                match self {
                    $(AnyRequest::$request(_) => $needs_lock,)*
                }
            }
        }

        $(
            impl Request for $request {
                type Response = $answer;
            }

            impl From<$request> for AnyRequest {
                fn from(request: $request) -> AnyRequest {
                    AnyRequest::$request(request)
                }
            }
        )*
    };
}

requests! {
    ReadSurvey -> Survey, needs_lock: false;
    ReadStatus -> StatusResponse, needs_lock: false;
    ReadFile -> Option<String>, needs_lock: false;
    ReadAudit -> (), needs_lock: false;
    ReadLogs -> (), needs_lock: false;
    ReadItem -> Output, needs_lock: false;
    ReadClock -> i64, needs_lock: false;
    RunProbe -> Probe, needs_lock: false;
    FindProgram -> bool, needs_lock: false;
    CheckAlertmanagerConfig -> ConfigVerdict, needs_lock: false;
    RunPromtool -> Option<Output>, needs_lock: false;
    Connect -> Reachability, needs_lock: false;
    Exec -> Output, needs_lock: false;
    AskNode -> Output, needs_lock: false;
    SendPatches -> Output, needs_lock: false;
    ReadUsers -> Output, needs_lock: false;
    Download -> Downloaded, needs_lock: false;
    Bootstrap -> (), needs_lock: false;
    TestReboot -> (), needs_lock: false;
    AppendAudit -> (), needs_lock: false;

    ShowLock -> Option<LockStatus>, needs_lock: false;
    TestLock -> (), needs_lock: false;
    TakeLock -> (), needs_lock: false;
    RenewLock -> (), needs_lock: true;
    ReleaseLock -> (), needs_lock: false;
    BreakLock -> (), needs_lock: false;

    Put -> (), needs_lock: true;
    WriteFile -> (), needs_lock: true;
    WriteSettings -> (), needs_lock: true;
    WriteAccess -> (), needs_lock: true;
    WriteBackupJob -> (), needs_lock: true;
    WriteAlertSecrets -> (), needs_lock: true;
    ChangeReceivers -> (), needs_lock: true;
    WriteCustomFiles -> (), needs_lock: true;
    SetUp -> Boot, needs_lock: true;
    Select -> (), needs_lock: true;
    Start -> Started, needs_lock: true;
    Confirm -> Option<FailedDeployment>, needs_lock: true;
    Undo -> Option<FailedDeployment>, needs_lock: true;
    Stop -> Stopped, needs_lock: true;
    Hold -> Stopped, needs_lock: true;
    KeepStopped -> (), needs_lock: true;
    Reboot -> (), needs_lock: true;
    Format -> (), needs_lock: true;
    SkipRequest -> (), needs_lock: true;
    Retire -> bool, needs_lock: true;
    SetAside -> String, needs_lock: true;
    ClearRecovery -> (), needs_lock: true;
    Wipe -> (), needs_lock: true;
}

impl AnyRequest {
    /// Returns the timeout for this request. Both sides enforce it. For a [`Put`], it starts when
    /// the last byte has arrived.
    pub fn timeout(&self) -> Duration {
        let seconds = match self {
            AnyRequest::Exec(Exec { seconds, .. })
            | AnyRequest::AskNode(AskNode { seconds, .. }) => seconds.saturating_add(2),
            AnyRequest::Put(put) => 30 + put.bytes / BYTES_PER_SECOND_MIN,
            AnyRequest::RunPromtool(RunPromtool { text, .. })
            | AnyRequest::WriteCustomFiles(WriteCustomFiles(Some(text))) => {
                30 + text.0.len() as u64 / BYTES_PER_SECOND_MIN
            }
            AnyRequest::SendPatches(it) => 120 + it.0.0.len() as u64 / BYTES_PER_SECOND_MIN,
            AnyRequest::Wipe(_) | AnyRequest::ReadUsers(_) => 3600,
            // Effectively unlimited: a stalled download is aborted much earlier, and `logs -f` runs
            // until the user interrupts it.
            AnyRequest::Download(_) | AnyRequest::ReadLogs(ReadLogs { follows: true, .. }) => {
                7 * 24 * 3600
            }
            AnyRequest::ReadStatus(_) | AnyRequest::TestLock(_) | AnyRequest::RenewLock(_) => 10,
            // If a new agent is rolled back, each of these requests may have to wait for two node
            // processes to exit.
            AnyRequest::Start(_)
            | AnyRequest::Confirm(_)
            | AnyRequest::Undo(_)
            | AnyRequest::Hold(_)
            | AnyRequest::Stop(_) => 2 * STOP_TIMEOUT.as_secs() + 30,
            AnyRequest::Reboot(it) => it.seconds.saturating_add(STOP_TIMEOUT.as_secs() + 40),
            AnyRequest::RunProbe(_) => 60,
            _ => 30,
        };
        Duration::from_secs(seconds.min(u32::MAX.into()))
    }
}
