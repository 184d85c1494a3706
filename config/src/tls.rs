//! The `[tls]` table of `node.toml`. It holds the file's only secret, a private key.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::reader::Section;

/// TLS on the client port.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientTls {
    /// Whether the port also accepts plaintext connections.
    #[serde(default)]
    pub allow_plain: bool,
    /// The node's certificate and any intermediate CA certificates, in PEM format.
    pub certificate: String,
    /// The certificate's private key, in PEM format.
    pub key: String,
}

impl ClientTls {
    pub(crate) fn read(table: &Section<'_>) -> ClientTls {
        table.require(&["certificate", "key"]);
        ClientTls {
            allow_plain: table.boolean("allow_plain").unwrap_or(false),
            certificate: table.long_text("certificate").unwrap_or_default(),
            key: table.long_text("key").unwrap_or_default(),
        }
    }

    /// Returns the `[tls]` table as it appears at the end of `node.toml`.
    pub fn to_toml(&self) -> String {
        let keys = toml::to_string(self).expect("all keys are strings, as TOML requires");
        format!("\n[tls]\n{keys}")
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls")
            .field("allow_plain", &self.allow_plain)
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use crate::NodeConfig;
    use crate::tls::ClientTls;

    #[test]
    fn error_in_node_toml_does_not_show_the_key() {
        let key = "-----BEGIN EC PRIVATE KEY-----\nSecret+1\n-----END EC PRIVATE KEY-----\n";
        let tls = ClientTls { allow_plain: false, certificate: "c".into(), key: key.into() };
        assert!(!format!("{tls:?}").contains("Secret"));
        let text = tls.to_toml();
        let cut = &text[..text.find("-----END").unwrap()];
        for corrupt in [cut, &text.replace("key = \"\"\"", "key = \""), &text.replace("+1", "\\q")]
        {
            let problems = NodeConfig::parse(corrupt, "node.toml").unwrap_err();
            let shown = format!("{problems} {problems:?}");
            assert!(!shown.contains("Secret"), "{shown}");
        }
    }
}
