//! Tests with valid and invalid inventories. They check the parsed values and the exact text of
//! every problem.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hosts::{ClientSecurity, ConfigChoice, HostKeys, Inventory, PeerSecurity, Problems};

const THREE_HOSTS: &str = r#"schema = 1
[cluster]
name = "demo"
[[host]]
name = "n1"
id = 1
address = "10.0.0.11"
[[host]]
name = "n2"
id = 2
address = "10.0.0.12"
[[host]]
name = "n3"
id = 3
address = "10.0.0.13"
[security]
clients = "open"
"#;

fn read(text: &str) -> Result<Inventory, Problems> {
    hosts::parse(text, "mine.toml", Path::new("/git"))
}

/// Returns the errors of an invalid inventory, or the warnings of a valid one, exactly as the user
/// sees them.
fn diagnostics(text: &str) -> String {
    match read(text) {
        Ok(inventory) => inventory.warnings.to_string(),
        Err(problems) => problems.to_string(),
    }
}

/// Returns only the problems' messages, without their positions.
fn messages(text: &str) -> Vec<String> {
    let problems = match read(text) {
        Ok(inventory) => inventory.warnings,
        Err(problems) => problems,
    };
    problems.iter().map(|problem| format!("{}: {}", problem.severity, problem.message)).collect()
}

fn change(from: &str, to: &str) -> String {
    assert!(THREE_HOSTS.contains(from), "{from}");
    THREE_HOSTS.replacen(from, to, 1)
}

#[test]
fn gateway_socket_is_in_the_data_directory_and_its_path_length_is_limited() {
    let with = |lines: &str| format!("{THREE_HOSTS}[[gateway]]\naddress = '10.0.0.21'\n{lines}\n");
    let socket = |lines: &str| read(&with(lines)).unwrap().services[0].socket();
    assert_eq!(socket(""), None);
    assert_eq!(socket("socket = true"), Some("/var/lib/paxos-demo-gateway/redis.sock".into()));
    let long = |bytes: usize| format!("socket = true\ndata_dir = '/srv/{}'", "a".repeat(bytes));
    assert_eq!(socket(&long(91)).unwrap().as_os_str().len(), 107);
    assert!(diagnostics(&with(&long(92))).contains("choose a shorter data_dir"));
    assert!(diagnostics(&with("socket = '/run/redis.sock'")).contains("true or false"));
}

#[test]
fn every_inventory_in_the_checkout_loads() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("inventories");
    let mut loaded = 0;
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let inventory = hosts::load(&path).unwrap_or_else(|problems| panic!("{problems}"));
        assert!(inventory.warnings.is_empty(), "{}", inventory.warnings);
        assert_eq!(inventory.voters().count(), 3);
        loaded += 1;
    }
    assert!(loaded >= 2);
}

#[test]
fn loopback_inventory_opens_no_port_to_the_network_and_starts_nothing_at_boot() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("inventories/loopback.toml");
    let inventory = hosts::load(path).unwrap();
    assert_eq!(inventory.all_hosts().count(), 5);
    for host in inventory.all_hosts() {
        assert_eq!([host.listen, host.http_listen()], [IpAddr::V4(Ipv4Addr::LOCALHOST); 2]);
        assert_eq!(host.supervisor, hosts::Supervisor::None);
    }
}

