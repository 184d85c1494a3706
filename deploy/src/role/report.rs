//! Connects to a gateway or the monitor and reads its status.

use std::time::Duration;

use api::service::Status;
use hosts::{Host, Inventory};
use monitoring::http;
use paxos_host::protocol::{ReadStatus, StatusResponse};

use crate::error::{Error, Result};
use crate::remote::fleet::{self, Fleet, Member};
use crate::remote::ssh::Destination;

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub enum Report {
    Stopped,
    /// The process is running but not responding.
    Unresponsive,
    Running(Box<Status>),
}

/// Connects to `host`, and returns a fleet with that host as its only member.
pub async fn connect(inventory: &Inventory, host: &Host) -> Result<Fleet> {
    let fleet = fleet::connect(&[host], 1, |host| Destination::of(inventory, host)).await;
    Error::merge(fleet.unreachable.clone()).map(|()| fleet)
}

pub async fn read_through_ssh(member: &Member) -> Result<Report> {
    Ok(match member.call("read the status", ReadStatus).await? {
        StatusResponse::Stopped => Report::Stopped,
        StatusResponse::Unresponsive | StatusResponse::Loading(_) => Report::Unresponsive,
        StatusResponse::Text(response) => {
            Status::parse(&response).map(Box::new).map_or(Report::Unresponsive, Report::Running)
        }
    })
}

/// Reads a gateway's status over HTTP, without ssh.
/// Returns `None` unless this machine can reach the HTTP port and the response comes from this
/// exact service.
pub async fn read_directly(inventory: &Inventory, host: &Host) -> Option<Report> {
    if host.monitor().is_some() || !host.ssh.jump.is_empty() {
        return None;
    }
    let address = hosts::endpoint(&host.address, host.http_port);
    let response = http::get(&address, "/status", STATUS_TIMEOUT);
    let status = Status::parse(&response.await.ok()?.text)?;
    let is_own = status.cluster == inventory.cluster.name && status.name == host.name;
    is_own.then(|| Report::Running(Box::new(status)))
}
