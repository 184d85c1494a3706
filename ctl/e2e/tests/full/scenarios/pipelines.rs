//! Uses an inventory as a pipeline does: it is the whole truth, and nobody answers prompts.

use std::fs;
use std::path::PathBuf;

use config::Marker;
use e2e::binaries::node_binary;

use crate::lab_harness::{CommandOutput, Releases, Site};

/// A lab whose first `nodes` hosts run nodes, written as in the README. The others run gateways.
pub(super) struct Project {
    pub(super) site: Site,
    pub(super) inventory: PathBuf,
    binary: PathBuf,
}

impl Project {
    pub(super) fn new(purpose: &str, nodes: usize, gateways: usize) -> Option<Project> {
        let Releases { site, inventory, binary } =
            Releases::of(Site::new(purpose, nodes + gateways)?);
        let mut lists = [String::new(), String::new()];
        for (id, name) in (1..).zip(site.lab.host_names()) {
            let address = site.address(&name);
            match id <= nodes {
                true => {
                    lists[0] +=
                        &format!("  {{ name = '{name}', id = {id}, address = '{address}' }},\n")
                }
                false => lists[1] += &format!("  {{ name = '{name}', address = '{address}' }},\n"),
            }
        }
        let text = fs::read_to_string(&inventory).unwrap();
        let (tables, [nodes, gateways]) = (text.split("[[host]]").next().unwrap(), lists);
        fs::write(&inventory, format!("host = [\n{nodes}]\ngateway = [\n{gateways}]\n{tables}"))
            .unwrap();
        Some(Project { site, inventory, binary })
    }

    pub(super) fn ctl(&self, line: &str) -> CommandOutput {
        self.ctl_with(("PAXOS_OPERATOR", "pipeline"), line)
    }

    fn ctl_with(&self, (variable, value): (&str, &str), line: &str) -> CommandOutput {
        let words = shlex::split(line).unwrap();
        let mut command =
            self.site.command(&self.inventory, &Vec::from_iter(words.iter().map(String::as_str)));
        CommandOutput::of(command.env(variable, value).output().unwrap())
    }

    pub(super) fn edit(&self, old: &str, new: &str) {
        let text = fs::read_to_string(&self.inventory).unwrap();
        assert!(text.contains(old), "{text}");
        fs::write(&self.inventory, text.replace(old, new)).unwrap();
    }

    /// Makes `up` install a binary whose marker has this version number.
    pub(super) fn offer_release(&self, number: &str) {
        let mut binary = fs::read(node_binary()).unwrap();
        let range = Marker::find_release(&binary).unwrap();
        binary[range.clone()].fill(0);
        binary[range.start..][..number.len()].copy_from_slice(number.as_bytes());
        fs::write(&self.binary, binary).unwrap();
    }

    /// Returns the release that each host is running.
    fn releases(&self) -> Vec<String> {
        let current = |host: &String| {
            let state = "grep -o '\"release\": *\"[0-9a-f]*' /opt/paxos*/state.json | head -n 1";
            self.site.lab.output(host, state).unwrap()
        };
        self.site.lab.host_names().iter().map(current).collect()
    }
}

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
#[ignore = "needs root"]
fn plan_review_and_rollback_cover_all_roles() {
    let Some(project) = Project::new("truth", 1, 2) else { return };
    let ctl = |line: &str| project.ctl(line);
    ctl("up --dry-run --out plan.json").expect(0).prints("Plan for n2, n3");
    ctl("up --plan plan.json").expect(0);
    ctl("up --dry-run --detailed-exitcode").expect(0);

    // A gateway that has drifted is reported, and invalidates a saved plan.
    ctl("up --dry-run --out plan.json").expect(0);
    ctl("stop -n n3 --yes").expect(0);
    ctl("up --dry-run --out other.json --detailed-exitcode").expect(10);
    ctl("up --plan plan.json").expect(7).prints("host n3");
    ctl("start -n n3").expect(0);

    // Only a gateway's plan has a risk, and the node stays as it is.
    project.edit("name = 'n2',", "name = 'n2', hold = '9s',");
    project.ctl_with(("PAXOS_OPERATOR", "ann"), "up -n n2").expect(0);
    project.edit(" hold = '9s',", "");
    let before = project.releases();
    project.offer_release("9.0.0");
    ctl("up --yes").expect(2).prints(&format!("{VERSION} → 9.0.0")).prints("--allow undo-others");
    assert_eq!(project.releases(), before);
    ctl("up --yes --allow undo-others").expect(0);
    assert!(project.releases().iter().all(|release| !before.contains(release)));

    // The first rollback stands for one that was interrupted after the nodes.
    ctl("rollback -n n1,n2 --yes").expect(0);
    ctl("rollback --yes").expect(0);
    assert_eq!(project.releases(), before);
    ctl("up --yes --allow undo-rollback,undo-others").expect(0);
    ctl("rollback --yes").expect(0);
    assert_eq!(project.releases(), before);

    // A gateway whose last change was to its settings cannot follow the nodes.
    ctl("up --yes --allow undo-rollback,undo-others").expect(0);
    project.edit("name = 'n2',", "name = 'n2', hold = '8s',");
    ctl("up --yes").expect(0);
    ctl("rollback --dry-run")
        .expect(0)
        .prints("n2 stays on release")
        .prints("up -n n2 --allow downgrade");
    project.edit("name = 'n3',", "name = 'n3', ssh = { port = 2222 },");
    ctl("rollback --dry-run").prints("n3 cannot be reached, so this plan assumes");
    project.edit(" ssh = { port = 2222 },", "");

    project.offer_release("0.3.9");
    for selection in ["-n n1", "-n n2"] {
        ctl(&format!("up --yes {selection}")).expect(2).prints("--allow downgrade");
    }
    project.edit("[cluster]", "[cluster]\nrelease = '9.0.0'");
    for line in ["up --yes", "restart --yes", "stop --all --yes", "user add app", "check --offline"]
    {
        ctl(line).expect(7).prints("pins release 9.0.0");
    }
    for line in ["status", "user list", "backup b.paxos"] {
        ctl(line).expect(0);
    }
    for line in ["exec -- true", "import b.paxos --replace --yes"] {
        ctl(line).expect(7).prints("pins release 9.0.0");
    }
    project.edit("[cluster]", "[cluster]\nnew_key = 1");
    ctl("up --yes").expect(2).prints("9.0.0");
}