#[test]
fn omitted_keys_get_defaults() {
    let inventory = read(THREE_HOSTS).unwrap();
    let host = inventory.host("n2").unwrap();
    assert_eq!(
        (host.id, host.address.as_str(), host.advertise.as_str()),
        (2, "10.0.0.12", "10.0.0.12")
    );
    assert_eq!(host.listen, IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    assert!(host.is_voter());
    assert_eq!(host.client_endpoint(), "10.0.0.12:6379");
    assert_eq!(host.peer_endpoint(), "10.0.0.12:7380");
    assert_eq!(host.http_endpoint(), "10.0.0.12:7381");
    assert_eq!(host.deploy_dir, PathBuf::from("/opt/paxos"));
    assert_eq!(host.data_dir, PathBuf::from("/var/lib/paxos"));
    assert_eq!(host.ssh.known_hosts, PathBuf::from("/git/known_hosts"));
    assert_eq!(host.ssh.host_keys, HostKeys::Strict);
    assert_eq!(host.ssh.connect_timeout, Duration::from_secs(5));
    assert_eq!(inventory.cluster.config, ConfigChoice::Preset("default".to_owned()));
    assert_eq!(inventory.security.peers, PeerSecurity::Tls);
    assert_eq!(inventory.guard.max_lag_slots, 1_000);
    assert_eq!(inventory.max_parallel, 64);
    assert!(inventory.warnings.is_empty());
}

#[test]
fn tls_is_the_default_if_another_machine_can_reach_a_node() {
    let directory = tempfile::tempdir().unwrap();
    let ca_file = |security: &str, host: &str| {
        let text = format!(
            "schema = 1\ncluster.name = 'demo'\n{security}\n[[host]]\nname = 'n1'\nid = 1\n{host}"
        );
        let path = directory.path().join("prod.toml");
        std::fs::write(&path, text).unwrap();
        hosts::load(path).unwrap().automatic_ca_file().map(Path::to_owned)
    };
    let expected = Some(directory.path().join("prod.ca.pem"));
    assert_eq!(ca_file("", "address = '10.0.0.1'"), expected);
    assert_eq!(ca_file("security.tls.allow_plain = true", "address = '10.0.0.1'"), expected);
    assert_eq!(ca_file("", "address = '127.0.0.1'\nlisten = '0.0.0.0'"), expected);
    assert_eq!(ca_file("security.tls = true", "address = '127.0.0.1'"), expected);
    assert_eq!(ca_file("", "address = '127.0.0.1'"), None);
    assert_eq!(ca_file("security.tls = false", "address = '10.0.0.1'"), None);
}

#[test]
fn a_host_overrides_the_defaults() {
    let text = r#"
schema = 1
[cluster]
name = "demo"
binary = "bin/paxos-node"
[defaults]
client_port = 6390
data_dir = "/data/paxos"
[defaults.ssh]
user = "ops"
port = 22
jump = ["ops@bastion:2200"]
max_parallel = 3
[defaults.limits]
memory_max = "4G"
nofile = 65536
[[host]]
name = "a"
id = 7
address = "fd00::7"
client_port = 6400
ssh = { user = "root" }
limits = { memory_max = "512M" }
labels = { zone = "x" }
[security]
clients = "open"
"#;
    let inventory = read(text).unwrap();
    let host = &inventory.hosts[0];
    assert_eq!((host.client_port, host.peer_port), (6400, 7380));
    assert_eq!(host.client_endpoint(), "[fd00::7]:6400");
    assert_eq!((host.ssh.user.as_deref(), host.ssh.port), (Some("root"), Some(22)));
    assert_eq!(host.ssh.jump, ["ops@bastion:2200"]);
    assert_eq!((host.limits.memory_max, host.limits.nofile), (Some(512 << 20), Some(65536)));
    assert_eq!(host.labels, BTreeMap::from([("zone".to_owned(), "x".to_owned())]));
    assert_eq!(inventory.max_parallel, 3);
    assert_eq!(inventory.cluster.binary.file(), Some(&PathBuf::from("/git/bin/paxos-node")));
}

#[test]
fn json_is_read_as_well() {
    let json = r#"{"schema": 1, "cluster": {"name": "demo"},
      "host": [{"name": "n1", "id": 1, "address": "10.0.0.11", "labels": {"zone": "a"}}],
      "security": {"clients": "open"}}"#;
    assert_eq!(read(json).unwrap().hosts[0].labels["zone"], "a");
    let wrong = json.replace("\"id\": 1", "\"id\": 0, \"prot\": 1");
    insta::assert_snapshot!(diagnostics(&wrong));
}

#[test]
fn two_spellings_of_one_address_are_one_machine() {
    let host = |id: u8, address: &str| {
        format!("[[host]]\nname = \"n{id}\"\nid = {id}\naddress = \"{address}\"\n")
    };
    let text = "schema = 1\n[cluster]\nname = \"demo\"\n".to_owned()
        + &host(1, "fd00::12")
        + &host(2, "fd00:0:0:0:0:0:0:12");
    let output = diagnostics(&text);
    assert!(output.contains("hosts n1 and n2 would both listen on port"), "{output}");
    assert!(output.contains("--> mine.toml:8:1"), "the error is not at the second host: {output}");
}

