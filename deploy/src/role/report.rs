//! Connects to a gateway or the monitor and reads its status.

use api::service::Status;
use hosts::{Host, Inventory};
use paxos_host::protocol::{ReadStatus, StatusResponse};

use crate::error::{Error, Result};
use crate::remote::fleet::{self, Fleet, Member};
use crate::remote::ssh::Destination;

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
