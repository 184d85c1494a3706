//! Plants a marker in every string of the inventory, of the settings and of the referenced files, and
//! looks for the markers in error messages, plans, the audit log and the debug bundle.
//!
//! The keys come from the parsers. A new key counts as secret until it is listed here.

mod keys;

use std::fs;

use deploy::discovery::differences::Values;
use serde_json::{Value, json};
use test_support::wait::blocking::until;

use self::keys::{Key, all_marked, discover, to_toml};
use crate::lab_harness::Site;
use crate::scenarios::services::has_alertmanager;
use crate::scenarios::services::system::System;

/// The inventory keys that any output may show.
const PUBLIC: &str = "cluster.name cluster.release host.name gateway.name address advertise listen \
    role deploy_dir data_dir supervisor ssh.user host_keys connect_timeout memory_max hold \
    gateway.memory security.peers security.clients scrape_from tls.names scrape_interval retention \
    backup.every";

/// The inventory keys that the operator sees in plans and errors, but that a bundle must not show:
/// local paths, and who receives the alerts.
const FOR_THE_OPERATOR: &str = "cluster.config cluster.binary identity_file known_hosts tls.ca \
    tls.ca_key environment rule_files scrape_config_files remote_write_files dashboard_files \
    guard.spread user.name user.rules mail.to no_proxy";

/// The keys of `node.toml` and `members.toml` that any output may show.
const PUBLIC_SETTINGS: &str = "cluster cluster_uuid name data_dir client peer http election reads \
    trace.filter trace.dir security.peers security.clients scrape_from role incarnation public_key";

/// The marker in comments, in referenced files and in the data.
const CONTENT: &str = "zqcontent";

/// The password of the declared user, which cannot contain a marker.
const PASSWORD: &str = "ddc25bbefe864776d522e325fad9d40c26a4a0cf41d1b600117d58abe8d92f62";

#[track_caller]
fn assert_hidden<'a>(place: &str, text: &str, keys: impl IntoIterator<Item = &'a Key>) {
    let markers = keys.into_iter().map(|key| (key.path(), key.marker()));
    let in_files = [CONTENT, PASSWORD].map(|it| ("a file or comment".to_owned(), it.to_owned()));
    for (path, marker) in markers.chain(in_files) {
        let line = text.lines().find(|line| line.contains(&marker));
        assert_eq!(line, None, "{place} shows the string in {path}");
    }
}

/// Returns files that set `key`, each with a different mistake near the marker.
fn mistakes(key: &Key) -> Vec<String> {
    let marker = key.marker();
    let url = format!("https://ann:{marker}@[a]{marker}:{marker}/{marker}?{marker}");
    let mut files = Vec::new();
    for value in [json!(url), json!(format!("1{marker} !")), json!([url]), json!({ "a": url })] {
        let document = key.alone(value);
        let (toml, json) = (to_toml(&document), document.to_string());
        let inline = toml::Value::try_from(&document).unwrap().to_string();
        files.extend([
            toml.replace('\n', &format!(" # {CONTENT}\n")),
            toml.replace('"', ""),
            toml.replacen('"', "\"\\", 1),
            toml.replacen('"', "\"\"\"\n", 1),
            toml.replace("\"\n", "\n"),
            toml.repeat(2),
            // The mistake is next to the marker, on the same line.
            format!("unknown = {inline}"),
            format!(
                "{}, unknown = 1 }}",
                inline[1..].trim_end_matches(" }").trim_end_matches(" }")
            ),
            json.replacen('{', "{\"unknown\":1,", 1),
            json.replace('}', ",}"),
        ]);
    }
    files
}

#[test]
fn error_messages_quote_no_string_of_any_file() {
    for parse in [keys::inventory, keys::node_settings, keys::members, keys::preset] {
        let keys = discover(parse);
        assert!(!keys.is_empty());
        for key in &keys {
            // An error names the member or the missing file that it is about.
            let named = key.is_in("member.name cluster.config identity_file");
            for file in mistakes(key) {
                assert_hidden(
                    &format!("the error for\n{file}\n"),
                    &parse(&file),
                    (!named).then_some(key),
                );
            }
        }
    }
}