#[test]
fn all_problems_are_shown_at_once_each_in_its_place() {
    let text = r#"schema = 2
[cluster]
name = "Demo"
confg = "default"
[defaults]
deploy_dir = "opt/paxos"
[[host]]
name = "n1"
id = 1
address = "-oProxyCommand=touch /tmp/owned"
[[host]]
name = "n2"
id = 2
address = "10.0.0.12"
client_port = 70000
ssh = { user = "-l", jump = ["-W"], prot = 22 }
[[host]]
name = "n3"
id = "3"
[[host]]
name = "n2"
id = 2
address = "10.0.0.12"
role = "voteer"
[security]
peers = "off"
"#;
    insta::assert_snapshot!(diagnostics(text));
}

#[test]
fn a_syntax_error_is_shown_in_its_line() {
    insta::assert_snapshot!(diagnostics("schema = 1\n[cluster\nname = \"demo\"\n"));
}

#[test]
fn duplicates_name_both_places() {
    let text = change("name = \"n3\"\nid = 3", "name = \"n1\"\nid = 2");
    insta::assert_snapshot!(diagnostics(&text));
}

#[test]
fn hosts_on_one_machine_need_distinct_ports_and_directories() {
    let text = change("10.0.0.13", "10.0.0.12");
    insta::assert_snapshot!(diagnostics(&text));
    let apart = text.replace(
        "address = \"10.0.0.12\"\n[security]",
        "address = \"10.0.0.12\"\nclient_port = 7389\npeer_port = 7390\nhttp_port = 7391\n\
         deploy_dir = \"/opt/paxos2\"\ndata_dir = \"/opt/paxos/data\"\n[security]",
    );
    insta::assert_snapshot!(diagnostics(&apart));
    assert_eq!(messages(&apart.replace("/opt/paxos/data", "/var/lib/paxos2")).len(), 0);
}

#[test]
fn port_used_twice_on_a_host_is_an_error() {
    let text = change("id = 2", "id = 2\nhttp_port = 6379");
    assert_eq!(messages(&text), ["error: host n2 uses port 6379 twice"]);
}

#[test]
fn loopback_and_other_machines_do_not_mix() {
    let text = change("10.0.0.11", "127.0.0.1");
    insta::assert_snapshot!(diagnostics(&text));
}

#[test]
fn plain_peers_are_for_loopback_only() {
    let text = change("[security]", "[security]\npeers = \"plain\"");
    assert_eq!(
        messages(&text),
        ["error: peers = \"plain\" is allowed only if all hosts have loopback addresses"]
    );
}

#[test]
fn even_voter_count_warns_and_ten_voters_are_rejected() {
    let host =
        |id: u32| format!("[[host]]\nname = \"n{id}\"\nid = {id}\naddress = \"10.0.0.{id}\"\n");
    let cluster = |count: u32| {
        let hosts: String = (1..=count).map(host).collect();
        format!(
            "schema = 1\ncluster = {{ name = \"demo\" }}\nsecurity = {{ clients = \"open\" }}\n{hosts}"
        )
    };
    let first = |count| messages(&cluster(count)).into_iter().next().unwrap_or_default();
    assert_eq!(
        first(1),
        "warning: there is only one voter, so the cluster stops when this host fails"
    );
    assert_eq!(first(3), "");
    assert_eq!(
        first(4),
        "warning: 4 voters tolerate the loss of 1, the same as 3 voters: the extra voter only adds \
         cost"
    );
    assert_eq!(first(9), "");
    assert_eq!(first(10), "error: there are 10 voters, but at most 9 are supported");
    let learners = cluster(1).replace("id = 1\n", "id = 1\nrole = \"learner\"\n");
    assert_eq!(
        messages(&learners),
        ["error: no host is a voter, but the cluster needs at least one"]
    );
    assert_eq!(messages(&cluster(0)), ["error: the inventory has no host"]);
}

