//! Tests a node that is started by hand in a folder that all accounts share, such as /tmp.

use std::fs;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};

use config::Listen;

use crate::processes::{open_node, program};

/// With its own `members.toml`, another account would choose the keys that the node trusts.
#[test]
fn node_uses_no_file_that_another_account_has_put_into_a_shared_folder() {
    let cases = [
        ("members.toml", &[][..]),
        ("node.toml", &["--check"]),
        ("data", &["identity"]),
        ("other", &["backup", "check", "other"]),
        ("other", &["backup", "send", "1", "--dir", "other"]),
        ("other", &["backup", "merge", "--into", "other"]),
    ];
    for (name, command) in cases {
        let (shared, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::set_permissions(&shared, PermissionsExt::from_mode(0o1777)).unwrap();
        let address = |port| std::net::SocketAddr::from(([127, 0, 0, 1], port));
        let listen = Listen::new(address(7379), address(7380), address(7381));
        let config = open_node(1, shared.path().join("data"), listen);
        let path = shared.path().join("node.toml");
        fs::write(&path, config.to_toml()).unwrap();
        let formatted = program(&path).arg("format").output().unwrap();
        assert!(formatted.status.success(), "{formatted:?}");
        fs::write(shared.path().join("members.toml"), "").unwrap();
        fs::create_dir(shared.path().join("other")).unwrap();

        let (link, target) = (shared.path().join(name), elsewhere.path().join(name));
        fs::rename(&link, &target).unwrap();
        symlink(&target, &link).unwrap();
        if lchown(&link, Some(65_534), None).is_err() {
            return eprintln!("skipped: a link of another account needs root");
        }
        let output = program(&path).args(command).current_dir(&shared).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(said.contains(&format!("another account has put {}", link.display())), "{said}");
    }
}
