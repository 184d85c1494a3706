use super::*;

/// A temporary directory that stands in for `/var/tmp` and also holds the checkouts.
struct Machine(tempfile::TempDir);

impl Machine {
    /// Returns a machine on which the checkout `original` has a cluster, and that cluster's
    /// directory.
    fn with_cluster() -> (Machine, PathBuf) {
        let machine = Machine(tempfile::tempdir().unwrap());
        machine.sh("mkdir original");
        let dir = machine.create("original");
        (machine, dir)
    }

    fn find(&self, checkout: &str) -> Result<Loopback> {
        Loopback::find_in(self.0.path(), self.0.path().join(checkout))
    }

    fn create(&self, checkout: &str) -> PathBuf {
        let mut loopback = self.find(checkout).unwrap();
        loopback.create().unwrap();
        loopback.dir
    }

    fn sh(&self, line: &str) {
        let status = Command::new("sh").args(["-ec", line]).current_dir(&self.0).status();
        assert!(status.unwrap().success(), "{line}");
    }
}

#[test]
fn copy_of_a_checkout_leaves_the_cluster_of_the_original_alone() {
    // Also cover an original checkout that lost its symlink to `git clean`, and a cluster that
    // lost its owner file.
    for then in ["true", "rm -r original/.run", "rm paxos-ssh-*/checkout"] {
        let (machine, dir) = Machine::with_cluster();
        machine.sh(&format!("cp -a original copy; {then}"));
        let copy = machine.find("copy").unwrap();
        assert_eq!((copy.exists(), copy.copied_from.as_ref()), (false, Some(&dir)), "{then}");
        assert_ne!(machine.create("copy"), dir, "{then}");
        machine.find("copy").unwrap().delete().unwrap();
        assert!(dir.exists(), "{then}");
        assert_eq!(machine.find("original").unwrap().dir, dir, "{then}");
    }
}

#[test]
fn moved_checkout_keeps_its_cluster_and_a_new_clone_gets_another() {
    // A checkout moved to a different parent directory is recognized only after its next
    // `make ssh_up`.
    for (moved, is_started) in [("renamed", false), ("renamed", true), ("far/away", true)] {
        let (machine, dir) = Machine::with_cluster();
        machine.sh(&format!("mkdir far; mv original {moved}"));
        if is_started {
            assert_eq!(machine.create(moved), dir);
        }
        machine.sh("mkdir original");
        assert!(!machine.find("original").unwrap().exists(), "{moved}");
        assert_ne!(machine.create("original"), dir, "{moved}");
        assert_eq!(machine.find(moved).unwrap().dir, dir, "{moved}");
    }
}

#[test]
fn new_clone_finds_the_cluster_of_the_deleted_checkout_at_its_path() {
    let (machine, dir) = Machine::with_cluster();
    machine.sh("mkdir clone; rm -r original; mkdir other; mv clone original");
    assert_eq!(machine.find("original").unwrap().dir, dir);
}

#[test]
fn directory_has_the_name_that_release_0_3_gave_it() {
    let dir = derived_dir(Path::new(PARENT_DIR), Path::new("/src/paxosctl"), 1000, 0);
    assert_eq!(dir, Path::new("/var/tmp/paxos-ssh-1000-2ec742a7"));
}

#[test]
fn link_to_any_other_directory_is_rejected() {
    let (machine, dir) = Machine::with_cluster();
    for target in [dir.join(".."), dir.join("hosts"), machine.0.path().into(), "/".into()] {
        machine.sh(&format!("ln -sfn {} original/{LINK}", target.display()));
        let error = machine.find("original").unwrap_err();
        assert!(error.to_string().contains("does not point to a `make ssh_up` cluster"), "{error}");
    }
}