#[test]
fn voters_in_one_zone_cause_a_warning() {
    let zones = |zones: [&str; 3]| {
        let mut text = THREE_HOSTS.to_owned();
        for (id, zone) in (1..).zip(zones) {
            text = text
                .replace(&format!("id = {id}"), &format!("id = {id}\nlabels.zone = \"{zone}\""));
        }
        text + "[guard]\nspread = \"zone\"\n"
    };
    assert!(messages(&zones(["a", "b", "c"])).is_empty());
    assert_eq!(messages(&zones(["a", "b", "a"])), ["warning: 2 of 3 voters have zone = \"a\""]);
    assert_eq!(messages(&zones(["a", "a", "a"])), ["warning: all voters have zone = \"a\""]);
    let text = THREE_HOSTS.to_owned() + "[guard]\nspread = \"zone\"\n";
    assert_eq!(
        messages(&text),
        ["warning: spread = \"zone\", but this label is missing for n1, n2, n3"]
    );
}

#[test]
fn long_scrape_interval_causes_a_warning() {
    let with = |interval: &str| {
        messages(&format!("{THREE_HOSTS}[monitoring]\nscrape_interval = \"{interval}\"\n"))
    };
    assert!(with("30s").is_empty());
    assert_eq!(
        with("1m"),
        ["warning: scrape_interval is longer than 30 s, so some alerts never fire"]
    );
}

#[test]
fn unusable_ssh_key_is_reported_up_front() {
    let directory = tempfile::tempdir().unwrap();
    let key = directory.path().join("key");
    let text =
        |path: &Path| {
            change("[[host]]", &format!("defaults.ssh.identity_file = {path:?}\n[[host]]"))
                .replacen("[cluster]\nname = \"demo\"\n", "cluster = { name = \"demo\" }\n", 1)
        };
    let missing = messages(&text(&key));
    assert_eq!(missing.len(), 1, "a shared key is reported once: {missing:?}");
    assert!(missing[0].contains("No such file"), "{missing:?}");
    std::fs::write(&key, "").unwrap();
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
    assert!(messages(&text(&key))[0].contains("other users can read it"));
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600)).unwrap();
    assert!(messages(&text(&key)).is_empty());
}

#[test]
fn an_unknown_preset_is_an_error() {
    let text = change("name = \"demo\"", "name = \"demo\"\nconfig = \"highestid\"");
    insta::assert_snapshot!(diagnostics(&text));
    let text = change("name = \"demo\"", "name = \"demo\"\nconfig = \"./none.toml\"");
    assert_eq!(messages(&text), ["error: there is no file /git/./none.toml"]);
}

#[test]
fn clients_must_authenticate_by_default() {
    let inventory = read(&change("clients = \"open\"", "")).unwrap();
    assert_eq!(inventory.security.clients, ClientSecurity::Auth);
    assert!(inventory.warnings.is_empty());
}

#[test]
fn a_missing_file_says_what_to_do() {
    let problems = hosts::load("/nowhere/mine.toml").unwrap_err();
    insta::assert_snapshot!(problems);
}

#[test]
fn hosts_are_selected_by_name_and_label() {
    let text = change("id = 1", "id = 1\nlabels = { zone = \"a\" }");
    let text = text.replace("id = 3", "id = 3\nlabels = { zone = \"a\", rack = \"r1\" }");
    let inventory = read(&text).unwrap();
    let select = |names: &[&str], labels: &[&str]| {
        let label = |label: &&str| {
            let (key, value) = label.split_once('=').unwrap();
            (key.to_owned(), value.to_owned())
        };
        let selection = hosts::Selection {
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            labels: labels.iter().map(label).collect(),
        };
        let hosts = inventory.select(&selection)?;
        Ok(hosts.iter().map(|host| host.name.clone()).collect::<Vec<_>>().join(" "))
    };
    let ok = |names: &[&str], labels: &[&str]| select(names, labels).unwrap();
    assert_eq!(ok(&[], &[]), "n1 n2 n3");
    assert_eq!(ok(&["n3", "n1"], &[]), "n1 n3", "in inventory order");
    assert_eq!(ok(&[], &["zone=a"]), "n1 n3");
    assert_eq!(ok(&[], &["zone=a", "rack=r1"]), "n3");
    let error = |names: &[&str], labels: &[&str]| {
        let error: hosts::SelectionError = select(names, labels).unwrap_err();
        format!("{} / {}", error.message, error.hint)
    };
    assert_eq!(error(&["n4"], &[]), "there is no host n4 in mine.toml / did you mean n1?");
    assert_eq!(error(&["db"], &[]), "there is no host db in mine.toml / its hosts are n1, n2, n3");
    assert_eq!(
        error(&[], &["zone=b"]),
        "no host has zone=b in mine.toml / the labels are rack=r1, zone=a"
    );
    assert_eq!(
        error(&["n2"], &["zone=a"]),
        "no host has zone=a among n2 in mine.toml / the labels are rack=r1, zone=a"
    );
}

