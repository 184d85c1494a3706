//! Changes the members and a password only by editing a JSON inventory and running `up`, while a
//! client writes through a gateway.

use std::fs;
use std::sync::mpsc::{self, Receiver, TryRecvError};

use redis::Commands;
use serde_json::{Value, json};

use crate::lab_harness::{CommandOutput, HEALTHY, Site};
use crate::make_target::checkout;
use crate::scenarios::services::system::System;

const OLD: &str = "bf44d13aa531984419e153fca024ccd089b5f2d5b252fdb1536a3e1ff81d2c7b";
const NEW: &str = "dacd2872aee7c15ba9df22259fcc210b7bc710023dbeccc7fe26b7cd0625c89e";

struct Project {
    system: System,
    inventory: Value,
}

impl Project {
    /// The inventory has a gateway on n1, and the confined user of the manual.
    fn new(site: Site) -> Project {
        let system = System::of(site);
        let manual = fs::read_to_string(checkout().join("deploy/manual/access.md")).unwrap();
        let user = manual.split_once("```toml\n").unwrap().1.split_once("```").unwrap().0;
        let user = &user[user.find("[[user]]").unwrap()..];
        let text = format!("{}{}{user}", system.head, system.gateway("gw", "n1"));
        let mut inventory: Value = toml::from_str(&text).unwrap();
        inventory["security"] = json!({ "environment": "users.env" });
        let secrets = format!("APP_PASSWORD={OLD}\nNEW={NEW} # for the rotation\n");
        fs::write(system.site().path("users.env"), secrets).unwrap();
        Project { system, inventory }
    }

    fn ctl(&self, words: &[&str]) -> CommandOutput {
        let path = self.system.site().path("generated.json");
        let text = self.inventory.to_string();
        fs::write(&path, &text).unwrap();
        let output = self.system.site().ctl(&path, words);
        assert_eq!(fs::read_to_string(&path).unwrap(), text, "the inventory was edited");
        output
    }

    fn list_hosts(&mut self, names: &str) {
        let host = |name| json!({ "name": name, "address": self.system.site().address(name) });
        self.inventory["host"] = names.split(' ').map(host).collect();
    }

    /// Runs `up`, and checks that exactly these hosts are the voters.
    fn change_hosts(&mut self, names: &str, options: &[&str]) {
        self.list_hosts(names);
        self.ctl(&[&["up", "--yes"], options].concat()).expect(0);
        self.ctl(&["up", "--dry-run", "--detailed-exitcode"]).expect(0).prints("No changes");
        let status = self.system.site().node_status("n1");
        let members = status["configuration"]["members"].as_array().unwrap().iter();
        let voters = members.filter(|it| it["role"] == "voter").map(|it| it["name"].as_str());
        assert_eq!(Vec::from_iter(voters.flatten()).join(" "), names);
    }

    fn client(&self, password: &str) -> redis::Client {
        let address = self.system.site().address("n1");
        redis::Client::open(format!("redis://app:{password}@{address}:7382")).unwrap()
    }
}

/// Increments a counter until `switches` closes, each time with the last connection sent. Panics on
/// any error, and on a lost or repeated write.
fn count(switches: Receiver<redis::Connection>) -> u64 {
    let mut connection = switches.recv().unwrap();
    for count in 1.. {
        assert_eq!(connection.incr::<_, _, u64>("app:count", 1).unwrap(), count);
        match switches.try_recv() {
            Ok(next) => connection = next,
            Err(TryRecvError::Disconnected) => return count,
            Err(TryRecvError::Empty) => std::thread::sleep(std::time::Duration::from_millis(5)),
        }
    }
    unreachable!("the counter does not overflow")
}

fn assert_confined(connection: &mut redis::Connection) {
    let commands = "GET other,KEYS *,SCAN 0,RANDOMKEY,FLUSHALL,FLUSHDB,SWAPDB 0 1,FUNCTION FLUSH,\
                    MONITOR,PUBSUB CHANNELS,CLIENT TRACKING ON BCAST,PUBLISH other hello";
    for command in commands.split(',') {
        let words = Vec::from_iter(command.split(' '));
        let reply = redis::cmd(words[0]).arg(&words[1..]).query::<redis::Value>(connection);
        assert_eq!(reply.unwrap_err().code(), Some("NOPERM"), "{command}");
    }
}

#[test]
#[ignore = "needs root"]
fn edits_and_up_change_the_members_and_a_password_without_a_client_error() {
    const REMOVE: &[&str] = &["--allow", "remove-member"];
    let Some(mut project) = Site::new("edits", 8).map(Project::new) else { return };
    project.change_hosts("n1 n2 n3", &[]);
    project.ctl(&HEALTHY).expect(0);
    assert_confined(&mut project.client(OLD).get_connection().unwrap());
    let (switch, switches) = mpsc::channel();
    let client = std::thread::spawn(|| count(switches));
    switch.send(project.client(OLD).get_connection().unwrap()).unwrap();

    project.change_hosts("n1 n2 n3 n4 n5", &[]);
    project.list_hosts("n1 n4 n5 n6 n7");
    project.ctl(&["up", "--yes"]).expect(2).prints("removes n2 (id 2)").prints("removes n3 (id 3)");
    project.change_hosts("n1 n4 n5 n6 n7", REMOVE);

    // The lab's election timeout is longer than a gateway holds a command.
    project.ctl(&["member", "lead", "n1"]).expect(0);
    project.system.site().lab.power_off("n4").unwrap();
    project.change_hosts("n1 n5 n6 n7 n8", REMOVE);
    project.change_hosts("n1 n7 n8", REMOVE);

    project.inventory["user"][0]["password"] = json!(["$APP_PASSWORD", "$NEW"]);
    project.ctl(&["up", "--yes"]).expect(0).prints("add a password");
    project.inventory["user"][0]["password"] = json!("$NEW");
    project.ctl(&["up", "--yes"]).expect(2).prints("--allow lockout");
    switch.send(project.client(NEW).get_connection().unwrap()).unwrap();
    test_support::wait::blocking::until("no client uses the old password", || {
        project.ctl(&["up", "--yes"]).code == 0
    });
    assert!(project.client(OLD).get_connection().is_err());

    let patch = "touch /run/patched; test $(hostname) != n8";
    project.ctl(&["restart", "--yes", "--run", patch]).expect(9).prints("n8: the command failed");
    let is_patched = |host| project.system.site().lab.output(host, "ls /run/patched").is_ok();
    assert_eq!(["n7", "n8", "n1"].map(is_patched), [true, true, false]);
    project.ctl(&HEALTHY).expect(0);

    drop(switch);
    crate::show(&format!("{} writes, and no error", client.join().unwrap()));
}
