//! Changes users on lab hosts while a host is down. `deploy/tests/users.rs` covers the other
//! faults.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use crate::lab_harness::{HEALTHY, Site};
use e2e::local_cluster::TIMEOUT;
use test_support::wait::blocking::eventually;

/// Authenticates and sends a command. Returns the first line of its reply, or `None` if the node
/// refuses or closes the connection.
pub(super) fn ask(site: &Site, host: &str, credentials: &str, command: &str) -> Option<String> {
    let mut stream = TcpStream::connect((site.address(host), 6379)).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(format!("AUTH {credentials}\r\n{command}\r\n").as_bytes()).ok()?;
    BufReader::new(stream).lines().nth(1)?.ok()
}

#[test]
#[ignore = "needs root"]
fn host_that_was_down_never_serves_a_removed_user() {
    let Some(site) = Site::new("users", 3) else { return };
    let inventory = &site.open_inventory();
    let closed = fs::read_to_string(inventory).unwrap().replace("\"open\"", "\"auth\"");
    fs::write(inventory, closed).unwrap();
    let ctl = |args: &[&str]| site.ctl(inventory, args);
    let add = |name| format!("{name} {}", ctl(&["user", "add", name]).expect(0).stdout.trim());
    ctl(&["up"]).expect(0).prints("user add app");
    ctl(&HEALTHY).expect(0).prints("user add app");
    let app = add("app");
    let leader = site.status(inventory)["leader"]["name"].as_str().unwrap().to_owned();
    assert_eq!(ask(&site, &leader, &app, "SET k secret").unwrap(), "+OK");

    site.lab.power_off(&leader).unwrap();
    ctl(&["user", "list"]).expect(0).prints("cannot count its connections").prints("at least 0");
    ctl(&["user", "remove", "app"]).expect(2).prints(&format!("use user app on {leader}"));
    ctl(&["user", "remove", "app", "--allow", "lockout"]).expect(0).never_prints("warning");
    let web = add("web");

    let assert_rejected = |host: &str| {
        for command in ["GET k", "SET stolen 1"] {
            let reply = ask(&site, host, &app, command);
            assert!(reply.as_ref().is_none_or(|reply| reply.starts_with('-')), "{reply:?}");
        }
    };
    site.lab.power_on(&leader).unwrap();
    eventually("the node serves the new user after the boot", || {
        assert_rejected(&leader);
        ask(&site, &leader, &web, "EXISTS k").filter(|reply| reply == ":1")
    });
    for host in site.lab.host_names() {
        assert_rejected(&host);
        assert_eq!(ask(&site, &host, &web, "EXISTS stolen").unwrap(), ":0");
    }
    ctl(&HEALTHY).expect(0).never_prints("user add");
    ctl(&["debug", "audit"]).expect(0).prints("user remove app");

    ctl(&["stop", "--all", "--yes"]).expect(0);
    let output =
        ctl(&["user", "add", "pay"]).expect(5).prints("nothing was changed").prints("majority");
    assert_eq!(output.stdout, "");
}
