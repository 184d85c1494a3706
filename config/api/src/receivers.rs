//! A monitor's alert receivers, and the Alertmanager configuration generated from them.

use std::collections::BTreeMap;

use http::Uri;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The JSON file that holds the [`Secrets`], in the monitor's deploy directory.
pub const SECRETS_FILE: &str = "alert-secrets.json";
/// The alert that `paxosctl monitor test-alert` fires.
pub const TEST_ALERT: &str = "PaxosTestAlert";

const TITLE: &str = "{{ if eq .Status `firing` }}[{{ .CommonLabels.severity | toUpper }}] \
                     {{ (index .Alerts.Firing 0).Annotations.summary }}\
                     {{ else }}[RESOLVED] {{ (index .Alerts 0).Annotations.summary }}{{ end }}";
/// The notification body. It has no links, because recipients cannot reach the HTTP endpoints of
/// the monitor or the nodes.
const TEXT: &str = "{{ range $index, $_ := .Alerts.Firing }}{{ if lt $index 5 }}\
                    {{ .Annotations.summary }} ({{ .Labels.alertname }}, since \
                    {{ .StartsAt.UTC.Format `2006-01-02T15:04:05Z` }})\n\
                    {{ .Annotations.description }}\nFirst run: {{ .Annotations.command }}\n\n\
                    {{ else if eq $index 5 }}{{ len $.Alerts.Firing }} alerts fire in all.\n{{ end }}\
                    {{ else }}This alert has ended. `paxosctl status` shows the present state.{{ end }}";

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
    fn value<'a>(&'a self, secrets: &'a Secrets) -> Result<&'a str, SecretError> {
        match self {
            Setting::Literal(text) => Ok(text),
            Setting::Variable(name) => {
                secrets.get(name).map(String::as_str).ok_or(SecretError::Missing(name.clone()))
            }
        }
    }

    fn url<'a>(&'a self, secrets: &'a Secrets) -> Result<&'a str, SecretError> {
        match (self, self.value(secrets)?) {
            (Setting::Variable(name), url) if !is_url(url) => {
                Err(SecretError::InvalidUrl(name.clone()))
            }
            (_, url) => Ok(url),
        }
    }
}

/// [`Receivers`] with its secrets filled in.
pub struct Resolved {
    /// The Alertmanager configuration file, as JSON (which is valid YAML).
    pub alertmanager_config: String,
    pub heartbeat_url: Option<String>,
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
        let settings =
            [self.webhook.as_ref(), self.slack.as_ref(), self.heartbeat.as_ref(), password];
        settings.into_iter().filter_map(|setting| match setting? {
            Setting::Literal(_) => None,
            Setting::Variable(name) => Some(name.as_str()),
        })
    }

    pub fn resolve(&self, secrets: &Secrets) -> Result<Resolved, SecretError> {
        let is_test = format!("alertname={TEST_ALERT}");
        let is_real = format!("alertname!={TEST_ALERT}");
        let config = json!({
            "receivers": [self.receiver(secrets)?, { "name": "nobody" }],
            // Delay warnings, so that a critical alert with the same cause can inhibit them.
            "route": {
                "receiver": "operators", "group_by": ["cluster", "severity"],
                "group_wait": "2m", "group_interval": "5m", "repeat_interval": "24h",
                "routes": [
                    { "matchers": [is_test], "group_by": ["..."], "group_wait": "0s", "group_interval": "30s" },
                    // Group by alert name. Prometheus resends resolved alerts, and one of those
                    // would trigger a second notification if it were grouped with the next outage's
                    // alerts.
                    { "matchers": ["severity=critical"], "group_by": ["cluster", "alertname"],
                      "group_wait": "10s", "group_interval": "30s", "repeat_interval": "1h" },
                    { "matchers": ["severity=info"], "receiver": "nobody" },
                ],
            },
            "inhibit_rules": [
                { "source_matchers": ["severity=critical", is_real],
                  "target_matchers": ["severity!=critical"] },
            ],
        });
        let heartbeat = self.heartbeat.as_ref().map(|it| it.url(secrets)).transpose()?;
        Ok(Resolved {
            alertmanager_config: format!("{config:#}\n"),
            heartbeat_url: heartbeat.map(str::to_owned),
        })
    }

    fn receiver(&self, secrets: &Secrets) -> Result<Value, SecretError> {
        let mut receiver = json!({ "name": "operators" });
        if let Some(webhook) = &self.webhook {
            receiver["webhook_configs"] = json!([{ "url": webhook.url(secrets)? }]);
        }
        if let Some(slack) = &self.slack {
            receiver["slack_configs"] = json!([{
                "api_url": slack.url(secrets)?, "send_resolved": true,
                "title": TITLE, "fallback": TITLE, "text": TEXT, "title_link": "",
            }]);
        }
        if let Some(Mail { to, from, server, user, password, tls }) = &self.mail {
            let password = password.as_ref().map(|it| it.value(secrets)).transpose()?;
            // Port 465 uses implicit TLS, and `require_tls` would request STARTTLS on top of it.
            let needs_starttls = *tls && !server.ends_with(":465");
            receiver["email_configs"] = json!([{
                "to": to, "from": from, "smarthost": server, "require_tls": needs_starttls,
                "auth_username": user, "auth_password": password, "send_resolved": true,
                "headers": { "Subject": TITLE }, "text": TEXT, "html": "",
            }]);
        }
        Ok(receiver)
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
        let slack = Some(Setting::Variable("A".to_owned()));
        let receivers = Receivers { slack, ..Receivers::default() };
        let error = |name: &str, value: &str| {
            receivers.resolve(&Secrets::from([(name.to_owned(), value.to_owned())])).err()
        };
        assert_eq!(error("A", "https://[::1]/x"), None);
        assert_eq!(error("B", "https://a"), Some(SecretError::Missing("A".to_owned())));
        for wrong in ["", "hooks.slack.com/x", "ftp://a", "https://a b", "http://a:port/"] {
            assert_eq!(error("A", wrong), Some(SecretError::InvalidUrl("A".to_owned())), "{wrong}");
        }
    }
}
