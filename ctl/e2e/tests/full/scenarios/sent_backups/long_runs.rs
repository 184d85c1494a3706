//! The backup scenario with a real S3 server, inside the systemd sandbox.

use std::fs;
use std::net::TcpStream;

use test_support::wait::blocking::until;

use super::{Operator, quietly};
use crate::lab_harness::Site;
use crate::make_target::checkout;
use crate::skipped;

const ACCOUNTS: &str = r#"{"identities": [{"name": "hosts", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "key-of-hosts", "secretKey": "secret-of-hosts"}]}]}"#;

#[test]
#[ignore = "long run"]
fn hosts_with_systemd_send_backups_to_s3() {
    let weed = checkout().join("target/servers/seaweedfs/bin/weed");
    if !weed.exists() {
        return skipped("SeaweedFS is not installed (`.ci/setup long`)");
    }
    let Some(site) = Site::with_systemd("s3", 3) else { return };
    // Use the real machine's address in the lab network. Only this lab uses that address, so all
    // its ports are free.
    let ip = format!("{}.1", site.address("n1").rsplit_once('.').unwrap().0);
    let variables = format!(
        "RESTIC_REPOSITORY=s3:http://{ip}:8333/bucket\n\
         AWS_ACCESS_KEY_ID=key-of-hosts\nAWS_SECRET_ACCESS_KEY=secret-of-hosts"
    );
    let inventory = site.open_inventory();
    let text = fs::read_to_string(&inventory).unwrap();
    fs::write(inventory, text + "\n[defaults.limits]\nmemory_max = \"400M\"\n").unwrap();
    let Some(operator) = Operator::new(&site, &variables) else { return };
    fs::write(site.path("s3.json"), ACCOUNTS).unwrap();
    let _server = quietly(operator.shell(&format!(
        "mkdir s3; exec {} server -dir=s3 -ip={ip} -ip.bind={ip} -s3 -s3.config=s3.json \
         -master.telemetry=false -master.volumeSizeLimitMB=16 -volume.max=50",
        weed.display()
    )));
    until("the S3 server listens", || TcpStream::connect((&*ip, 8333)).is_ok());
    operator.enables_backups("restic init");
    operator.loses_one_host();
    operator.loses_all_hosts();
    operator.gets_an_alert();
    memory_hungry_command_does_not_kill_the_node(&operator);
    node_without_a_quorum_sends_nothing(&operator);
}

fn memory_hungry_command_does_not_kill_the_node(operator: &Operator<'_>) {
    let nodes = operator.nodes();
    operator.write_script("exec dd if=/dev/zero of=/dev/null bs=1G count=1");
    // Do not check how the command failed: if there is swap space, it is not OOM-killed and exits
    // on its own.
    crate::show(&operator.sh("! paxosctl up").expect(0).prints("caused by: sh ").stderr);
    assert_eq!(operator.nodes(), nodes);
}

fn node_without_a_quorum_sends_nothing(operator: &Operator<'_>) {
    let lab = &operator.site.lab;
    let rules =
        "chain i { type filter hook input priority 0; tcp dport 7380 drop; tcp sport 7380 drop; };";
    lab.output("n1", &format!("nft 'table inet peers {{ {rules} }}'")).unwrap();
    let page = format!("{}:7381", operator.site.address("n1"));
    until("n1 notices it", || super::http_get(&page, "/readyz").0 == 503);
    operator.write_script("cat > /dev/null");
    operator.sh("! paxosctl up").expect(0).prints("this node's data may be stale");
}
