//! Tests the encryption that a cluster on lab hosts gets without any setting.

use std::fs;
use std::path::PathBuf;

use deploy::artifacts::certificates::AutomaticCa;
use redis::Commands;
use test_support::wait::blocking::until;

use crate::gateway::process::Gateway;
use crate::lab_harness::{ALLOW_PLAIN, CommandOutput, Site};
use crate::migration::servers::{INSTALLED, Redis};
use crate::scenarios::services::system::System;
use crate::skipped;

fn without_tls_key(site: Site) -> System {
    let mut system = System::of(site);
    system.head = system.head.replace(ALLOW_PLAIN, "");
    system
}

fn ca_file(system: &System) -> PathBuf {
    system.releases.inventory.with_extension("ca.pem")
}

fn redis_cli(system: &System, host: &str, password: &str, arguments: &str) -> String {
    system.sh(host, &format!("REDISCLI_AUTH={password} redis-cli {arguments} 2>&1 || true"))
}

/// All packets on a lab host's network interface.
struct Capture<'a> {
    system: &'a System,
    host: &'a str,
}

impl<'a> Capture<'a> {
    fn start(system: &'a System, host: &'a str) -> Capture<'a> {
        let tcpdump = "tcpdump -Z root -i eth0 --immediate-mode -U -w /opt/packets not port 22";
        system.sh(host, &format!("setsid {tcpdump} </dev/null >/opt/tcpdump.log 2>&1 &"));
        until("tcpdump listens", || system.sh(host, "cat /opt/tcpdump.log").contains("listening"));
        Capture { system, host }
    }

    fn contains(&self, text: &str) -> bool {
        let packets = fs::read(self.system.site().disk(self.host).join("opt/packets")).unwrap();
        packets.windows(text.len()).any(|window| window == text.as_bytes())
    }
}

#[test]
#[ignore = "needs root"]
fn no_password_or_value_crosses_the_network_in_plaintext() {
    let Some(site) = Site::new("private", 3) else { return };
    let Some(redis) = Redis::start(INSTALLED, "") else { return };
    let mut system = without_tls_key(site);
    if system.site().lab.output("n1", "tcpdump --version").is_err() {
        return skipped("no tcpdump (Debian: tcpdump)");
    }
    system.head = system.head.replace("clients = \"open\"\n", "");
    system.write_inventory(&[1, 2], &system.gateway("gw", "n3"));
    let captures = ["n1", "n2"].map(|host| Capture::start(&system, host));
    system.ctl("up").expect(0).prints("mine.ca.pem").never_prints("PRIVATE KEY");
    system.ctl("status").never_prints("TLS");
    let user = system.ctl("user add app -o json").expect(0).json();
    let password = user["password"].as_str().unwrap();
    let as_app = |words: &str| {
        let words = Vec::from_iter(words.split(' '));
        let mut command = system.site().command(&system.releases.inventory, &words);
        command.env("PAXOS_USER", "app").env("PAXOS_PASSWORD", password);
        CommandOutput::of(command.output().unwrap())
    };

    redis.call("SET imported secret-of-import");
    as_app(&format!("import {} --yes", redis.url)).expect(0);
    assert_eq!(redis_cli(&system, "n3", password, "-p 7382 SET a secret-of-gateway").trim(), "OK");
    // The `paxosctl` of release 0.4 knows nothing about the CA, and writes a file without it.
    let without_ca = format!("revision = 'old'\nseeds = ['{}:6379']", system.site().address("n1"));
    system.sh("n3", &format!("echo \"{without_ca}\" | tee /opt/paxos-*-gateway/access.toml"));
    until("the gateway rejects the file", || {
        system.ctl("logs -n gw").stdout.contains("would send passwords without TLS")
    });
    assert_eq!(redis_cli(&system, "n3", password, "-p 7382 GET a").trim(), "secret-of-gateway");
    system.ctl("up --no-restart").expect(0).prints("send the member addresses");
    // An operator without the file gets it over ssh.
    let ca = fs::read_to_string(ca_file(&system)).unwrap();
    fs::remove_file(ca_file(&system)).unwrap();
    as_app("call SET b secret-of-call").expect(0);
    assert_eq!(fs::read_to_string(ca_file(&system)).unwrap(), ca);
    as_app(&format!("export {} --replace --yes", redis.url)).expect(0);
    assert_eq!(redis.call("MGET a b"), "secret-of-gateway secret-of-call");

    // A standalone gateway and a direct client need only that file.
    let n1 = system.site().address("n1");
    let mut without_ca = Gateway::start(&n1);
    assert_eq!(without_ca.exit_code(), Some(2));
    assert!(without_ca.log().contains("--ca FILE"));
    let standalone = Gateway::start(&format!("{n1} --ca {}", ca_file(&system).display()));
    standalone.connect().call(&format!("AUTH {password}|SET c secret-of-standalone"), "+OK|+OK");
    fs::write(system.site().disk("n3").join("opt/ca.pem"), &ca).unwrap();
    let direct = format!("-h {n1} --tls --cacert /opt/ca.pem GET c");
    assert_eq!(redis_cli(&system, "n3", password, &direct).trim(), "secret-of-standalone");

    // These requests come last. They show that the captures work, and that they are complete.
    for capture in &captures {
        let address = system.site().address(capture.host);
        let reply = system.sh("n3", &format!("redis-cli -h {address} ECHO in-plaintext 2>&1"));
        assert!(reply.contains("accepts only TLS: connect through a gateway"), "{reply}");
        until("the request is captured", || capture.contains("in-plaintext"));
        assert!(!capture.contains(password) && !capture.contains("secret-of-"));
    }

    assert_eq!(system.sh("n3", "grep -rIl 'PRIVATE KEY' /opt/paxos* /var/lib || true"), "");
    assert_eq!(system.sh("n1", "stat -c '%U %a' /opt/paxos/ca.key").trim(), "root 600");
}

