//! The settings that are installed on a host.

use api::service;

use crate::artifacts::certificates;
use crate::discovery::differences::Values;

/// The current deployment's `node.toml`, including `access.toml`. It contains secrets, so it does
/// not implement `Serialize`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    /// The part of the current deployment's settings that the node reads only at startup.
    pub text: String,
    /// All settings in `node.toml`.
    pub values: Values,
    /// The `[tls]` table of `node.toml`. It is unverified and contains a private key.
    pub tls: Option<config::ClientTls>,
    /// Whether the node's settings let clients connect without TLS. `None` if they are missing or
    /// corrupt.
    pub serves_plaintext: Option<bool>,
    /// A gateway's or monitor's `access.toml`. `None` if it is missing or invalid.
    pub service_access: Option<service::Access>,
}

impl Settings {
    pub fn parse(node_toml: &str) -> Settings {
        let (text, access) = config::split_node_toml(node_toml);
        let values = Values::parse(node_toml);
        let tls = certificates::installed(node_toml);
        let has_access_settings = values.setting("security.clients").is_some();
        Settings {
            text: text.to_owned(),
            service_access: toml::from_str(access).ok().filter(|_| !access.is_empty()),
            serves_plaintext: has_access_settings
                .then(|| tls.as_ref().is_none_or(|tls| tls.allow_plain)),
            values,
            tls,
        }
    }

    /// Returns whether these settings use the same data directory as the inventory.
    pub fn has_data_dir_of(&self, host: &hosts::Host) -> bool {
        let line = format!("data_dir = {}", toml::Value::from(host.data_dir.display().to_string()));
        self.text.lines().any(|found| found == line)
    }
}
