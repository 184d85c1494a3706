//! Reads the `[monitoring.alerts]` table, which configures the monitor's alert receivers.

use std::path::PathBuf;

use api::receivers::{Mail, Receivers, Setting, is_url};
use config::Problem;
use config::reader::Section;
use config::validate::{Parsed, cidr};

use crate::model::{Alerts, Monitor};
use crate::secret::variable_name;

/// Reads `[monitoring.alerts]` and checks that it is consistent with the monitor's settings.
/// `resolve` makes a local path absolute.
pub(crate) fn read(
    table: &Section<'_>,
    monitor: Option<&Monitor>,
    resolve: impl Fn(&str) -> PathBuf,
) -> Alerts {
    let environment = table.parsed("environment", |text| Ok(resolve(text)));
    let receivers = Receivers {
        webhook: table.parsed("webhook", parse_url),
        slack: table.parsed("slack", parse_variable),
        mail: table.table("mail", read_mail).flatten(),
        heartbeat: table.parsed("heartbeat", parse_url),
        proxy: table.parsed("proxy", parse_url),
        no_proxy: table.list("no_proxy", parse_no_proxy).unwrap_or_default(),
    };
    let reject = |message: &str, hint: &str| {
        table.findings.add(Problem::error(&table.content.span, message).hint(hint));
    };
    if environment.is_none() && receivers.variables().next().is_some() {
        reject(
            "the alert receivers use variables, but no environment file defines them",
            r#"set `environment` to a file of NAME='value' lines: environment = "~/.config/paxos/alerts.env""#,
        );
    }
    match monitor {
        None => {
            reject("sending alerts requires a monitor", "add [monitoring.host] with its address")
        }
        Some(it) if it.alertmanager_config.is_some() && !receivers.integrations().is_empty() => {
            reject(
                "both this table and `alertmanager_config` define alert receivers",
                "remove `alertmanager_config`, or keep only `heartbeat` here",
            );
        }
        Some(_) => {}
    }
    Alerts { receivers, environment }
}

/// Reads the `mail` table. Returns `None` if a required key is missing or invalid.
fn read_mail(table: &Section<'_>) -> Option<Mail> {
    table.require(&["to", "from", "server"]);
    let to = table.parsed("to", mail_address);
    let from = table.parsed("from", mail_address);
    let server = table.parsed("server", smtp_server);
    let user = table.parsed("user", |text| Ok(text.to_owned()));
    let password = table.parsed("password", parse_variable);
    if user.is_some() || password.is_some() {
        table.require(&["user", "password"]);
    }
    let tls = table.boolean("tls").unwrap_or(true);
    Some(Mail { to: to?, from: from?, server: server?, user, password, tls })
}

fn mail_address(text: &str) -> Parsed<String> {
    if !text.contains('@') {
        return Err("write an address such as oncall@example.com".to_owned());
    }
    Ok(text.to_owned())
}

fn smtp_server(text: &str) -> Parsed<String> {
    let has_port = text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if !has_port || text.contains(['/', '@']) || !is_url(&format!("http://{text}")) {
        return Err("write a host and a port, such as smtp.example.com:587".to_owned());
    }
    Ok(text.to_owned())
}

fn parse_no_proxy(text: &str) -> Parsed<String> {
    let is_name = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if (!text.is_empty() && text.chars().all(is_name)) || cidr(text).is_ok() {
        return Ok(text.to_owned());
    }
    Err("write a host, a domain or a network, such as example.com or 10.0.0.0/8".to_owned())
}

fn parse_variable(text: &str) -> Parsed<Setting> {
    variable_name(text).map(Setting::Variable)
}

/// Parses a URL or `$NAME`. A URL with credentials or a query string is rejected, because it
/// usually contains a secret.
fn parse_url(text: &str) -> Parsed<Setting> {
    if text.contains(['$', '@', '?']) {
        return parse_variable(text);
    }
    if !is_url(text) {
        return Err("write a URL that starts with https:// or http://, or \"$NAME\"".to_owned());
    }
    Ok(Setting::Literal(text.to_owned()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn invalid_table_is_an_error_instead_of_disabling_alerts() {
        let monitor = "[monitoring.host]\naddress = '10.0.0.9'\n";
        let own_file = format!("{monitor}alertmanager_config = '/etc/am.yml'\n");
        let mail = |more| format!("mail = {{ to = 'a@b', from = 'a@b', {more} }}");
        for (before, table, expected) in [
            ("", "webhook = 'http://a'", "requires a monitor"),
            (&own_file, "webhook = 'http://a'", "both this table"),
            (monitor, "webhook = 'a/b'", "write a URL"),
            (monitor, "webhook = 'http://ann:secret@a'", "must stay out"),
            (monitor, "heartbeat = 'http://a/$KEY'", "must stay out"),
            (monitor, "slack = 'https://hooks.slack.com/secret'", "must stay out"),
            (monitor, "proxy = 'http://ann:secret@a:3128'", "must stay out"),
            (monitor, "no_proxy = ['http://a']", "a host, a domain or a network"),
            (monitor, "slack = '$URL'", "no environment file defines them"),
            (monitor, &mail("server = 'a'"), "a host and a port"),
            (monitor, &mail("server = 'smtp://a:25'"), "a host and a port"),
            (monitor, &mail("server = 'a:25', user = 'ann'"), "has no password"),
            (monitor, &mail("server = 'a:25', user = 'a', password = 'secret'"), "must stay out"),
        ] {
            let text = format!(
                "schema = 1\ncluster.name = 'demo'\n[[host]]\nname = 'n1'\nid = 1\n\
                 address = '10.0.0.1'\n{before}[monitoring.alerts]\n{table}"
            );
            let output = crate::parse(&text, "mine.toml", "/".as_ref()).unwrap_err().to_string();
            assert!(output.contains(expected), "{output}");
        }
    }
}
