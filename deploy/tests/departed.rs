//! Tests the warnings about gateways and monitors that have left the inventory.

use deploy::discovery::departed;

const MONITOR: &str = "[monitoring.host]\naddress = '10.0.0.30'\n";

fn inventory(services: &str) -> String {
    let node = |id| format!("[[host]]\nname = 'n{id}'\nid = {id}\naddress = '10.0.0.{id}'\n");
    format!("schema = 1\ncluster.name = 'demo'\n{}{services}", String::from_iter((1..=3).map(node)))
}

/// Returns the warnings if the inventory has `services`, and the nodes' copies have `saved`.
fn warnings(services: &str, saved: &[&str]) -> String {
    let current = hosts::parse(&inventory(services), "demo.toml", "/tmp".as_ref()).unwrap();
    let texts = Vec::from_iter(saved.iter().map(|services| inventory(services)));
    let copies = Vec::from_iter(current.hosts.iter().zip(texts.iter().map(String::as_str)));
    String::from_iter(departed::warnings(&current, &copies).iter().map(|(_, it)| format!("{it}\n")))
}

#[test]
fn command_has_the_login_and_directories_of_the_departed_service() {
    let gateway = "[[gateway]]\naddress = '10.0.0.21'\nssh = { user = 'ann', port = 8022 }\n\
                   deploy_dir = '/srv/gw'\n";
    let text = warnings("", &[gateway; 3]);
    assert!(text.contains("destroy --gateway ann@10.0.0.21:8022 --deploy-dir /srv/gw`"), "{text}");
    assert_eq!(text.lines().count(), 1);
}

#[test]
fn one_host_can_neither_choose_the_target_nor_hide_it() {
    let forged = "[monitoring.host]\naddress = '10.6.6.6'\n";
    assert_eq!(warnings("", &[forged, "", ""]), "");
    let twice = "[[gateway]]\naddress = '10.6.6.6'\n".repeat(2);
    assert_eq!(warnings("", &[&twice, "", ""]), "");
    for forged in [forged, &format!("{MONITOR}data_dir = '/srv/10.6.6.6'")] {
        let text = warnings("", &[forged, MONITOR, MONITOR]);
        assert!(text.contains("--monitor 10.0.0.30`") && !text.contains("10.6.6.6"), "{text}");
    }
    let text = warnings("", &[forged]);
    assert!(text.contains("--monitor HOST`") && !text.contains("10.6.6.6"), "{text}");
}

#[test]
fn new_name_for_the_same_address_is_no_departure() {
    let renamed = "[monitoring.host]\naddress = 'watch.example.com'\nadvertise = '10.0.0.30'\n";
    assert_eq!(warnings(renamed, &[MONITOR; 3]), "");
    assert_eq!(warnings(MONITOR, &[renamed; 3]), "");
}
