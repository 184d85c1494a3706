//! Alertmanager silences, as the monitor reports them.

use serde::{Deserialize, Serialize};

use crate::format::{duration, sanitize_word};

/// An active silence.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Silence {
    pub scope: Scope,
    /// The name of the node or gateway. For [`Scope::Other`], the silence's matchers.
    pub name: String,
    pub remaining_seconds: u64,
    /// Whether it covers the alert for a lost quorum.
    pub hides_outage: bool,
}

/// What a silence covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// The silence of `paxosctl stop --all`.
    Cluster,
    /// The alert that fires if every gateway is down. It is silenced while each gateway is.
    AllGateways,
    Node,
    Gateway,
    /// A silence that `paxosctl` did not create.
    #[default]
    #[serde(other)]
    Other,
}

impl Silence {
    /// Names what is silenced, such as `n1` or `the whole cluster`.
    pub fn subject(&self) -> String {
        match self.scope {
            Scope::Cluster => "the whole cluster".to_owned(),
            Scope::AllGateways => "all gateways".to_owned(),
            Scope::Node | Scope::Gateway => format!("{:.64}", sanitize_word(&self.name)),
            Scope::Other => format!("{:.60}", self.name),
        }
    }

    /// Returns a text such as `n1 (1h59m left)`.
    pub fn describe(&self) -> String {
        let remaining = duration(self.remaining_seconds.saturating_mul(1_000));
        format!("{} ({remaining} left)", self.subject())
    }
}
