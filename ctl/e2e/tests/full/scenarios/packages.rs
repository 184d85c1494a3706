//! Packages the binaries under test with `make dist`, installs each package in an empty
//! environment, and runs it there. `cargo xtask test-dist` runs these tests with optimized binaries
//! for both architectures.

mod emulation;

use std::env::consts::ARCH;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::lab_harness::{CommandOutput, HEALTHY, Site};
use crate::make_target::{checkout, free_base_port, shown};
use crate::skipped;
use e2e::binaries::{node_with_test_hooks, static_binary_dir};
use emulation::Emulation;

/// Copies the binaries under test to `programs/ARCH` in `directory`. Returns the other
/// architecture, if there are binaries for it.
fn copy_binaries(directory: &Path) -> Option<String> {
    let to = format!("{}/programs", directory.display());
    let own = static_binary_dir().display().to_string();
    sh(&match std::env::var("PAXOS_DIST_BIN") {
        Ok(all) => format!("cp -r {all} {to}"),
        Err(_) => format!("cd {own} && install -D -t {to}/{ARCH} paxosctl paxos-host paxos-node"),
    });
    sh(&format!("ls {to}")).lines().find(|arch| *arch != ARCH).map(str::to_owned)
}

/// Packs the result of [`copy_binaries`] into `directory/dist`.
fn pack(directory: &Path) -> CommandOutput {
    let at = directory.display();
    crate::dev_tools::xtask(&[
        "dist",
        &format!("--binaries={at}/programs"),
        &format!("--out={at}/dist"),
    ])
}

/// Runs a shell command, which must succeed. Returns its output.
#[track_caller]
fn sh(command: &str) -> String {
    let output = Command::new("sh").args(["-euc", command]).stdin(Stdio::null()).output().unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{command}\n{out}\n{err}");
    out
}

/// Runs a cluster briefly. `run` is a command line that ends with `paxosctl run`. Exit code 11 is
/// allowed: on a busy machine, the cluster may execute too few writes for a verdict.
#[track_caller]
fn check(run: &str) {
    let port = free_base_port();
    let ran = sh(&format!("{run} --duration 3s --base-port {port} || test $? = 11"));
    let writes = ran.split_once("writes  ").expect("a summary").1;
    assert!(writes.starts_with(|first| ('1'..='9').contains(&first)), "{ran}");
}

#[test]
#[ignore = "needs root"]
fn each_package_works_in_an_empty_environment() {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path().display();
    let other = copy_binaries(directory.path());
    pack(directory.path()).expect(0);
    sh(&format!("cd {at}/dist && sha256sum --check --strict SHA256SUMS"));
    let alone = format!("cd {at} && env -i HOME={at}");
    check(&format!("{alone} {}", shown("dist/paxosctl run")));

    let version = sh(&format!("{at}/dist/paxosctl --version"));
    let expected = concat!("paxosctl ", env!("CARGO_PKG_VERSION"), " (commit ");
    assert!(version.starts_with(expected), "{version}");
    if let Some(other) = other {
        assert_eq!(sh(&format!("qemu-{other} {at}/dist/paxosctl-{other} --version")), version);
    }

    let notices = sh(&format!("cat {at}/dist/NOTICES.txt"));
    for words in [
        "Lua.org, PUC-Rio",
        "Microsoft Corporation, Daan Leijen",
        "LICENSE-BoringSSL",
        "source package glibc ",
        "GNU LESSER GENERAL PUBLIC LICENSE",
        "GCC RUNTIME LIBRARY EXCEPTION",
        "Rust standard library",
        "Tokio Contributors",
    ] {
        assert!(notices.contains(words), "the notices are missing {words}");
    }
    let has_notices = |file: &str| sh(&format!("cd {at} && cmp dist/NOTICES.txt {file}"));

    sh(&format!("python3 -m venv --without-pip {at}/venv"));
    let install = shown("pip install --no-index --find-links dist paxosctl");
    sh(&format!("cd {at} && PIP_PYTHON=venv python3 -m {install}"));
    check(&format!("{alone} venv/bin/paxosctl run"));
    has_notices("venv/lib/*/site-packages/paxosctl-*/NOTICES.txt");

    let may_mount = Command::new("unshare").args(["--mount", "true"]).status();
    if !may_mount.is_ok_and(|status| status.success()) {
        return skipped("`unshare --mount` is not permitted");
    }
    // Returns a command prefix that runs a binary chrooted to `root`, so that it finds only the
    // package's files. The mounts disappear when it exits.
    let inside = |root: &str| {
        sh(&format!("mkdir -p {root}/proc {root}/dev"));
        format!(
            "env -i HOME=/root PATH=$PATH unshare --mount --pid --fork --kill-child \
             --mount-proc={root}/proc sh -c 'mount --bind /dev {root}/dev && exec chroot {root} \"$@\"' -"
        )
    };
    let root = format!("{at}/tarball");
    let inside_root = inside(&root);
    sh(&format!("tar -xzf {at}/dist/paxosctl-*-{ARCH}.tar.gz -C {root}"));
    has_notices("tarball/paxosctl-*/NOTICES.txt");
    let binary = sh(&format!("cd {root} && echo paxosctl-*/paxosctl"));
    assert_eq!(sh(&format!("{inside_root} /{} --version", binary.trim())), version);

    let root = format!("{at}/debian");
    let inside_root = inside(&root);
    sh(&format!("mkdir -p {root}/var/lib/dpkg/info && touch {root}/var/lib/dpkg/status"));
    let package = format!("{at}/dist/paxosctl_*_$(dpkg --print-architecture).deb");
    sh(&format!("dpkg --root={root} --install {package}"));
    has_notices("debian/usr/share/doc/paxosctl/copyright");
    check(&format!("{inside_root} paxosctl run"));
}