/// Without size limits, a short crafted inventory could consume gigabytes of memory or hours of CPU
/// time, because each host gets a copy of the defaults, and each error message scans the input for
/// its line.
#[test]
fn crafted_inventory_uses_bounded_memory_and_time() {
    let copy = |jumps: usize, hosts: usize| {
        let (jumps, hosts) = ("'a',".repeat(jumps), "{name='a',id=1,address='a'},".repeat(hosts));
        format!("schema = 1\ncluster.name = 'a'\ndefaults.ssh.jump = [{jumps}]\nhost = [{hosts}]")
    };
    let problems = |text: &str| hosts::parse(text, "copy", "/".as_ref()).unwrap_err();
    assert_eq!(hosts::hosts_from_saved_copy(&copy(1, 100)).len(), 100);
    assert_eq!(hosts::hosts_from_saved_copy(&copy(1, 101)).len(), 0);
    assert!(problems(&copy(1_001, 1)).to_string().contains("at most 1000 values"));
    let long = format!("defaults.deploy_dir = '{}'", "/a".repeat(3_000));
    assert!(problems(&long).to_string().contains("at most 4096 bytes"));
    let flawed = String::from_iter((0..5_000).map(|n| format!("=\na{n} = 1\nb{n} = 1\n")));
    assert_eq!(problems(&flawed).iter().count(), 200);
}

#[test]
fn file_in_another_format_is_one_error() {
    let redis = "bind 127.0.0.1\n# a comment\nport 6379\nrequirepass hunter2\nsave 3600 1\n";
    let ansible = "[db]\ndb1.example.com\ndb2.example.com ansible_user=ann\n10.0.0.3\n";
    for text in [redis, ansible] {
        let problems = hosts::parse(text, "mine.toml", "/".as_ref()).unwrap_err();
        assert_eq!(problems.iter().count(), 1, "{problems}");
        assert!(problems.to_string().contains("this is not a TOML file"), "{problems}");
    }
}

#[test]
fn invalid_user_is_rejected_without_showing_its_password() {
    let inventory = |environment: &str, users: &str| {
        format!(
            "schema = 1\ncluster.name = 'a'\nhost = [{{ name = 'n1', address = '10.0.0.1' }}]\n\
             {environment}\nuser = [{users}]"
        )
    };
    let file = "security.environment = 'users.env'";
    let valid = read(&inventory(file, "{ name = 'app', password = ['$OLD', '$NEW'] }")).unwrap();
    assert_eq!(valid.users[0].passwords, ["OLD", "NEW"]);
    for (environment, users, error) in [
        (file, "{ name = 'app', password = 'hunter2' }", "secrets must stay out of the inventory"),
        (
            file,
            "{ name = 'a', password = '$A', rules = 'on >hunter2 ~*' }",
            "cannot set a password",
        ),
        (file, "{ name = 'app', password = [] }", "one or two passwords"),
        (file, "{ name = 'app', password = ['$A', '$B', '$C'] }", "one or two passwords"),
        (file, "{ name = 'a', password = '$A' }, { name = 'a', password = '$B' }", "two users"),
        ("", "{ name = 'app', password = '$A' }", "no environment file defines"),
    ] {
        let text = diagnostics(&inventory(environment, users));
        assert!(text.contains(error) && !text.contains("hunter2"), "{text}");
    }
}
