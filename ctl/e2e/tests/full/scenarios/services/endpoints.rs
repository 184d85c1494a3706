//! Tests who can use the HTTP ports of a gateway and of the monitor.

use std::fs;
use std::process::Command;

use redis::Commands;
use test_support::wait::blocking::until;

use super::inbox::Inbox;
use super::system::{AMTOOL, AS_NOBODY, System};
use super::{has_alertmanager, install_grafana};
use crate::lab_harness::Site;
use crate::scenarios::monitor::http_get;

const CURL: &str = "curl -s --noproxy '*' -m 60 -w ' %{http_code}'";
/// A request that a web page can send without the browser asking the server first.
const POST_SILENCE: &str = r#"-H 'Content-Type: text/plain' -d '{"createdBy":"a","comment":"b",
    "matchers":[{"name":"severity","value":"critical"}],"endsAt":"2100-01-01T00:00:00Z"}'"#;

/// Returns the status code in the output of [`CURL`].
fn status_code(output: &str) -> u16 {
    output.rsplit(' ').next().unwrap().trim().parse().expect(output)
}

/// Sends a request from an unrelated account on `host`.
fn code_on(system: &System, host: &str, arguments: &str) -> u16 {
    status_code(&system.sh(host, &format!("{AS_NOBODY} {CURL} {arguments}")))
}

/// Runs a command line on this machine, and returns its output.
fn here(line: &str) -> String {
    String::from_utf8(Command::new("sh").args(["-c", line]).output().unwrap().stdout).unwrap()
}

#[test]
#[ignore = "needs root"]
fn gateway_serves_its_status_only_to_members_and_scrape_from() {
    let Some(mut system) = Site::new("gwhttp", 3).map(System::of) else { return };
    let lines = system.head.lines().filter(|line| !line.starts_with("scrape_from"));
    system.head = String::from_iter(lines.map(|line| format!("{line}\n")));
    let gateway = system.gateway("gw", "n2");
    system.write_inventory(&[1], &gateway);
    system.ctl("up --yes").expect(0);
    let mut client = system.connect("n2");
    let http = format!("http://{}:7383", system.site().address("n2"));
    for path in ["/status", "/metrics"] {
        for (from, code) in [("n1", 200), ("n2", 200), ("n3", 403)] {
            assert_eq!(code_on(&system, from, &format!("{http}{path}")), code, "{from} {path}");
        }
        for (name, code) in [("gw:7383", 200), ("localhost", 200), ("evil.example:7383", 403)] {
            let request = format!("-H 'Host: {name}' http://127.0.0.1:7383{path}");
            assert_eq!(code_on(&system, "n2", &request), code, "{name} {path}");
        }
    }
    for path in ["/healthz", "/readyz"] {
        assert_eq!(code_on(&system, "n3", &format!("-H 'Host: balancer' {http}{path}")), 200);
    }
    // `status` falls back to ssh, and the node's page reads the gateway as a member.
    system.ctl("status").expect(0).never_prints("not checked");
    let page = system.sh("n1", &format!("{CURL} http://127.0.0.1:7381/cluster"));
    assert!(page.contains("\"gw\"") && !page.contains("not checked"), "{page}");

    let (processes, private) =
        (system.site().lab.processes("n2", "paxos-node"), system.head.clone());
    let allowed = format!("[security]\nscrape_from = ['{}']", system.site().address("n3"));
    for (head, code) in [(private.replace("[security]", &allowed), 200), (private, 403)] {
        system.head = head;
        system.write_inventory(&[1], &gateway);
        system.ctl("up --yes").expect(0);
        assert_eq!(code_on(&system, "n3", &format!("{http}/status")), code);
    }
    client.set::<_, _, ()>("k", "v").unwrap();
    assert_eq!(system.site().lab.processes("n2", "paxos-node").unwrap(), processes.unwrap());
}

