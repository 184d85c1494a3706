//! The URL of an Alertmanager that Prometheus sends alerts to.

use std::net::SocketAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A URL such as `http://alerts.example.com:9093`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alertmanager {
    scheme: String,
    /// In `host:port` form.
    pub address: String,
    /// The path prefix, without a trailing slash. May be empty.
    prefix: String,
    /// `user:password@` for a monitor's own Alertmanager, and otherwise empty.
    #[serde(skip)]
    userinfo: String,
}

impl Alertmanager {
    /// `credentials` are `user:password`, without characters that a URL would need to escape.
    pub fn with_credentials(address: SocketAddr, credentials: String) -> Alertmanager {
        Alertmanager {
            scheme: "http".to_owned(),
            address: address.to_string(),
            prefix: String::new(),
            userinfo: credentials + "@",
        }
    }

    /// Returns the URL of an endpoint such as `/metrics`, including any credentials.
    pub fn url(&self, path: &str) -> String {
        format!("{}://{}{}{}{path}", self.scheme, self.userinfo, self.address, self.prefix)
    }
}

impl FromStr for Alertmanager {
    type Err = String;

    fn from_str(url: &str) -> Result<Alertmanager, String> {
        let invalid_url =
            || "use a URL such as http://127.0.0.1:9093, without a password".to_owned();
        let (scheme, rest, default_port) = match url.split_once("://") {
            Some(("http", rest)) => ("http", rest, 80),
            Some(("https", rest)) => ("https", rest, 443),
            Some(_) => return Err(invalid_url()),
            None => ("http", url, 9093),
        };
        let (address, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
            Some((host, port)) => (host, port.parse::<u16>().map_err(|_| invalid_url())?),
            None => (address, default_port),
        };
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/[]".contains(c);
        if host.is_empty() || !rest.chars().all(is_plain) {
            return Err(invalid_url());
        }
        Ok(Alertmanager {
            scheme: scheme.to_owned(),
            address: format!("{host}:{port}"),
            prefix: prefix.trim_end_matches('/').to_owned(),
            userinfo: String::new(),
        })
    }
}

/// Returns the Alertmanagers as a target list for Prometheus' `file_sd_configs`. `prometheus.yml`
/// builds each URL from the `scheme` and `path` labels.
pub fn to_json(alertmanagers: &[Alertmanager]) -> String {
    let group = |Alertmanager { scheme, address, prefix, .. }: &Alertmanager| {
        let labels = json!({ "scheme": scheme, "path": format!("{prefix}/api/v2/alerts") });
        json!({ "targets": [address], "labels": labels })
    };
    format!("{:#}\n", Value::from_iter(alertmanagers.iter().map(group)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_gets_a_default_port_and_rejects_passwords() {
        let urls = ["alerts", "http://[::1]:7/", "https://[::1]/behind/proxy/"];
        let parsed = urls.map(|url| url.parse::<Alertmanager>().unwrap());
        let json = to_json(&parsed);
        assert_eq!(parsed.map(|it| it.address), ["alerts:9093", "[::1]:7", "[::1]:443"]);
        assert!(json.contains("\"/behind/proxy/api/v2/alerts\""), "{json}");
        for invalid_url in ["", "ftp://a", "http://ann:secret@a:1", "a:99999", "a b"] {
            assert!(invalid_url.parse::<Alertmanager>().is_err(), "{invalid_url}");
        }
    }
}