#[test]
fn plans_and_history_show_only_public_settings() {
    let keys = discover(keys::node_settings);
    let mut settings = all_marked(&keys);
    settings["of_a_newer_release"] = json!({ "text": CONTENT, "list": [CONTENT] });
    let differences = Values::default().diff(&Values::parse(&to_toml(&settings)));
    let shown = serde_json::to_string(&differences).unwrap();
    assert!(shown.contains("of_a_newer_release.text"), "{shown}");
    assert_hidden("a plan", &shown, keys.iter().filter(|key| !key.is_in(PUBLIC_SETTINGS)));
}

/// Returns a valid value with the marker of `key`, and creates the file that it refers to. Returns
/// `None` for a key that cannot work together with the others.
fn working_value(site: &Site, key: &Key) -> Option<String> {
    let marker = key.marker();
    let file = |text: &str| {
        fs::write(site.path(&marker), text).unwrap();
        format!("./{marker}")
    };
    let copy = |name: &str| {
        fs::copy(site.path(name), site.path(&marker)).unwrap();
        marker.clone()
    };
    let path = key.path();
    Some(match path.rsplit('.').next().unwrap() {
        "jump" | "alertmanager_config" | "certificate" | "key" => return None,
        "config" => file(&format!(
            "# {CONTENT}\n{}",
            fs::read_to_string(site.path("long-timeouts.toml")).unwrap()
        )),
        "binary" => copy("paxos-node"),
        "identity_file" => copy("id_ed25519"),
        "known_hosts" => copy("known_hosts"),
        "environment" => {
            file(&format!("URL=http://127.0.0.1:1/{CONTENT}\nPASSWORD={CONTENT}\nHEX={PASSWORD}\n"))
        }
        "rules" => format!("~{marker} +@all"),
        "slack" => "$URL".to_owned(),
        "password" if key.is_in("user.password") => "$HEX".to_owned(),
        "password" => "$PASSWORD".to_owned(),
        "webhook" | "heartbeat" | "proxy" | "alertmanagers" => {
            format!("http://127.0.0.1:1/{marker}")
        }
        "to" | "from" => format!("{marker}@example.com"),
        "server" => "127.0.0.1:1".to_owned(),
        "rule_files" => {
            file(&format!("groups: [{{name: {CONTENT}, rules: [{{alert: {CONTENT}, expr: up}}]}}]"))
        }
        "scrape_config_files" => file(&format!(
            "scrape_configs: [{{job_name: {CONTENT}, authorization: {{credentials: {CONTENT}}}}}]"
        )),
        "remote_write_files" => {
            file(&format!("remote_write: [{{url: 'http://127.0.0.1:1/{CONTENT}'}}]"))
        }
        "dashboard_files" => {
            file(&json!({ "title": CONTENT, "uid": CONTENT, "panels": [] }).to_string())
        }
        _ => marker,
    })
}

/// Writes a working inventory that has a marker in each of the `keys`.
fn write_marked_inventory(system: &System, keys: &[Key]) {
    system.write_inventory(&[1], &(system.gateway("gw", "n1") + &system.monitor("n1")));
    let path = &system.releases.inventory;
    let mut inventory: Value = toml::from_str(&fs::read_to_string(path).unwrap()).unwrap();
    for key in keys {
        if let Some(value) = working_value(system.site(), key) {
            *key.value_in(&mut inventory) = value.into();
        }
    }
    // Once /opt/fail exists, the backup command fails and prints its argument and its environment.
    let script = "cat >/dev/null; if test -e /opt/fail; then echo $0 $PASSWORD; exit 1; fi";
    inventory["backup"]["send"] = json!(["sh", "-c", script, inventory["backup"]["send"][0]]);
    inventory["backup"]["every"] = "2s".into();
    fs::write(path, format!("# {CONTENT}\n{}", to_toml(&inventory))).unwrap();
}

/// Returns the names and contents of all files in a new bundle.
fn bundle(system: &System) -> String {
    system.ctl("debug bundle all.tar").expect(0);
    let path = system.site().path("all.tar");
    let archive = String::from_utf8_lossy(&fs::read(&path).unwrap()).replace('\0', "");
    fs::remove_file(path).unwrap();
    archive
}

