//! The messages between `paxosctl` and `paxos-host serve`.
//!
//! `paxosctl` sends one request at a time, as a line of JSON. The bytes of a file follow a [`Put`].
//! The host answers with [`Frame`]s, each a line of JSON. `paxosctl` does not trust the answers,
//! because an attacker may control the host.

mod requests;
mod values;

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use requests::*;
pub use values::*;

/// Raise this number with each change of a message.
pub const VERSION: u32 = 12;
/// `serve` begins its output with a line of this word and the [`VERSION`].
pub const GREETING: &str = "paxos-host-serves";

/// The account of the node after a login as root or with sudo.
pub const NODE_ACCOUNT: &str = "paxos";
/// Maximum time for a node to transfer leadership, sync its journal and exit. Then it is killed.
pub const STOP_BOUND: Duration = Duration::from_secs(20);
/// A host frees the operator lock if its holder sends no request for this time.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Minimum speed of a transfer. Time limits are computed from it.
pub const BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// Maximum length of the bytes behind one [`Frame::Data`].
pub const PIECE_BYTES: usize = 256 << 10;

pub trait Request: Into<AnyRequest> {
    type Answer: Serialize + DeserializeOwned;
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Frame<T> {
    /// This many raw bytes follow the line. `total_bytes` is the length of the whole file, or 0.
    Data {
        bytes: usize,
        total_bytes: u64,
    },
    Done(T),
    Failed(Failure),
}

/// Declares all requests. Each line has the type of the answer, and whether the host refuses the
/// request without the operator lock.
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
                type Answer = $answer;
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
    ReadStatus -> Page, needs_lock: false;
    ReadFile -> Option<String>, needs_lock: false;
    ReadAudit -> (), needs_lock: false;
    ReadLogs -> (), needs_lock: false;
    ReadItem -> Output, needs_lock: false;
    ReadClock -> i64, needs_lock: false;
    RunProbe -> Probe, needs_lock: false;
    FindProgram -> bool, needs_lock: false;
    Connect -> Reach, needs_lock: false;
    Exec -> Output, needs_lock: false;
    AskNode -> Output, needs_lock: false;
    Download -> Downloaded, needs_lock: false;
    Bootstrap -> (), needs_lock: false;
    TestReboot -> (), needs_lock: false;
    AppendAudit -> (), needs_lock: false;

    ShowLock -> Option<Held>, needs_lock: false;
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
    SetUp -> Boot, needs_lock: true;
    Select -> (), needs_lock: true;
    Start -> Started, needs_lock: true;
    Confirm -> Option<FailedTrial>, needs_lock: true;
    Undo -> Option<FailedTrial>, needs_lock: true;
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
    /// Returns the time limit of this request. Both sides apply it.
    pub fn within(&self) -> Duration {
        let seconds = match self {
            AnyRequest::Exec(Exec { seconds, .. })
            | AnyRequest::AskNode(AskNode { seconds, .. }) => seconds.saturating_add(2),
            AnyRequest::Put(put) => 30 + put.bytes / BYTES_PER_SECOND_MIN,
            AnyRequest::Wipe(_) => 3600,
            // A download ends much earlier if it stalls, and the user ends `logs -f`.
            AnyRequest::Download(_) | AnyRequest::ReadLogs(ReadLogs { follows: true, .. }) => {
                7 * 24 * 3600
            }
            AnyRequest::ReadStatus(_) | AnyRequest::TestLock(_) | AnyRequest::RenewLock(_) => 10,
            // Each of these requests may wait for the end of two nodes, if a watcher fails its trial.
            AnyRequest::Start(_)
            | AnyRequest::Confirm(_)
            | AnyRequest::Undo(_)
            | AnyRequest::Hold(_)
            | AnyRequest::Stop(_) => 2 * STOP_BOUND.as_secs() + 30,
            AnyRequest::Reboot(it) => it.seconds.saturating_add(STOP_BOUND.as_secs() + 40),
            AnyRequest::RunProbe(_) => 60,
            _ => 30,
        };
        Duration::from_secs(seconds.min(u32::MAX.into()))
    }
}
