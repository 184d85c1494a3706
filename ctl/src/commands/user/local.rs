//! Access to the nodes of a `paxosctl run` cluster for `paxosctl user`.

use std::path::PathBuf;
use std::process::Stdio;

use deploy::manage::users::Node;
use deploy::protocol::Output;
use hosts::Host;

use crate::cluster::discovery::RunCluster;
use crate::error::Result;
use crate::error::file_error;
use crate::local::LocalNode;

pub struct RunNode {
    node: LocalNode,
    binary: PathBuf,
}

pub fn nodes(cluster: &RunCluster, hosts: &[&Host]) -> Result<Vec<RunNode>> {
    cluster.check_running()?;
    let binary = deploy::artifacts::release::default_binary()?;
    let node = |host: &&Host| RunNode { node: cluster.node(host.id), binary: binary.clone() };
    Ok(hosts.iter().map(node).collect())
}

impl Node for RunNode {
    fn name(&self) -> &str {
        &self.node.name
    }

    /// Returns an empty uuid. A `paxosctl run` directory holds only one cluster, so there is no
    /// need to tell clusters apart.
    async fn cluster_uuid(&self) -> Result<String> {
        Ok(String::new())
    }

    async fn is_stopped(&self) -> bool {
        tokio::net::TcpStream::connect(self.node.listen.http).await.is_err()
    }

    /// Runs the node binary with this node's settings and `arguments`. Termination by a signal is
    /// reported as status 1.
    async fn run(&self, arguments: Vec<String>) -> Result<Output> {
        let mut command = tokio::process::Command::new(&self.binary);
        command.arg("--config").arg(self.node.config_path()).args(arguments);
        command.stdin(Stdio::null()).kill_on_drop(true);
        let output = command.output().await.map_err(file_error("start", &self.binary))?;
        Ok(Output {
            status: output.status.code().unwrap_or(1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }
}
