//! Requests to the nodes' admin sockets. Changes are sent to the leader. Because the leader may
//! change and responses may be lost, a change is retried until the cluster state reflects it.

use std::time::Duration;

use api::admin::{MemberChange, Request};
use api::format::sanitize_text;
use api::status::{Configuration, NodeStatus};
use config::Members;
use paxos_host::protocol::{AskNode, Output};
use serde_json::Value;
use tokio::time::Instant;

use crate::discovery::cluster_state;
use crate::error::{Kind, Result};
use crate::remote::fleet::{Fleet, Member};
use crate::remote::ssh::excerpt;

/// Timeout for a response. It exceeds the node's own timeout of ten seconds, so that the node can
/// still report its error.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a rejected request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time to wait for a leader. An election usually takes less than a second.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// Exit code of `paxos-node admin` if the node rejected the request and a retry would not help.
const EXIT_REJECTED: i32 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub message: String,
    /// True if the node would reject a retry as well.
    pub is_final: bool,
}

impl Rejection {
    /// Parses the output of `paxos-node admin`. Returns `None` if the request succeeded.
    pub(crate) fn of(output: &Output) -> Option<Rejection> {
        if output.status == 0 {
            return None;
        }
        let message = excerpt(&output.stderr, 8).replace('\n', " ");
        let message = message.strip_prefix("error: ").unwrap_or(&message).to_owned();
        Some(Rejection { message, is_final: output.status == EXIT_REJECTED })
    }
}

/// Sends a request to a node's admin socket. Returns `Ok(Err(rejection))` if the node rejects it.
pub async fn request(member: &Member, request: &Request) -> Result<Result<Value, Rejection>> {
    let operands = request.operands();
    let action = format!("send `{}` to the node", operands[..operands.len().min(2)].join(" "));
    // The request may contain names and addresses from another host. They must not be interpreted
    // as options.
    if let Some(word) = operands.iter().find(|word| word.starts_with('-') && **word != "-") {
        let cause = format!(
            "a host reported the name or address {word:?}, which would be interpreted as an \
                 option"
        );
        return Err(member.session.error(Kind::Guard, &action).because(cause));
    }
    let request = AskNode { arguments: request.arguments(), seconds: RESPONSE_TIMEOUT.as_secs() };
    let output = member.call(&action, request).await?;
    if let Some(rejection) = Rejection::of(&output) {
        return Ok(Err(rejection));
    }
    // Parse the JSON directly, because `Member::parse` would truncate the member list, which is a
    // single long string.
    let response = serde_json::from_str(&output.stdout).map(Ok);
    response.map_err(|cause| member.session.error(Kind::Remote, &action).because(cause))
}

/// Waits until there is a leader, and returns its host and status.
pub async fn await_leader(fleet: &Fleet, action: &str) -> Result<(Member, NodeStatus)> {
    let poll = cluster_state::poll(LEADER_TIMEOUT);
    loop {
        let state = cluster_state::read(fleet).await;
        if let Some((leader, status)) = state.leader() {
            return Ok((leader.clone(), status.clone()));
        }
        if !poll.next_try().await {
            return Err(state.no_leader(action));
        }
    }
}

