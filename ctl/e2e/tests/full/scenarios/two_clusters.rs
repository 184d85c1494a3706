//! Tests one account that operates two clusters with the same name from the same directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::lab_harness::{CommandOutput, Site};
use e2e::binaries::paxosctl_binary;

/// A cluster with the name `demo`.
struct Cluster<'a> {
    site: &'a Site,
    inventory: PathBuf,
}

impl<'a> Cluster<'a> {
    /// Follows the guide up to the first `up`, with TLS and without passwords.
    fn init(site: &'a Site, file: &str, hosts: &[&str]) -> Cluster<'a> {
        let cluster = Cluster { site, inventory: site.path("work").join(file) };
        let mut init =
            format!("init --name demo --identity-file {}", site.lab.identity_file().display());
        for host in hosts {
            init += &format!(" root@{}", site.address(host));
        }
        let text = cluster.ctl(&init).expect(0).stdout;
        let text = text.replace("# tls =", "tls =").replace("~/.config/paxos", "keys");
        fs::write(&cluster.inventory, text.replace("\"auth\"", "\"open\"")).unwrap();
        cluster.ctl("check --trust --yes").expect(0);
        cluster
    }

    fn ctl(&self, words: &str) -> CommandOutput {
        let mut command = self.site.command(&self.inventory, &Vec::from_iter(words.split(' ')));
        CommandOutput::of(command.current_dir(self.site.path("work")).output().unwrap())
    }

    /// Writes a debug bundle, a saved plan, and two backups with `--keep 1`. Returns the path of
    /// the backup that remains.
    fn write_files(&self) -> String {
        self.ctl("debug bundle").expect(0);
        self.ctl(&format!("up --dry-run --out {}.plan", self.inventory.display())).expect(0);
        let backup = || self.ctl("backup bk --keep 1 -o json").expect(0).json();
        assert_eq!(backup()["deleted"], 0);
        let second = backup();
        assert_eq!(second["deleted"], 1);
        second["file"].as_str().unwrap().to_owned()
    }
}

/// Returns the contents of all files under a directory.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            all.extend(files(&path));
        } else {
            all.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    all
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn clusters_with_the_same_name_do_not_affect_each_other() {
        let Some(site) = Site::new("twins", 3) else { return };
        fs::create_dir_all(site.path("work/bk")).unwrap();
        let production = Cluster::init(&site, "production.toml", &["n1"]);
        production.ctl("up").expect(0);
        production.ctl("call SET city Gouda").expect(0);
        production.ctl("monitor render").expect(0);
        let backup = production.write_files();
        let staging = Cluster::init(&site, "staging.toml", &["n2", "n3"]);
        restore_is_rejected(&production, &staging, &backup);
        let before = files(&site.path("work"));

        staging.ctl("up --new-ca").expect(0);
        staging.ctl(&format!("restore {backup} --yes --drill")).expect(0);
        staging.ctl("call GETSET city Delft").expect(0).prints("Gouda");
        staging.ctl("monitor render").expect(7).prints("another cluster with the name demo");
        staging.ctl("monitor render --dir staging").expect(0);
        staging
            .ctl("up --plan production.toml.plan")
            .expect(7)
            .prints("cannot execute the saved plan");
        staging.write_files();
        staging.ctl("stop --all --yes").expect(0);
        site.lab.output("n3", "rm -r /var/lib/paxos /opt/paxos").unwrap();
        staging.ctl("recover --yes --accept-data-loss demo --allow missing-data").expect(0);
        // The recovered cluster has a new identity, so `--keep 1` must not delete the backup taken
        // before the disaster.
        assert_eq!(staging.ctl("backup bk --keep 1 -o json").expect(0).json()["deleted"], 0);
        staging.ctl("destroy --yes-destroy demo").expect(0);

        let after = files(&site.path("work"));
        for (path, content) in &before {
            assert!(after.get(path) == Some(content), "{} was changed", path.display());
        }
        production.ctl("up").expect(0).prints("No changes");
        production.ctl("call GET city").expect(0).prints("Gouda");
        let newest = production.ctl("backup bk --keep 1 -o json").expect(0).json();
        assert_eq!(files(&site.path("work/bk")).len(), 3, "both staging backups are kept");
        production.ctl("stop --all --yes").expect(0);
        staging.ctl(&format!("restore {} --dry-run", newest["file"].as_str().unwrap())).expect(0);
    }
}

/// Checks that `restore` on blank hosts is rejected while the original cluster is running, whether
/// or not those hosts may read its status page.
fn restore_is_rejected(production: &Cluster<'_>, blank: &Cluster<'_>, backup: &str) {
    let restore = || blank.ctl(&format!("restore {backup} --yes")).expect(7).prints("`--drill`");
    restore().prints("still appears to be running");
    let text = fs::read_to_string(&production.inventory).unwrap();
    let text = text.replace("[security]", "[security]\nscrape_from = [\"10.0.0.0/8\"]");
    fs::write(&production.inventory, text).unwrap();
    production.ctl("up").expect(0);
    restore().prints("this member is not lost");
}

#[test]
#[ignore = "needs root"]
fn drill_sends_no_backups_to_the_storage_of_the_real_cluster() {
    let inventory = tempfile::NamedTempFile::new().unwrap();
    let text = "schema = 1\ncluster.name = \"demo\"\nsecurity.clients = \"open\"\n\
                [backup]\nevery = \"1h\"\nsend = [\"restic\"]\n\
                [[host]]\nname = \"n1\"\nid = 1\naddress = \"127.0.0.1\"\n";
    fs::write(&inventory, text).unwrap();
    let mut restore = Command::new(paxosctl_binary());
    restore.args(["restore", "demo.paxos", "--drill", "-i"]).arg(inventory.path());
    CommandOutput::of(restore.output().unwrap()).expect(2).prints("remove [backup]");
}