#[test]
#[ignore = "needs root"]
fn gateway_sends_no_password_to_an_impostor() {
    let Some(site) = Site::new("impostor", 2) else { return };
    let system = without_tls_key(site);
    system.write_inventory(&[1], &(system.gateway("gw", "n2") + "hold = '2s'\n"));
    system.ctl("up").expect(0);
    system.connect("n2");
    system.ctl("stop -n n1 --yes --accept-quorum-loss").expect(0);

    // The impostor has a certificate for the node's address, from another CA. It records whatever
    // it can decrypt.
    let pair = AutomaticCa::generate().unwrap().issue(&[&system.site().address("n1")]).unwrap();
    let files = system.site().disk("n1").join("opt");
    fs::write(files.join("impostor.pem"), pair.chain.to_pem() + &pair.key.to_pem()).unwrap();
    let server = "sleep 600 | openssl s_server -accept 6379 -cert /opt/impostor.pem";
    system.sh("n1", &format!("setsid sh -c '{server}' </dev/null >/opt/impostor.log 2>&1 &"));
    let log = || fs::read_to_string(files.join("impostor.log")).unwrap();
    until("the gateway rejects the certificate", || {
        system.ctl("logs -n gw").stdout.contains("pass the cluster's CA certificate")
    });

    let reply = redis_cli(&system, "n2", "the-password", "-p 7382 PING");
    assert!(!reply.contains("PONG"), "{reply}");
    // A client that skips the verification shows that the impostor would have seen the password.
    let careless =
        format!("timeout 2 redis-cli -h {} --tls --insecure", system.site().address("n1"));
    until("the impostor records a request", || {
        system.sh("n2", &format!("{careless} ECHO careless || true"));
        log().contains("careless")
    });
    assert!(!log().contains("the-password"), "{}", log());
    system.ctl("call PING").prints("the TLS handshake failed");
}