/// Sends `change` to the leader, retrying until the leader's configuration satisfies `is_done`.
/// Once the leader accepts the request, the change must become visible within `visible_within`.
pub async fn change(
    fleet: &Fleet,
    visible_within: Duration,
    action: &str,
    is_done: impl Fn(&Configuration) -> bool,
    change: MemberChange,
) -> Result<NodeStatus> {
    let change = Request::ChangeMembers(change);
    let mut rejection: Option<(Instant, Rejection)> = None;
    let mut first_accepted: Option<Instant> = None;
    loop {
        let (leader, status) = await_leader(fleet, action).await?;
        if is_done(&status.configuration) && !status.configuration.change_in_progress {
            return Ok(status);
        }
        // This check comes after `is_done`, because an earlier request may have succeeded even
        // though its response was lost. In that case the leader rejects the retry.
        if let Some((since, rejection)) = &rejection
            && (rejection.is_final || since.elapsed() > RETRY_TIMEOUT)
        {
            return Err(leader
                .session
                .error(Kind::Guard, action)
                .because(format!("the leader rejected this change: {}", rejection.message))
                .hint("`paxosctl status -o wide` shows the current state"));
        }
        if first_accepted.is_some_and(|at| at.elapsed() > visible_within) {
            return Err(leader
                .session
                .error(Kind::Unknown, action)
                .because(
                    "the leader accepted this change, but its configuration does not reflect it",
                )
                .hint("`paxosctl status -o wide` shows the current state"));
        }
        let Err(new_rejection) = request(&leader, &change).await? else {
            first_accepted.get_or_insert_with(Instant::now);
            rejection = None;
            continue;
        };
        // Retry, because the cause of the rejection may be transient, such as a concurrent change
        // or a new leader.
        let since = rejection.map_or_else(Instant::now, |(since, _)| since);
        rejection = Some((since, new_rejection));
        tokio::time::sleep(cluster_state::POLL_INTERVAL).await;
    }
}

/// Fetches the current membership from the leader, in `members.toml` format.
pub async fn members(leader: &Member) -> Result<Members> {
    let action = "read the membership from the leader";
    let error = || leader.session.error(Kind::Remote, action);
    let response = request(leader, &Request::ExportMembers).await?;
    let response = response.map_err(|rejection| error().because(rejection.message))?;
    let text = response["members_toml"].as_str().unwrap_or_default();
    // Sanitize the error, because it quotes parts of the response and the host may be compromised.
    let members = Members::parse_exported(text, "members.toml");
    members.map_err(|problems| error().because(sanitize_text(&problems.to_string())))
}

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Transfer {
    pub from: String,
    pub to: String,
    /// Duration of the transfer in ms, as measured by the previous leader. `None` if no leader
    /// reported it.
    pub took_ms: Option<u64>,
}

/// Transfers leadership to the node `to`, or to a node of the leader's choice if `to` is `None`.
/// Does nothing if `to` is already the leader, or if `to` is `None` and `away_from` names a node
/// that is not the leader.
pub async fn transfer_leadership(
    fleet: &Fleet,
    to: Option<u32>,
    away_from: Option<u32>,
) -> Result<Transfer> {
    let action = "transfer leadership";
    let poll = cluster_state::poll(RETRY_TIMEOUT);
    let mut first_leader: Option<String> = None;
    loop {
        let (leader, status) = await_leader(fleet, action).await?;
        let leader_name = status.configuration.name_of(status.id);
        let from = first_leader.get_or_insert_with(|| leader_name.clone()).clone();
        let is_done = match (to, away_from) {
            (Some(to), _) => status.id == to,
            (None, Some(away_from)) => status.id != away_from,
            (None, None) => from != leader_name,
        };
        if is_done {
            return Ok(Transfer { from, to: leader_name, took_ms: None });
        }
        let transfer = Request::Transfer { to: to.map(|to| to.to_string()) };
        let rejection = match request(&leader, &transfer).await? {
            Ok(response) => {
                let new_leader = response["leader"].as_u64().and_then(|id| id.try_into().ok());
                if to.is_none_or(|to| new_leader == Some(to)) {
                    let to = new_leader.map(|id| status.configuration.name_of(id));
                    let took_ms = response["took_us"].as_u64().map(|us| us.div_ceil(1_000));
                    return Ok(Transfer { from, to: to.unwrap_or_default(), took_ms });
                }
                Rejection {
                    message: "the requested node did not become the leader".into(),
                    is_final: false,
                }
            }
            Err(rejection) => rejection,
        };
        if rejection.is_final || !poll.next_try().await {
            let error = leader.session.error(Kind::Guard, action).because(rejection.message);
            return Err(
                error.hint("the leader is unchanged; `paxosctl status -o wide` shows the members")
            );
        }
    }
}