#[test]
#[ignore = "needs the release build"]
fn development_builds_are_not_packaged() {
    let dynamic = Path::new("/bin/true");
    for (name, binary, defect) in [
        ("paxos-node", &*node_with_test_hooks(), "is a debug build with test hooks"),
        ("paxos-node", dynamic, "is not statically linked"),
        ("paxos-host", dynamic, "is not statically linked"),
        ("paxosctl", dynamic, "is not statically linked"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        copy_binaries(directory.path());
        fs::copy(binary, directory.path().join("programs").join(ARCH).join(name)).unwrap();
        pack(directory.path()).expect(2).prints(&format!("{name} {defect}"));
        assert!(!directory.path().join("dist").exists());
    }
}

#[test]
fn shipped_crate_without_a_notice_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
    write("Cargo.toml", "[workspace]\nmembers = ['node', 'ctl', 'paxos-host']\nexclude = ['bare']");
    for name in ["node", "ctl", "paxos-host", "bare"] {
        fs::create_dir_all(directory.path().join(name).join("src")).unwrap();
        write(&format!("{name}/src/lib.rs"), "");
        let uses = if name == "node" { "dependencies.bare.path = '../bare'" } else { "" };
        write(&format!("{name}/Cargo.toml"), &format!("package.name = '{name}'\n{uses}"));
    }
    sh(&format!("cd {} && cargo generate-lockfile --offline", directory.path().display()));
    let mut notices = Command::new(checkout().join("ctl/xtask/scripts/notices"));
    notices.arg(ARCH).current_dir(&directory);
    CommandOutput::of(notices.output().unwrap())
        .expect(1)
        .prints("crate bare")
        .prints("no licence notice");
    write("bare/COPYING", "Copyright Ann");
    CommandOutput::of(notices.output().unwrap()).expect(0).prints("Copyright Ann");
}

mod long_runs {
    use super::*;

    /// With `cargo xtask test-dist`, the host that joins has the other architecture.
    #[test]
    #[ignore = "long run"]
    fn release_has_one_name_on_all_hosts_through_join_upgrade_and_rollback() {
        let Some(site) = Site::new("packed", 3) else { return };
        let at = site.directory.path().display();
        let other = copy_binaries(site.directory.path());
        let emulate = |arch| Emulation::start(&site, "n3", arch, &site.path("programs").join(arch));
        let _emulation = other.as_deref().map(emulate);
        let inventory = site.open_inventory();
        let ctl = |args: &[&str]| {
            let mut command = Command::new(site.path(&format!("paxosctl-{ARCH}")));
            command.env("XDG_CACHE_HOME", site.path("cache")).current_dir(&site.directory);
            CommandOutput::of(command.arg("-i").arg(&inventory).args(args).output().unwrap())
                .expect(0)
        };
        let pack = || {
            sh(&format!("{}/ctl/xtask/scripts/carry {at}/programs {at}", checkout().display()));
            let version = ctl(&["--version"]).stdout;
            version.split_once(", node ").expect("a release").1[..12].to_owned()
        };
        let hosts_run = |releases: [&str; 3]| {
            let status = ctl(&[&HEALTHY[..], &["-o", "wide-json"]].concat()).json();
            assert_eq!(status["hosts"][2]["facts"]["arch"], other.as_deref().unwrap_or(ARCH));
            for (index, release) in releases.into_iter().enumerate() {
                let (host, row) = (&status["hosts"][index], &status["rows"][index]);
                assert_eq!(host["facts"]["process"]["release"], release);
                assert!(host["changed"].is_null(), "{host}");
                assert_eq!(row["version"], format!("{}+{release}", env!("CARGO_PKG_VERSION")));
                assert_eq!(row["version_drift"], release != releases[0]);
            }
        };

        let first = pack();
        let three_hosts = fs::read_to_string(&inventory).unwrap();
        fs::write(&inventory, three_hosts.rsplit_once("[[host]]").unwrap().0).unwrap();
        ctl(&["up", "--yes"]);
        ctl(&["call", "SET", "greeting", "hello"]);
        fs::write(&inventory, three_hosts).unwrap();
        if other.is_some() {
            let output = site.ctl(&inventory, &["member", "add", "n3", "--yes"]);
            output.prints("built without binaries for it").prints("make dist");
        }
        ctl(&["member", "add", "n3", "--yes", "-v"]).prints("is now a voter");
        hosts_run([&first, &first, &first]);
        ctl(&["up"]).prints("No changes");

        sh(&format!("echo second | tee -a {at}/programs/*/paxos-*"));
        let second = pack();
        assert_ne!(first, second);
        ctl(&["up", "--yes", "-n", "n3"]);
        hosts_run([&first, &first, &second]);
        ctl(&["rollback", "--yes"]);
        hosts_run([&first, &first, &first]);
        ctl(&["call", "-n", "n3", "GET", "greeting"]).prints("hello");
    }
}
