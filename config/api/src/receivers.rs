//! A monitor's alert receivers, and the secrets that they refer to.

use std::collections::BTreeMap;

use http::Uri;
use serde::{Deserialize, Serialize};

/// The JSON file that holds the [`Secrets`], in the monitor's deploy directory.
pub const SECRETS_FILE: &str = "alert-secrets.json";
/// The alert that `paxosctl monitor test-alert` fires.
pub const TEST_ALERT: &str = "PaxosTestAlert";

/// The values of the secret variables referenced by [`Receivers`], keyed by variable name.
pub type Secrets = BTreeMap<String, String>;

/// The inventory's `[monitoring.alerts]` table. Contains no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Receivers {
    pub webhook: Option<Setting>,
    pub slack: Option<Setting>,
    pub mail: Option<Mail>,
    /// A dead man's switch: the monitor requests this URL periodically, but only while it is able
    /// to deliver alerts.
    pub heartbeat: Option<Setting>,
    /// The HTTP proxy for the three URLs above.
    pub proxy: Option<Setting>,
    /// The hosts, domains and networks that are reached without the proxy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub no_proxy: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mail {
    pub to: String,
    pub from: String,
    /// The SMTP server, as host:port.
    pub server: String,
    pub user: Option<String>,
    pub password: Option<Setting>,
    pub tls: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Setting {
    Literal(String),
    /// The name of one of the [`Secrets`].
    Variable(String),
}

/// A secret is missing or invalid. The error messages never quote its value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    #[error("the variable {0} is not set")]
    Missing(String),
    #[error("the variable {0} is not a URL that starts with https:// or http://")]
    InvalidUrl(String),
}

pub fn is_url(text: &str) -> bool {
    let Ok(url) = text.parse::<Uri>() else { return false };
    let (Some(authority), Some(host)) = (url.authority(), url.host()) else { return false };
    let has_valid_port = url.port().is_some() || authority.as_str().ends_with(host);
    matches!(url.scheme_str(), Some("http" | "https")) && !host.is_empty() && has_valid_port
}

impl Setting {
    pub fn value<'a>(&'a self, secrets: &'a Secrets) -> Result<&'a str, SecretError> {
        match self {
            Setting::Literal(text) => Ok(text),
            Setting::Variable(name) => {
                secrets.get(name).map(String::as_str).ok_or(SecretError::Missing(name.clone()))
            }
        }
    }

    pub fn url<'a>(&'a self, secrets: &'a Secrets) -> Result<&'a str, SecretError> {
        match (self, self.value(secrets)?) {
            (Setting::Variable(name), url) if !is_url(url) => {
                Err(SecretError::InvalidUrl(name.clone()))
            }
            (_, url) => Ok(url),
        }
    }
}

impl Receivers {
    pub fn is_empty(&self) -> bool {
        *self == Receivers::default()
    }

    /// Returns the configured receiver types, by their names in Alertmanager's metrics.
    pub fn integrations(&self) -> Vec<&'static str> {
        let mut names = Vec::new();
        names.extend(self.mail.is_some().then_some("email"));
        names.extend(self.slack.is_some().then_some("slack"));
        names.extend(self.webhook.is_some().then_some("webhook"));
        names
    }

    pub fn variables(&self) -> impl Iterator<Item = &str> {
        let password = self.mail.as_ref().and_then(|mail| mail.password.as_ref());
        let urls = [&self.webhook, &self.slack, &self.heartbeat, &self.proxy].map(Option::as_ref);
        urls.into_iter().chain([password]).filter_map(|setting| match setting? {
            Setting::Literal(_) => None,
            Setting::Variable(name) => Some(name.as_str()),
        })
    }
}

/// Strips everything but the scheme and host from each URL in `text`. The rest of a webhook URL is
/// effectively its password.
pub fn redact_urls(mut text: &str) -> String {
    let (mut redacted, mut paths) = (String::new(), Vec::new());
    while let Some((before, after)) = text.split_once("://") {
        let (url, rest) = after.split_at(after.find([' ', '"', '\\']).unwrap_or(after.len()));
        let authority = url.split(['/', '?', '#']).next().unwrap_or_default();
        let host = authority.rsplit('@').next().unwrap_or_default();
        redacted += &format!("{before}://{host}");
        paths.push(
            url[authority.len()..].split('?').next().unwrap_or_default().trim_end_matches(':'),
        );
        text = rest;
    }
    redacted += text;
    // The receiver's error page may echo the path without the rest of the URL, so redact those
    // occurrences too.
    for path in paths.into_iter().filter(|path| path.len() > 1) {
        redacted = redacted.replace(path, "/...");
    }
    redacted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redaction_strips_credentials_path_and_query() {
        let line = r#"err="Post \"https://ann:pw@a:1/T0/x?y=z\": no" http://b?key=1"#;
        assert_eq!(redact_urls(line), r#"err="Post \"https://a:1\": no" http://b"#);
        assert_eq!(redact_urls("http://a/key: no POST /key"), "http://a no POST /...");
    }

    #[test]
    fn variable_must_be_set_to_a_url() {
        let setting = Setting::Variable("A".to_owned());
        let error = |name: &str, value: &str| {
            setting.url(&Secrets::from([(name.to_owned(), value.to_owned())])).err()
        };
        assert_eq!(error("A", "https://[::1]/x"), None);
        assert_eq!(error("B", "https://a"), Some(SecretError::Missing("A".to_owned())));
        for wrong in ["", "hooks.slack.com/x", "ftp://a", "https://a b", "http://a:port/"] {
            assert_eq!(error("A", wrong), Some(SecretError::InvalidUrl("A".to_owned())), "{wrong}");
        }
    }
}