#[test]
#[ignore = "needs root"]
fn other_accounts_and_web_pages_cannot_use_the_monitor() {
    let Some(site) = has_alertmanager().then(|| Site::new("monhttp", 2)).flatten() else { return };
    let system = System::of(site);
    install_grafana(&system, "n2");
    let inbox = Inbox::on(system.site(), "n2");
    let (rules, jobs) = (system.site().path("rules.yml"), system.site().path("jobs.yml"));
    let rule = "{alert: Mine, expr: 'up{job=\"mine\"} == 1', labels: {severity: critical}}";
    fs::write(&rules, format!("groups: [{{name: mine, interval: 1s, rules: [{rule}]}}]")).unwrap();
    let job = format!(
        "scrape_configs:\n- job_name: mine\n  scrape_interval: 1s\n  params: {{key: [s3cret]}}\n  \
         basic_auth: {{username: paxos, password_file: {}/password}}\n  \
         static_configs: [{{targets: ['127.0.0.1:7387']}}]\n",
        system.monitor_data_dir()
    );
    fs::write(&jobs, job).unwrap();
    let services = |listen: &str| {
        format!(
            "{}{}{listen}rule_files = [{rules:?}]\nscrape_config_files = [{jobs:?}]\n\
             [monitoring.alerts]\nwebhook = 'http://{}/s3cret'\n",
            system.gateway("gw", "n1"),
            system.monitor("n2"),
            inbox.web
        )
    };
    system.write_inventory(&[1], &services(""));
    system.ctl("up --yes").expect(0);
    system.await_status(&["scrapes 2 of 2 targets", "runs prometheus, alertmanager, grafana"]);

    other_account_is_rejected(&system);
    system.sh("n2", "grep -qa 'storage.tsdb.retention.[s]ize=[1-9]' /proc/[0-9]*/cmdline");
    until("Prometheus scrapes Alertmanager, and sends it an alert", || {
        inbox.at("/s3cret").iter().any(|it| it.contains("Mine"))
    });
    tunnel_serves_only_its_owner(&system);

    // `listen` publishes Prometheus and Grafana, but never Alertmanager.
    system.write_inventory(&[1], &services("listen = '0.0.0.0'\n"));
    system.ctl("up --yes --allow less-security").expect(0);
    let monitor = system.site().address("n2");
    let health = "/api/datasources/uid/paxos-prometheus/health";
    assert_eq!(code_on(&system, "n1", &format!("{monitor}:7386{health}")), 200);
    assert_eq!(http_get(&system.open_tunnel("grafana").address, health).0, 200);
    let query = format!("-i -H 'Origin: https://evil.example' {monitor}:7385/api/v1/query?query=1");
    let response = system.sh("n1", &format!("{CURL} {query}"));
    assert!(status_code(&response) == 200 && !response.contains("Allow-Origin"), "{response}");
    let config = system.sh("n1", &format!("{CURL} {monitor}:7385/api/v1/status/config"));
    assert!(config.contains("basic_auth") && !config.contains(&password(&system)), "{config}");
    assert_eq!(code_on(&system, "n2", "127.0.0.1:7387/api/v2/status"), 401);

    broken_grafana_is_only_a_warning(&system);
}

fn broken_grafana_is_only_a_warning(system: &System) {
    system.sh("n2", "install /bin/false /usr/local/bin/grafana");
    system.ctl("restart -n monitor --yes").expect(0);
    system.await_status(&["is healthy", "warning: grafana exited"]);
}

fn password(system: &System) -> String {
    system.sh("n2", &format!("cat {}/password", system.monitor_data_dir()))
}

fn other_account_is_rejected(system: &System) {
    for request in [
        "127.0.0.1:7387/api/v2/status",
        &format!("{POST_SILENCE} 127.0.0.1:7387/api/v1/silences"),
        "127.0.0.1:7385/api/v1/status/config",
        "127.0.0.1:7385/api/v1/targets",
        "127.0.0.1:7386/api/dashboards/uid/paxos-cluster",
        "-u admin:admin 127.0.0.1:7386/api/dashboards/uid/paxos-cluster",
    ] {
        assert_eq!(code_on(system, "n2", request), 401, "{request}");
    }
    assert_eq!(code_on(system, "n2", "-H 'Host: evil.example' 127.0.0.1:7384/status"), 403);
    for amtool in [AMTOOL, &system.amtool()] {
        let add = format!("{AS_NOBODY} {amtool} silence add -c quiet severity=critical");
        assert!(system.site().lab.output("n2", &add).is_err(), "{add}");
    }

    let (password, directory) = (password(system), system.monitor_data_dir());
    let holders = system.sh("n2", &format!("grep -rlf {directory}/password {directory}"));
    assert!(holders.contains("grafana.ini") && !holders.contains("trace"), "{holders}");
    for file in holders.lines() {
        assert!(system.site().lab.output("n2", &format!("{AS_NOBODY} cat {file}")).is_err());
    }
    assert!(!system.sh("n2", "cat /proc/[0-9]*/cmdline || true").contains(&password));
    for command in ["status -o wide-json", "logs -n monitor", "monitor test-alert"] {
        system.ctl(command).expect(0).never_prints(&password);
    }
}

fn tunnel_serves_only_its_owner(system: &System) {
    let health = "/api/datasources/uid/paxos-prometheus/health";
    assert_eq!(http_get(&system.open_tunnel("grafana").address, health).0, 200);

    let tunnel = system.open_tunnel("alertmanager");
    let address = &tunnel.address;
    let post = format!("{CURL} {POST_SILENCE} {address}/api/v1/silences");
    for request in [
        format!("{AS_NOBODY} {post}"),
        format!("{post} -H 'Origin: https://evil.example'"),
        format!("{post} -H 'Origin: http://127.0.0.1:8080'"),
        format!("{post} -H 'Origin: null'"),
        format!("{post} -H 'Host: evil.example' -H 'Origin: http://evil.example'"),
        format!("{CURL} -H 'Host: evil.example' {address}/api/v2/status"),
    ] {
        assert_eq!(status_code(&here(&request)), 403, "{request}");
    }
    assert_eq!(http_get(address, "/api/v2/silences").1.trim(), "[]");

    let own_page = format!("{CURL} -H 'Origin: http://{address}' {address}/api/v2/status");
    assert_eq!(status_code(&here(&own_page)), 200);
    assert!(tunnel.amtool(&["silence", "add", "-c", "quiet", "alertname=Mine"]).status.success());
    let query = format!("exec -n monitor --as-node -- {} silence query", system.amtool());
    system.ctl(&query).expect(0).prints("Mine");
}
