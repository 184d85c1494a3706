//! Generates the Alertmanager configuration from the inventory's receivers.

use api::receivers::{Mail, Receivers, SecretError, Secrets, TEST_ALERT};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use serde_json::{Value, json};

/// The `inhibit_rules` section of an Alertmanager configuration.
pub const INHIBIT_RULES: &str = include_str!("../../alertmanager/inhibit-rules.yml");
/// The alert that exists only for [`INHIBIT_RULES`].
pub const INHIBITOR_ALERT: &str = "PaxosOutageInhibitor";

/// The notification title. The operator's own alerts may have no summary.
const TITLE: &str = "{{ if eq .Status `firing` }}[{{ or .CommonLabels.severity `firing` | toUpper }}] \
                     {{ with index .Alerts.Firing 0 }}{{ or .Annotations.summary .Labels.alertname }}{{ end }}\
                     {{ else }}[RESOLVED] \
                     {{ with index .Alerts 0 }}{{ or .Annotations.summary .Labels.alertname }}{{ end }}{{ end }}";
/// The notification body. It has no links, because recipients cannot reach the HTTP endpoints of
/// the monitor or the nodes.
const TEXT: &str = "{{ range $index, $_ := .Alerts.Firing }}{{ if lt $index 5 }}\
                    {{ .Annotations.summary }} ({{ .Labels.alertname }}, since \
                    {{ .StartsAt.UTC.Format `2006-01-02T15:04:05Z` }})\n\
                    {{ .Annotations.description }}\n\
                    {{ with .Annotations.command }}First run: {{ . }}\n{{ end }}\n\
                    {{ else if eq $index 5 }}{{ len $.Alerts.Firing }} alerts fire in all.\n{{ end }}\
                    {{ else }}This alert has ended. `paxosctl status` shows the present state.{{ end }}";

/// [`Receivers`] with its secrets filled in.
pub struct Resolved {
    /// The Alertmanager configuration file.
    pub config: String,
    pub heartbeat: Option<Destination>,
}

/// A URL, and the proxy through which to reach it. Both can be secret.
#[derive(Clone)]
pub struct Destination {
    pub url: String,
    pub proxy: Option<Intercept>,
}

pub fn resolve(receivers: &Receivers, secrets: &Secrets) -> Result<Resolved, SecretError> {
    let proxy = Proxy::new(receivers, secrets)?;
    let receiver_list = json!([receiver(receivers, secrets, &proxy)?, { "name": "nobody" }]);
    // Delay warnings, so that a critical alert with the same cause can inhibit them.
    let route = json!({
        "receiver": "operators", "group_by": ["cluster", "severity"],
        "group_wait": "2m", "group_interval": "5m", "repeat_interval": "24h",
        "routes": [
            { "matchers": [format!("alertname={TEST_ALERT}")], "group_by": ["..."],
              "group_wait": "0s", "group_interval": "30s" },
            // Group by alert name. Prometheus resends resolved alerts for 15 minutes, and one of
            // those would trigger a second notification if it were grouped with the next outage.
            //
            // Repeat after the same 15 minutes. Alertmanager misses the end of an alert that stays
            // inhibited for longer, and would not send its next occurrence until the repetition.
            { "matchers": ["severity=critical"], "group_by": ["cluster", "alertname"],
              "group_wait": "10s", "group_interval": "30s", "repeat_interval": "15m" },
            { "matchers": ["severity=info"], "receiver": "nobody" },
        ],
    });
    let heartbeat = receivers.heartbeat.as_ref().map(|it| it.url(secrets)).transpose()?;
    Ok(Resolved {
        // JSON values are valid YAML.
        config: format!("receivers: {receiver_list}\nroute: {route}\n{INHIBIT_RULES}"),
        heartbeat: heartbeat.map(|url| Destination { url: url.to_owned(), proxy: proxy.to(url) }),
    })
}

fn receiver(
    receivers: &Receivers,
    secrets: &Secrets,
    proxy: &Proxy<'_>,
) -> Result<Value, SecretError> {
    let mut receiver = json!({ "name": "operators" });
    if let Some(webhook) = &receivers.webhook {
        let url = webhook.url(secrets)?;
        receiver["webhook_configs"] =
            json!([{ "url": url, "http_config": proxy.http_config(url) }]);
    }
    if let Some(slack) = &receivers.slack {
        let url = slack.url(secrets)?;
        receiver["slack_configs"] = json!([{
            "api_url": url, "http_config": proxy.http_config(url), "send_resolved": true,
            "title": TITLE, "fallback": TITLE, "text": TEXT, "title_link": "",
        }]);
    }
    if let Some(Mail { to, from, server, user, password, tls }) = &receivers.mail {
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

/// Decides which URLs use the proxy. Alertmanager 0.25 has no `no_proxy` setting of its own.
struct Proxy<'a> {
    url: Option<&'a str>,
    matcher: Matcher,
}

impl<'a> Proxy<'a> {
    fn new(receivers: &'a Receivers, secrets: &'a Secrets) -> Result<Proxy<'a>, SecretError> {
        let url = receivers.proxy.as_ref().map(|it| it.url(secrets)).transpose()?;
        // `Setting::url` and the inventory have validated the URL.
        let builder = Matcher::builder().all(url.unwrap_or_default());
        Ok(Proxy { url, matcher: builder.no(receivers.no_proxy.join(",")).build_lossy() })
    }

    fn to(&self, url: &str) -> Option<Intercept> {
        self.matcher.intercept(&url.parse().ok()?)
    }

    fn http_config(&self, url: &str) -> Option<Value> {
        self.to(url).map(|_| json!({ "proxy_url": self.url }))
    }
}

#[cfg(test)]
mod tests {
    use api::receivers::Setting;

    use super::*;

    #[test]
    fn proxy_applies_to_each_url_that_no_proxy_does_not_cover() {
        let url = |text: &str| Some(Setting::Literal(text.to_owned()));
        let receivers = |no_proxy: &str| Receivers {
            webhook: url("http://10.0.9.5:8080/alerts"),
            slack: url("https://hooks.slack.com/x"),
            heartbeat: url("https://ping.example.com/x"),
            proxy: url("http://ann:pw@proxy:3128"),
            no_proxy: vec![no_proxy.to_owned()],
            mail: None,
        };
        for (no_proxy, receiver_count, has_proxied_heartbeat) in
            [("other", 2, true), ("10.0.0.0/8", 1, true), ("example.com", 2, false)]
        {
            let resolved = resolve(&receivers(no_proxy), &Secrets::new()).unwrap();
            let setting = r#""proxy_url":"http://ann:pw@proxy:3128""#;
            assert_eq!(resolved.config.matches(setting).count(), receiver_count, "{no_proxy}");
            assert_eq!(resolved.heartbeat.unwrap().proxy.is_some(), has_proxied_heartbeat);
        }
    }
}
