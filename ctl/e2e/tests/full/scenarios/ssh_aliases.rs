//! Tests an inventory whose addresses are ssh aliases, which the hosts cannot resolve.

use std::fs;
use std::path::Path;

use super::ssh_logins::with_home;
use crate::lab_harness::{CommandOutput, HEALTHY, Site};

const UNRESOLVED: &str = "because the host name cannot be resolved: set `advertise`";

/// Creates a lab, and an ssh configuration in which `db1` is an alias for n1, and so on.
fn site_with_aliases(purpose: &str) -> Option<Site> {
    let site = Site::new(purpose, 4)?;
    let alias = |id| format!("Host db{id}\nHostName {}\n", site.address(&format!("n{id}")));
    let key = site.lab.identity_file();
    let config = format!("User root\nIdentityFile {key:?}\n{}", [1, 2, 3, 4].map(alias).concat());
    fs::create_dir_all(site.path("home/.ssh")).unwrap();
    fs::write(site.path("home/.ssh/config"), config).unwrap();
    fs::copy(site.lab.known_hosts(), site.path("home/known_hosts")).unwrap();
    Some(site)
}

fn ctl(site: &Site, line: &str) -> CommandOutput {
    let command = site.command(Path::new("mine.toml"), &Vec::from_iter(line.split(' ')));
    with_home(&site.path("home"), &command)
}

mod long_runs {
    use super::*;

    #[test]
    #[ignore = "long run"]
    fn unresolvable_names_are_reported_and_init_advertises_the_real_ones() {
        let Some(site) = site_with_aliases("alias") else { return };
        let inventory = site.path("home/mine.toml");
        let with_monitor =
            ctl(&site, "init db1 db2 db3 --gateway db4 --monitor db4").expect(0).stdout;
        let parsed = hosts::parse(&with_monitor, "mine.toml", Path::new("/")).unwrap();
        for (host, id) in parsed.all_hosts().zip([1, 2, 3, 4, 4]) {
            assert_eq!(host.address, format!("db{id}"));
            assert_eq!(host.advertise, site.address(&format!("n{id}")));
        }

        let text = ctl(&site, "init db1 db2 db3 --gateway db4").expect(0).stdout;
        fs::write(&inventory, text.replace("\nadvertise =", "\n# advertise =")).unwrap();
        let output = ctl(&site, "check").expect(4).never_prints("firewall");
        output
            .prints("n1, n2, n3 (reach): the peer port 7380 cannot be reached from the other hosts")
            .prints("gw-db4 (reach): cannot reach n1 at db1:6379, n2 at db2:6379, n3 at db3:6379")
            .prints(UNRESOLVED);
        ctl(&site, "up --settle 1s").expect(9).prints(UNRESOLVED).never_prints("firewall");

        // Follow the advice.
        fs::write(&inventory, text).unwrap();
        ctl(&site, "check").expect(0).never_prints("(reach)");
        ctl(&site, "up --yes").expect(0);
        ctl(&site, &HEALTHY.join(" ")).expect(0).prints("3/3 up");

        let refuse = "nft 'table inet wall { chain in { type filter hook input priority 0; \
                      tcp flags syn tcp dport 6379 reject with tcp reset; }; }'";
        site.lab.output("n2", refuse).unwrap();
        let refused = format!(
            "cannot reach n2 at {}:6379, because connections are refused",
            site.address("n2")
        );
        ctl(&site, "check").expect(0).prints(&refused);
    }
}
