//! Who gets the alerts of a monitor, and the settings of Alertmanager that follow from this.

use std::collections::BTreeMap;

use http::Uri;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The file with the [`Secrets`] as JSON, in the deploy folder of the monitor.
pub const SECRETS_FILE: &str = "alert-secrets.json";
/// The alert of `paxosctl monitor test-alert`.
pub const TEST_ALERT: &str = "PaxosTestAlert";

const TITLE: &str = "{{ if eq .Status `firing` }}[{{ .CommonLabels.severity | toUpper }}] \
                     {{ (index .Alerts.Firing 0).Annotations.summary }}\
                     {{ else }}[RESOLVED] {{ (index .Alerts 0).Annotations.summary }}{{ end }}";
/// Has no link, because the reader cannot reach the pages of the monitor or of the nodes.
const TEXT: &str = "{{ range $index, $_ := .Alerts.Firing }}{{ if lt $index 5 }}\
                    {{ .Annotations.summary }} ({{ .Labels.alertname }}, since \
                    {{ .StartsAt.UTC.Format `2006-01-02T15:04:05Z` }})\n\
                    {{ .Annotations.description }}\nFirst run: {{ .Annotations.command }}\n\n\
                    {{ else if eq $index 5 }}{{ len $.Alerts.Firing }} alerts fire in all.\n{{ end }}\
                    {{ else }}This alert has ended. `paxosctl status` shows the present state.{{ end }}";

/// The values of the variables that [`Receivers`] names.
pub type Secrets = BTreeMap<String, String>;

/// The table `[monitoring.alerts]` of the inventory. It has no secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Receivers {
    pub webhook: Option<Setting>,
    pub slack: Option<Setting>,
    pub mail: Option<Mail>,
    /// The monitor requests this URL regularly, as long as an alert would arrive.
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

/// No message quotes a value, because it is secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    #[error("the variable {0} is not set")]
    Missing(String),
    #[error("the variable {0} is no URL that begins with https:// or http://")]
    NoUrl(String),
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
            (Setting::Variable(name), url) if !is_url(url) => Err(SecretError::NoUrl(name.clone())),
            (_, url) => Ok(url),
        }
    }
}

/// [`Receivers`] with the values of its secrets.
pub struct Resolved {
    /// The settings file of Alertmanager. JSON is valid YAML.
    pub alertmanager_config: String,
    pub heartbeat_url: Option<String>,
}

impl Receivers {
    pub fn is_empty(&self) -> bool {
        *self == Receivers::default()
    }

    /// Returns the kinds of receivers that get alerts, as the metrics of Alertmanager name them.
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
            // A warning waits for a critical alert that would explain it, and so inhibit it.
            "route": {
                "receiver": "operators", "group_by": ["cluster", "severity"],
                "group_wait": "2m", "group_interval": "5m", "repeat_interval": "24h",
                "routes": [
                    { "matchers": [is_test], "group_by": ["..."], "group_wait": "0s", "group_interval": "30s" },
                    // Prometheus repeats an alert that has ended. In the group of the next outage, it
                    // would cause a second message.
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
            // Port 465 begins with TLS. `require_tls` would ask for STARTTLS inside of it.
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

/// Keeps only the scheme and the host of each URL in a text. The rest of a webhook's URL is its password.
pub fn hide_secrets_of_urls(mut text: &str) -> String {
    let (mut shown, mut paths) = (String::new(), Vec::new());
    while let Some((before, after)) = text.split_once("://") {
        let (url, rest) = after.split_at(after.find([' ', '"', '\\']).unwrap_or(after.len()));
        let authority = url.split(['/', '?', '#']).next().unwrap_or_default();
        let host = authority.rsplit('@').next().unwrap_or_default();
        shown += &format!("{before}://{host}");
        paths.push(
            url[authority.len()..].split('?').next().unwrap_or_default().trim_end_matches(':'),
        );
        text = rest;
    }
    shown += text;
    // The error page of a receiver may repeat the path.
    for path in paths.into_iter().filter(|path| path.len() > 1) {
        shown = shown.replace(path, "/...");
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_lose_their_login_path_and_query() {
        let line = r#"err="Post \"https://ann:pw@a:1/T0/x?y=z\": no" http://b?key=1"#;
        assert_eq!(hide_secrets_of_urls(line), r#"err="Post \"https://a:1\": no" http://b"#);
        assert_eq!(hide_secrets_of_urls("http://a/key: no POST /key"), "http://a no POST /...");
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
            assert_eq!(error("A", wrong), Some(SecretError::NoUrl("A".to_owned())), "{wrong}");
        }
    }
}
