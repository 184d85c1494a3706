//! The result of reading the `/status` endpoint of a node, a gateway or the monitor.

use api::service;
use api::status::NodeStatus;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub node: String,
    pub id: u32,
    /// The host's ssh address, for display.
    pub host: String,
    /// Address of the HTTP endpoints, as host:port.
    pub http: String,
}

impl Target {
    /// With this id, any node's status is accepted, and the caller must use [`Reading::of`].
    pub const UNKNOWN_ID: u32 = 0;
}

/// How a node's status was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Via {
    Http,
    Ssh,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    pub target: Target,
    pub outcome: Result<Reading, Failure>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Reading {
    pub status: NodeStatus,
    pub via: Via,
}

/// The status of a gateway or the monitor.
#[derive(Clone, Debug, PartialEq)]
pub struct ServiceSample {
    pub name: String,
    pub role: service::Role,
    /// The host's ssh address, for display.
    pub host: String,
    pub outcome: Result<service::Status, Failure>,
}

/// Why a status could not be read. If ssh was tried after HTTP, the message contains both
/// errors. It may quote untrusted output from the host.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", api::format::sanitize_text(.0))]
pub enum Failure {
    /// The request timed out or the connection was lost. The node may still be running.
    NoResponse(String),
    /// ssh shows that the node's process is running, but it does not return its status.
    Frozen(String),
    /// The host responds to neither HTTP nor ssh.
    Unreachable(String),
    /// The connection to the HTTP port was refused, and ssh was not tried. The node is probably not
    /// running.
    ConnectionRefused(String),
    /// The ssh login to the host works, but the node is not running.
    Stopped(String),
    /// The process is not running, and its host has recorded that `paxosctl` stopped it.
    #[error("an operator stopped it")]
    StoppedByOperator,
    /// The ssh login to the host works, but nothing was deployed there.
    #[error("it is not installed")]
    NotInstalled,
    /// This view has no way to read the status, so the failure says nothing about the host.
    NotChecked(String),
    /// The host rejects the ssh login, and its HTTP port cannot be read from this machine.
    LoginFailed(String),
    /// The node is starting up and still replaying its journal.
    Loading(String),
    /// ssh shows that the node crashes on the same request every time it starts.
    Crashing(String),
    /// The node is running, but this machine is not on the allowlist for its HTTP endpoints
    /// (`scrape_from` in the inventory).
    Forbidden(String),
    /// A different node or other software responded, or the response cannot be parsed.
    Unexpected(String),
}

impl Failure {
    /// Combines this HTTP failure with the failure of the ssh fallback that followed it.
    pub(crate) fn combine_with_ssh(self, ssh: Failure) -> Failure {
        let text = format!("{self}; ssh: {ssh}");
        match (self, ssh) {
            (_, Failure::Loading(message)) => Failure::Loading(message),
            // The node responded over HTTP, so it must be running.
            (Failure::Forbidden(_), _) => Failure::Forbidden(text),
            (Failure::Unexpected(_), _) => Failure::Unexpected(text),
            (_, frozen @ Failure::Frozen(_)) => frozen,
            (_, Failure::Unreachable(_)) => Failure::Unreachable(text),
            (_, Failure::LoginFailed(_)) => Failure::LoginFailed(text),
            (_, Failure::Stopped(_)) => Failure::Stopped(text),
            _ => Failure::NoResponse(text),
        }
    }
}

impl Reading {
    /// Parses a `/status` response. Returns an error if it is not the status of `target`.
    pub(crate) fn from_json(target: &Target, json: &str, via: Via) -> Result<Reading, Failure> {
        let unexpected = |what| Failure::Unexpected(format!("{}: {what}", target.http));
        let status: NodeStatus = serde_json::from_str(json).map_err(|error| {
            unexpected(format!("/status did not return a node status: {error}"))
        })?;
        let reading = Reading { status, via };
        if target.id == Target::UNKNOWN_ID { Ok(reading) } else { reading.of(target) }
    }

    /// Returns an error if this is not the status of `target`.
    pub fn of(mut self, target: &Target) -> Result<Reading, Failure> {
        let NodeStatus { name, id, .. } = &self.status;
        if *id != target.id {
            let what = format!("responds as {name} (id {id}), not as id {}", target.id);
            return Err(Failure::Unexpected(format!("{}: {what}", target.http)));
        }
        // Use the name from the inventory, not the reported one. Hints put this name into suggested
        // commands, and a compromised node could report another node's name.
        self.status.name.clone_from(&target.node);
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_response_cannot_inject_a_command_into_a_hint() {
        assert_eq!(Failure::Loading("run `id`\n".to_owned()).to_string(), "run 'id' ");
    }

    #[test]
    fn another_node_and_other_software_are_told_apart() {
        let read = |id, json: &str| {
            let (node, http) = (format!("own{id}"), "h1:7381".into());
            let target = Target { id, node, http, ..Target::default() };
            Reading::from_json(&target, json, Via::Http).map_err(|error| error.to_string())
        };
        let json = r#"{"id":1,"name":"n1","chosen_slot":"1203918"}"#;
        assert_eq!(read(1, json).unwrap().status.chosen_slot, 1_203_918);
        assert_eq!(read(1, json).unwrap().status.name, "own1");
        assert_eq!(read(7, json).unwrap_err(), "h1:7381: responds as n1 (id 1), not as id 7");
        let error = read(1, "<html>").unwrap_err();
        assert!(error.starts_with("h1:7381: /status did not return a node status: "), "{error}");
    }
}
