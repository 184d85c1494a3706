//! The cluster settings that a step changes.

use std::fmt;

use api::status::Configuration;
use serde::Serialize;

/// The settings to change. `None` leaves a setting unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ClusterSettings {
    pub lease_ms: Option<u64>,
    pub drift_percent: Option<u32>,
}

impl ClusterSettings {
    pub fn flags(&self) -> Vec<String> {
        let mut flags = Vec::new();
        if let Some(lease_ms) = self.lease_ms {
            flags.extend(["--lease-ms".to_owned(), lease_ms.to_string()]);
        }
        if let Some(percent) = self.drift_percent {
            flags.extend(["--drift-percent".to_owned(), percent.to_string()]);
        }
        flags
    }

    pub fn are_in_effect(&self, configuration: &Configuration) -> bool {
        self.lease_ms.is_none_or(|lease_ms| configuration.lease_ms == Some(lease_ms))
            && self.drift_percent.is_none_or(|drift| configuration.drift_percent == Some(drift))
    }
}

impl fmt::Display for ClusterSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lease = self.lease_ms.map(|lease_ms| format!("leases of {lease_ms} ms"));
        let drift = self.drift_percent.map(|percent| format!("clock drift of {percent} %"));
        let parts: Vec<String> = [lease, drift].into_iter().flatten().collect();
        f.write_str(&parts.join(", "))
    }
}
