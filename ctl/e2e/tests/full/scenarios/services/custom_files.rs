//! Tests the operator's own rules, scrape jobs, remote write and dashboards on the monitor.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use test_support::wait::blocking::{until, within};

use super::inbox::Inbox;
use super::system::System;
use crate::lab_harness::Site;
use crate::scenarios::monitor::http_get;
use crate::scenarios::prometheus::query;

const RULES: &str = "groups: [{name: mine, interval: 1s, rules: [{record: mine, expr: 'up{job=\"mine\"}'}, \
                     {alert: PaxosMine, expr: mine, labels: {severity: critical}}]}]";

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn custom_job_works_with_a_scrape_every_minute() {
        custom_files_work("customslow", 60);
    }

    #[test]
    #[ignore = "long run"]
    fn custom_files_are_validated_kept_secret_and_survive_an_upgrade() {
        custom_files_work("custom", 1);
    }
}

fn custom_files_work(purpose: &str, scrape_seconds: u64) {
    let Some(system) =
        super::has_alertmanager().then(|| Site::new(purpose, 1)).flatten().map(System::of)
    else {
        return;
    };
    let inbox = Inbox::on(system.site(), "n1");
    let write = |name: &str, text: &str| fs::write(system.site().path(name), text).unwrap();
    // The job scrapes the node a second time, as if it were a hostile exporter.
    let jobs = format!(
        "scrape_configs:\n- job_name: mine\n  scrape_interval: {scrape_seconds}s\n  \
         authorization: {{credentials_file: /opt/token}}\n  \
         static_configs: [{{targets: ['{}:7381']}}]\n",
        system.site().address("n1")
    );
    let remote = format!(
        "remote_write: [{{url: 'http://{}/write', authorization: {{credentials: s3cret}}}}]",
        inbox.web
    );
    let files = [
        ("rule_files", "rules.yml", RULES, ("expr: mine", "expr: 'mine +'"), "parse error"),
        (
            "scrape_config_files",
            "jobs.yml",
            &jobs,
            ("static_", "statik_"),
            "line 5: field statik_configs",
        ),
        ("remote_write_files", "remote.yml", &remote, ("url", "uri"), "field uri not found"),
        ("dashboard_files", "mine.json", r#"{"title": "Mine"}"#, ("title", "name"), "no `title`"),
    ];
    system.sh("n1", "echo abc > /opt/token");
    let mut monitor = system.monitor("n1") + "retention = '90d'\n";
    for (key, name, text, ..) in files {
        write(name, text);
        monitor += &format!("{key} = ['{}']\n", system.site().path(name).display());
    }
    system.write_inventory(&[1], &monitor);
    for (_, name, text, (right, wrong), error) in files {
        write(name, &text.replace(right, wrong));
        system.ctl("up --yes").expect(2).prints(name).prints(error);
        write(name, text);
    }
    assert_eq!(system.site().running_release("n1"), None, "a rejected file changes nothing");

    system.ctl("up --yes").expect(0).prints("rules.yml, jobs.yml").never_prints("s3cret");
    let tunnel = system.open_tunnel("prometheus");
    let has = |expression: &str| !query(&tunnel.address, expression).is_empty();
    let is_scraped =
        within(Duration::from_secs(180), || has("ALERTS{alertname='PaxosMine'}").then_some(()));
    assert!(is_scraped.is_some());
    for _ in 0..scrape_seconds {
        assert!(has("process_open_fds{job='mine'}"), "the samples are visible between scrapes");
        sleep(Duration::from_secs(1));
    }
    assert!(!has("paxos_chosen_slot{job='mine'}"));
    until("remote write sends samples", || !inbox.at("/write").is_empty());
    let flags = http_get(&tunnel.address, "/api/v1/status/flags").1;
    for flag in [r#""storage.tsdb.retention.time":"90d""#, r#""query.lookback-delta":"5m""#] {
        assert!(flags.contains(flag), "{flags}");
    }
    system.await_status(&["healthy"]);
    for command in ["status -o wide-json", "logs -n monitor", "check -n monitor"] {
        system.ctl(command).expect(0).never_prints("s3cret");
    }
    system.ctl("debug bundle all.tar").expect(0);
    assert!(
        !String::from_utf8_lossy(&fs::read(system.site().path("all.tar")).unwrap())
            .contains("s3cret")
    );
    system
        .ctl("exec -n n1 --as-node -- grep -rIls s3cret /opt /var/lib")
        .never_prints(".json")
        .never_prints(".yml");

    // Another operator upgrades the cluster, and does not have the file with the secret.
    fs::remove_file(system.site().path("remote.yml")).unwrap();
    system.releases.build("second");
    system.ctl("up --yes").expect(0).prints("keeps all its custom files");
    let config = || http_get(&tunnel.address, "/api/v1/status/config").1;
    assert!(config().contains("job_name: mine") && config().contains("/write"));
    let dashboards = || system.sh("n1", "cat /var/lib/paxos-*-monitor/grafana/custom/* || true");
    assert!(dashboards().contains("Mine"));

    // promtool accepts this file, but Prometheus does not start with it.
    write(
        "remote.yml",
        &remote.replace("authorization", "tls_config: {ca_file: /no-ca}, authorization"),
    );
    system.ctl("up -n monitor --yes").expect(4).prints("Prometheus did not start").prints("/no-ca");
    system.await_status(&["running without its custom files", "scrapes 1 of 1 target"]);
    system.ctl("check -n monitor").prints("/no-ca");

    fall_back_without_a_usable_file(&system, &tunnel.address);

    system.write_inventory(&[1], &system.monitor("n1"));
    system.ctl("up --yes").expect(0).prints("remove the custom rules");
    assert!(!config().contains("job_name: mine") && dashboards().is_empty());
    system.ctl("status").never_prints("custom files");
}

/// The host changes after the files were validated. The monitor's own alerts must keep working.
fn fall_back_without_a_usable_file(system: &System, prometheus: &str) {
    system.sh("n1", "rm /opt/token");
    system.ctl("restart -n monitor --yes").expect(0);
    system.await_status(&[
        "running without its custom files",
        "/opt/token",
        "scrapes 1 of 1 target",
    ]);
    assert!(!http_get(prometheus, "/api/v1/status/config").1.contains("job_name: mine"));
}