#[test]
#[ignore = "needs root"]
fn plaintext_cluster_moves_to_tls_without_an_error_for_gateway_clients() {
    let Some(site) = Site::new("totls", 3) else { return };
    let mut system = without_tls_key(site);
    let (head, gateway) = (system.head.clone(), system.gateway("gw", "n3"));
    system.head = head.replace("[security]\n", "[security]\ntls = false\n");
    system.write_inventory(&[1, 2], &gateway);
    system.ctl("up").expect(0).prints("INSECURE: tls = false");
    let client = redis::Client::open((system.site().address("n1"), 6379)).unwrap();
    let mut direct = client.get_connection().unwrap();
    let plain_count = |host: &str| {
        let metrics = system.sh(host, "/opt/paxos/paxos-host node get /metrics");
        let line = metrics.lines().find(|it| it.starts_with("paxos_client_plain_connections"));
        line.unwrap().rsplit(' ').next().unwrap().to_owned()
    };

    let text = fs::read_to_string(&system.releases.inventory).unwrap();
    fs::write(&system.releases.inventory, text.replace("tls = false\n", "")).unwrap();
    system.with_queue(["n3", "n3"], || {
        system.ctl("call PING").expect(7).prints("no certificates yet");
        system.ctl("up -n n1,gw --yes").expect(0).prints("no CA yet");
        system.await_status(&["gives them certificates"]);
        system.ctl("up --yes").expect(0).prints("still to do: ").prints("up --allow lockout");
        direct.set::<_, _, ()>("direct", "still works").unwrap();
        until("only the direct client uses plaintext", || {
            ["n1", "n2"].map(plain_count) == ["1", "0"]
        });
        system.await_status(&["clients need no TLS", "still accept clients without TLS"]);
        system.ctl("up --dry-run --detailed-exitcode").expect(10).prints("locks them out");

        system.ctl("up --yes --allow lockout").expect(0).prints("~ tls: allowed -> required");
        assert!(direct.get::<_, String>("direct").is_err());
        until("the warning clears", || !system.ctl("status").stdout.contains("TLS"));
        system.ctl("up --dry-run --detailed-exitcode").expect(0);
    });
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn gateways_follow_new_members_a_recovery_and_a_new_ca() {
        let Some(site) = Site::new("keepca", 5) else { return };
        let system = without_tls_key(site);
        let gateway = system.gateway("gw", "n5");
        system.write_inventory(&[1, 2, 3], &gateway);
        system.ctl("up").expect(0);
        system.connect("n5").set::<_, _, ()>("k", "kept").unwrap();
        let read_ca = || fs::read_to_string(ca_file(&system)).unwrap();
        let first_ca = read_ca();
        let assert_served = |node: &str| {
            assert_eq!(system.connect("n5").get::<_, String>("k").unwrap(), "kept");
            system.ctl(&format!("call -n {node} GET k")).expect(0).prints("kept");
        };
        let lose_files = |host: &str| {
            system.site().kill_node(host);
            system.sh(host, "rm -r /var/lib/paxos /opt/paxos");
        };

        system.write_inventory(&[1, 2, 3, 4], &gateway);
        system.ctl("member replace n3 n4 --yes").expect(0);
        assert!(!system.site().disk("n3").join("opt/paxos/ca.key").exists());
        assert_served("n4");
        lose_files("n2");
        system.ctl("member rebuild n2 --yes --allow missing-data").expect(0);
        assert_served("n2");
        system.ctl("backup all.paxos").expect(0);

        for host in ["n1", "n2"] {
            lose_files(host);
        }
        until("n4 has no leader", || system.site().node_status("n4")["leader"].is_null());
        let name = system.site().lab.name();
        system
            .ctl(&format!("recover --yes --accept-data-loss {name} --allow missing-data"))
            .expect(0);
        assert_served("n1");
        assert_eq!(read_ca(), first_ca);

        let copy = ca_file(&system).with_extension("copy");
        fs::write(&copy, &first_ca).unwrap();
        let n1 = system.site().address("n1");
        let standalone = Gateway::start(&format!("{n1} --ca {}", copy.display()));
        standalone.wait_for_log("ready: serving");
        system.ctl("up --new-ca --yes").expect(0).prints("the cluster has a new CA");
        assert!(read_ca().contains(&first_ca) && read_ca() != first_ca);
        assert_served("n1");
        system.ctl("up --yes").expect(2).prints("trust only the current CA");
        system.with_queue(["n5", "n5"], || {
            // The gateway is not selected, but it trusts the new CA already.
            system.ctl("up -n n1,n2 --yes --allow lockout").expect(0);
            standalone.wait_for_log("but for new ones it is not reachable: the certificate");
            fs::copy(ca_file(&system), &copy).unwrap();
            standalone.wait_for_log("work again");
            system.ctl("restart -n n1,n2 --yes").expect(0);
            system.ctl("stop -n n4 --yes").expect(0);
            system.connect("n5");
            system.ctl("up --yes --allow lockout,undo-stop").expect(0);
        });
        assert!(!read_ca().contains(&first_ca));
        assert_served("n1");

        for host in ["n1", "n2", "n4"] {
            lose_files(host);
        }
        system
            .ctl("restore all.paxos --yes --allow missing-data")
            .expect(2)
            .prints("--allow lockout");
        system
            .ctl("restore all.paxos --yes --allow missing-data,lockout")
            .expect(0)
            .prints("the cluster has a new CA");
        assert_served("n1");
    }
}
