//! Packs the programs under test with `make dist`, installs each package in an empty environment,
//! and runs it there. `make test-dist` runs this test with the optimised programs.

use std::process::{Command, Stdio};

use crate::make_target::{documented, free_base_port, shown};
use crate::node_program::{node_binary, programs};
use crate::skipped;

/// Runs a shell command, which must succeed. Returns its output.
#[track_caller]
fn sh(command: &str) -> String {
    let output = Command::new("sh").args(["-euc", command]).stdin(Stdio::null()).output().unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{command}\n{out}\n{err}");
    out
}

/// Runs a cluster for a moment. `run` is a command line that ends with `paxosctl run`. Exit code 11
/// is allowed: on a busy machine, the cluster may execute too few writes for a verdict.
#[track_caller]
fn check(run: &str) {
    let port = free_base_port();
    let ran = sh(&format!("{run} --duration 3s --base-port {port} || test $? = 11"));
    let writes = ran.split_once("writes  ").expect("a summary").1;
    assert!(writes.starts_with(|first| ('1'..='9').contains(&first)), "{ran}");
}

#[test]
fn each_package_works_in_an_empty_environment() {
    let folder = tempfile::tempdir().unwrap();
    let at = folder.path().display();
    let packed = format!("DIST_BIN={}", programs().display());
    documented("make dist", &[&format!("DIST={at}/dist"), &packed]).expect(0);
    sh(&format!("cd {at}/dist && sha256sum --check --strict SHA256SUMS"));
    let alone = format!("cd {at} && env -i HOME={at}");
    check(&format!("{alone} {}", shown("dist/paxosctl run")));

    // `--version` also shows the digest of the `paxos-node` in the package.
    let version = sh(&format!("{at}/dist/paxosctl --version"));
    let node = sh(&format!("sha256sum {}", node_binary().display()));
    let expected = concat!("paxosctl ", env!("CARGO_PKG_VERSION"), " (commit ");
    assert!(version.starts_with(expected), "{version}");
    assert!(version.ends_with(&format!(", node {})\n", &node[..12])), "{version}");

    sh(&format!("python3 -m venv --without-pip {at}/venv"));
    let install = shown("pip install dist/paxosctl-*.whl");
    sh(&format!("cd {at} && PIP_PYTHON=venv PIP_NO_INDEX=1 python3 -m {install}"));
    check(&format!("{alone} venv/bin/paxosctl run"));

    let may_mount = Command::new("unshare").args(["--mount", "true"]).status();
    if !may_mount.is_ok_and(|status| status.success()) {
        return skipped("`unshare --mount` is not permitted");
    }
    // Returns the beginning of a command line that runs a program with `root` as its root folder.
    // So the program finds only the files of the package. The mounts disappear when it ends.
    let inside = |root: &str| {
        sh(&format!("mkdir -p {root}/proc {root}/dev"));
        format!(
            "env -i HOME=/root PATH=$PATH unshare --mount --pid --fork --kill-child \
             --mount-proc={root}/proc sh -c 'mount --bind /dev {root}/dev && exec chroot {root} \"$@\"' -"
        )
    };
    let root = format!("{at}/tarball");
    let inside_root = inside(&root);
    sh(&format!("tar -xzf {at}/dist/paxosctl-*.tar.gz -C {root}"));
    let program = sh(&format!("cd {root} && echo paxosctl-*/paxosctl"));
    assert_eq!(sh(&format!("{inside_root} /{} --version", program.trim())), version);

    let root = format!("{at}/debian");
    let inside_root = inside(&root);
    sh(&format!("mkdir -p {root}/var/lib/dpkg/info && touch {root}/var/lib/dpkg/status"));
    sh(&format!("cd {at} && {} --dry-run", shown("apt install ./dist/paxosctl_*.deb")));
    sh(&format!("dpkg --root={root} --install {at}/dist/paxosctl_*.deb"));
    check(&format!("{inside_root} paxosctl run"));
}
