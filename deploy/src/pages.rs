//! Reads the page `/status` of a node through ssh, if this machine cannot reach the HTTP port.

use std::time::Duration;

use monitoring::sample::Failure;

use crate::error::{Error, LoginFailure};
use crate::ssh::Session;
use crate::supervisor;

const NO_NODE: i32 = 3;
/// Time limit for the script on the host. Some hosts need seconds to start a shell.
const READ_WITHIN: Duration = Duration::from_secs(10);

pub async fn read(session: &Session, host: &hosts::Host) -> Result<String, Failure> {
    let script = format!(
        r#"{}node_find || exit {NO_NODE}
timeout 2 "/proc/$pid/exe" get /status --config "$d/node.toml" || exit 1
"#,
        supervisor::prelude(host)
    );
    let output = session
        .try_run("read the status page of the node", &script, READ_WITHIN)
        .await
        .map_err(|error| Failure::Silent(reason(&error)))?;
    let page = output.stdout.trim();
    match output.status {
        0 => Ok(page.to_owned()),
        NO_NODE => Err(Failure::Stopped("no node runs on this host".to_owned())),
        // A node that still reads its journal has no status yet.
        _ if page.contains("no status yet") => Err(Failure::Loading(page.to_owned())),
        _ => Err(Failure::Frozen("the node runs, but it does not answer".to_owned())),
    }
}

/// Returns whether the host of a failed login is down, is slow, or refuses the login.
pub fn failed_login(error: &Error) -> Failure {
    let failure = match error.login {
        Some(LoginFailure::Slow) => Failure::Silent,
        Some(LoginFailure::Unreachable) => Failure::Unreachable,
        _ => Failure::NoLogin,
    };
    failure(reason(error))
}

/// Returns the first line of the cause of an error, for the status table.
fn reason(error: &Error) -> String {
    let cause = error.causes.iter().find(|cause| !cause.starts_with("exit status"));
    cause.unwrap_or(&error.doing).lines().next().unwrap_or_default().to_owned()
}