#[test]
#[ignore = "needs root"]
fn pipeline_replaces_a_node_and_reboots_a_gateway() {
    let Some(project) = Project::new("pipe", 3, 1) else { return };
    let (ctl, site) = (|line: &str| project.ctl(line), &project.site);
    ctl("up").expect(0);
    ctl("debug audit").expect(0).prints("pipeline");
    let user = ctl("user add app -o json").expect(0).json();
    let password = format!("{}\r\n", user["password"].as_str().unwrap());
    project.ctl_with(("PAXOS_PASSWORD", &password), "call ACL WHOAMI").expect(0).prints("app");

    let fails_on_n2 = "exec --serial 'echo ran; [ $(hostname) != n2 ]'";
    ctl(fails_on_n2).expect(4).prints("n2: ran").never_prints("n3: ran").prints("not run on n3");

    site.lab.output("n4", "touch /run/before-reboot").unwrap();
    ctl("restart --reboot -n n4 --yes").expect(0);
    site.lab.output("n4", "test ! -e /run/before-reboot").unwrap();

    let address = site.address("n3");
    let destroy = format!("destroy --removed {address} --yes-destroy {}", site.lab.name());
    ctl(&destroy).expect(7).prints("still a member");
    ctl("member remove n3 --yes")
        .expect(0)
        .prints("commented out")
        .prints(&format!("destroy --removed {address}"));
    ctl(&destroy).expect(0);
    // Leave out the directories, because the digest in a release's name may contain `ca`.
    let find = "find /opt/paxos* /var/lib/paxos* -type f -printf '%f\\n' || true";
    let left = site.lab.output("n3", find).unwrap();
    assert!(["identity", "ca", "segment", ".toml"].iter().all(|it| !left.contains(it)), "{left}");
    ctl("up").expect(0);
}

/// Returns the text as editors and PowerShell save it.
fn as_saved(text: &str) -> [Vec<u8>; 3] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    [text.into(), windows.into(), utf16]
}

#[test]
fn files_are_validated_offline_however_they_were_saved() {
    let directory = tempfile::tempdir().unwrap();
    let ctl = |line: &str| {
        let mut command = std::process::Command::new(e2e::binaries::paxosctl_binary());
        command.args(["-i", "hosts.json"]).args(line.split(' ')).current_dir(&directory);
        // Without ssh in the path, no host can be contacted.
        CommandOutput::of(command.env("PATH", "").output().unwrap())
    };
    let inventory = r#"{"schema": 1, "cluster": {"name": "demo", "config": "./settings.toml"},
        "defaults": {"ssh": {"user": "ann@corp.test", "identity_file": "only-in-ci"}},
        "host": [{"name": "n1", "id": 1, "address": "192.0.2.1", "advertise": null}],
        "gateway": [{"address": "192.0.2.2", "memory": "4.0 GiB"}],
        "backup": {"every": "1h", "send": ["cat"], "environment": "backup.env"}}"#;
    let files = [
        ("hosts.json", inventory),
        ("settings.toml", "lease_ms = 200\n"),
        ("backup.env", "A='b c'\nD=e\n"),
    ];
    let write = |name: &str, bytes: &[u8]| fs::write(directory.path().join(name), bytes).unwrap();
    for form in 0..3 {
        for (name, text) in files {
            write(name, &as_saved(text)[form]);
        }
        ctl("check --offline").expect(0).prints("is valid: 2 hosts");
    }
    write("only-in-ci", b"");
    fs::set_permissions(
        directory.path().join("only-in-ci"),
        std::os::unix::fs::PermissionsExt::from_mode(0o600),
    )
    .unwrap();
    assert_eq!(ctl("backup --environment").expect(0).stdout, "export A='b c'\nexport D=e\n");

    write("hosts.json", inventory.replace("4.0 GiB", "4096").as_bytes());
    ctl("check --offline").expect(2).prints("no unit");
    for (name, _) in files {
        files.iter().for_each(|(name, text)| write(name, text.as_bytes()));
        fs::File::create(directory.path().join(name)).unwrap().set_len(1_500 << 20).unwrap();
        ctl("check --offline").expect(2).prints("larger than the limit");
    }
}
