//! Connects to a gateway or the monitor and reads its status.

use std::sync::Arc;

use api::service::Status;
use hosts::{Host, Inventory};
use paxos_host::protocol::{ReadStatus, StatusResponse};

use crate::error::Result;
use crate::remote::fleet::{Fleet, Member};
use crate::remote::ssh::{Destination, Session};

#[derive(Clone, Debug)]
pub enum Report {
    Stopped,
    /// The process is running but not responding.
    Unresponsive,
    Running(Box<Status>),
}

/// Returns a fleet with `host` as its only member. All calls for one host share a login.
pub async fn connect(inventory: &Inventory, host: &Host) -> Result<Fleet> {
    let session = Session::shared(&Destination::of(inventory, host)).await?;
    Ok(Fleet::of_one(Member { host: Arc::new(host.clone()), session }))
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
