//! A Prometheus process on this machine.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::Value;
use test_support::wait::blocking::until;

use super::monitor::{encoded, http_get};
use crate::make_target::free_base_port;
use crate::skipped;

pub(super) struct Prometheus {
    process: Child,
    pub(super) address: String,
}

impl Prometheus {
    /// Returns whether Prometheus is installed. If not, reports the test as skipped.
    pub(super) fn is_installed() -> bool {
        let is_installed = Command::new("prometheus").arg("--version").output().is_ok();
        if !is_installed {
            skipped("prometheus is not installed (Debian: prometheus)");
        }
        is_installed
    }

    /// Starts Prometheus with the files that `paxosctl monitor render` has written to `dir`.
    pub(super) fn rendered_in(dir: &Path) -> Prometheus {
        Prometheus::start("prometheus", &dir.join("prometheus"))
    }

    /// Starts `binary` with the `prometheus.yml` in `dir`, and waits until it is ready.
    pub(super) fn start(binary: &str, dir: &Path) -> Prometheus {
        let address = format!("127.0.0.1:{}", free_base_port());
        let mut command = Command::new(binary);
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        command.arg(format!("--web.listen-address={address}"));
        let process = command.current_dir(dir).stderr(Stdio::null()).spawn().unwrap();
        let prometheus = Prometheus { process, address };
        until("Prometheus is ready", || {
            let address = &prometheus.address;
            TcpStream::connect(address).is_ok() && http_get(address, "/-/ready").0 == 200
        });
        prometheus
    }

    pub(super) fn query(&self, expression: &str) -> Vec<Value> {
        query(&self.address, expression)
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Runs an instant query on the Prometheus at `address`.
pub(super) fn query(address: &str, expression: &str) -> Vec<Value> {
    let (code, body) = http_get(address, &format!("/api/v1/query?query={}", encoded(expression)));
    if code == 503 {
        // Prometheus aborted the query at its time limit. Return no result, so that the test
        // retries.
        return Vec::new();
    }
    assert_eq!(code, 200, "{expression}: {body}");
    let response: Value = serde_json::from_str(&body).unwrap();
    response["data"]["result"].as_array().expect("a vector").clone()
}