#[test]
#[ignore = "needs root"]
fn no_marker_reaches_a_plan_the_audit_log_or_the_bundle() {
    let site = has_alertmanager().then(|| Site::new("markers", 1)).flatten();
    let Some(system) = site.map(System::of) else { return };
    let mut keys = discover(keys::inventory);
    keys.retain(|key| !key.is_in(PUBLIC));
    write_marked_inventory(&system, &keys);
    let run = |command: &str| {
        let output = system.ctl(command);
        let secrets = keys.iter().filter(|key| !key.is_in(FOR_THE_OPERATOR));
        assert_hidden(command, &format!("{}{}", output.stdout, output.stderr), secrets);
        output
    };
    run("up --dry-run -o json").expect(0);
    run("up --yes").expect(0).prints("send a backup every");
    run(&format!("call SET {CONTENT} {CONTENT}")).expect(0);
    run("monitor test-alert").prints("not delivered to webhook");
    // A change shows the old and the new values, and the hosts record both.
    let working = fs::read_to_string(&system.releases.inventory).unwrap().replace(":1/", ":2/");
    fs::write(&system.releases.inventory, &working).unwrap();
    run("up --yes").expect(0).prints("alerts.webhook");
    run("debug audit").expect(0).prints("up");
    let records = system.sh("n1", "cat /opt/*/audit.ndjson /opt/*/history.json");
    assert_hidden(
        "a host's records",
        &records,
        keys.iter().filter(|key| !key.is_in(FOR_THE_OPERATOR)),
    );

    // The parser accepts any string for some keys, so a later step may reject them.
    for key in keys.iter().filter(|key| !key.is_in(FOR_THE_OPERATOR)) {
        let mut inventory: Value = toml::from_str(&working).unwrap();
        *key.value_in(&mut inventory) = format!("ftp://ann:{}@127.0.0.1:1", key.marker()).into();
        fs::write(&system.releases.inventory, to_toml(&inventory)).unwrap();
        run("up --dry-run");
    }
    fs::write(&system.releases.inventory, working).unwrap();

    system.ctl(&format!("user add {CONTENT} --rules ~{CONTENT}")).expect(0);
    system.sh("n1", "touch /opt/fail");
    until("a backup fails", || system.site().node_status("n1")["backup"]["failure"].is_object());
    let archive = bundle(&system);
    assert_hidden("the bundle", &archive, &keys);
    for useful in [
        "this node leads",
        "BEGIN CERTIFICATE",
        "command_failed",
        "webhook = \"<hidden ",
        "user add <hidden>",
    ] {
        assert!(archive.contains(useful), "the bundle is missing `{useful}`");
    }
    assert!(!archive.contains("syntax error") && !archive.contains("PRIVATE KEY"));

    every_key_of_a_hosts_files_is_filtered(&system);
}

/// Replaces the files on a host with ones that have a marker in every key. This also covers the keys
/// that have no working value, files from another release, and corrupt files.
fn every_key_of_a_hosts_files_is_filtered(system: &System) {
    let files = [
        ("inventory.toml", keys::inventory as keys::Parser, PUBLIC),
        ("members.toml", keys::members, PUBLIC_SETTINGS),
        ("node-*.toml", keys::node_settings, PUBLIC_SETTINGS),
    ];
    let directory = system.site().disk("n1").join("opt");
    for syntax in ["toml", "json", "corrupt"] {
        let mut keys = Vec::new();
        for (name, parse, public) in files {
            let own_keys = discover(parse);
            let mut document = all_marked(&own_keys);
            document["of_a_newer_release"] = json!({ "name": CONTENT });
            let text = match syntax {
                "toml" => format!("# {CONTENT}\n{}", to_toml(&document)),
                "json" => document.to_string(),
                _ => to_toml(&document).replace('"', ""),
            };
            fs::write(directory.join("marked"), text).unwrap();
            system.sh("n1", &format!("cd /opt/paxos; tee {name} < ../marked; : > access.toml"));
            keys.extend(own_keys.into_iter().map(|key| (key.is_in(public), key)));
        }
        let archive = bundle(system);
        let secrets = keys.iter().filter(|(is_public, _)| !is_public).map(|(_, key)| key);
        assert_hidden(&format!("the bundle of {syntax} files"), &archive, secrets);
        for (_, key) in keys.iter().filter(|(is_public, _)| *is_public && syntax == "toml") {
            assert!(archive.contains(&key.marker()), "the bundle is missing {}", key.path());
        }
    }
}
