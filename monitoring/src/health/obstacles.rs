//! Gateways that would not serve a new client, and what to do about each cause.

use std::collections::BTreeMap;

use api::format::{sanitize_word, summarize_names};
use api::messages::{Command, Message, Verb, message};
use api::status::{Obstacle, StandaloneGateway};

use super::problem::{Problem, Relation, Severity};

/// Returns one problem for each obstacle that standalone gateways report.
pub(super) fn standalone_problems(gateways: &[StandaloneGateway]) -> Vec<Problem> {
    let mut hosts: BTreeMap<Obstacle, Vec<String>> = BTreeMap::new();
    for StandaloneGateway { host, obstacle, .. } in gateways {
        if let Some(obstacle) = obstacle {
            hosts.entry(*obstacle).or_default().push(sanitize_word(&format!("{host:.47}")));
        }
    }
    let mut problems = Vec::new();
    for (obstacle, hosts) in hosts {
        let names = summarize_names(&hosts, hosts.len());
        let cause = format!("a standalone gateway on {names} is not ready: {}", obstacle.cause());
        let problem = Problem::new(Severity::Degrades, cause).related(Relation::NeedsLeader);
        problems.push(problem.advise(standalone_advice(obstacle)));
    }
    problems
}

fn standalone_advice(obstacle: Obstacle) -> Message {
    match obstacle {
        Obstacle::UntrustedCertificate => "copy the cluster's CA certificate (NAME.ca.pem next to \
             the inventory, or `tls.ca`) over the gateway's --ca file, which it reloads. If it has \
             no --ca, restart it with one"
            .into(),
        Obstacle::CertificateName => message!(
            "add the addresses on its command line to `tls.names` in the inventory, and run ",
            Command::from(Verb::Up)
        ),
        Obstacle::CertificateDates => message!(
            "check the clock of its machine. If that is right, renew the certificates with ",
            Command::from(Verb::Up)
        ),
        Obstacle::NoTls => "restart it without --ca and --tls".into(),
        Obstacle::NodesFull => message!(
            "close idle clients, or raise the setting `connections_max` and the nodes' \
             `limits.nofile`, and run ",
            Command::from(Verb::Up)
        ),
        Obstacle::GatewayFull => {
            "close idle clients, or restart it with higher limits on open files and memory".into()
        }
        Obstacle::NoConnection => {
            "check the firewalls between its machine and the nodes' client ports. Its log has the \
             error"
                .into()
        }
        Obstacle::Other => "its log has the error".into(),
    }
}

/// Returns the advice for the inventory's gateway `name`, which is not ready.
pub(super) fn advice(name: &str, obstacle: Option<Obstacle>) -> Message {
    match obstacle {
        Some(Obstacle::UntrustedCertificate | Obstacle::CertificateName | Obstacle::NoTls) => {
            message!(Command::from(Verb::Up), " gives it and the nodes the same TLS settings")
        }
        Some(it @ (Obstacle::CertificateDates | Obstacle::NodesFull | Obstacle::GatewayFull)) => {
            standalone_advice(it)
        }
        Some(Obstacle::Other) => message!(Verb::Logs.on(name), " has the error"),
        Some(Obstacle::NoConnection) | None => {
            message!(Verb::Check.on(name), " tests its connections")
        }
    }
}
