//! Chooses the account under which a host runs a script.
//!
//! Scripts use files in the folders of the node: they read its settings, and run its program. The
//! account that owns these folders can replace every file in them. So a script must never have more
//! rights than this account. If the login account is root, the script runs as the first account
//! other than root that owns the deploy folder, the data folder, or a folder above them.
//!
//! On a host without a node, these folders are missing or belong to root. Then scripts run as root,
//! and no other account can write the files that they use. But if a missing folder would be in a
//! folder like `/tmp`, every account could create it while a script runs. So the script is refused.
//! It is also refused if another account than `paxos` has created the folder there, or in a folder of
//! a group. A check under this account would be useless, because the account can trace its processes.
//!
//! A script is also refused if root owns the files of a node, for example after a copy without the
//! owners. The account of the node may have put programs, settings or links there before the copy.
//! For the same reason, no script stays root if a folder is behind a link, unless the link is in `/`.
//!
//! A script that stays root holds a shared lock on /run/paxosctl.lock. `bootstrap.sh` needs this lock
//! to give the folders away, so their owner does not change while the script runs.
//!
//! If /etc/fuse.conf has `user_allow_other`, an account can show any owner for its own folders. Then
//! root runs scripts only as `paxos`.
//!
//! Under every account, a script is also refused if a third account can write to one of the two
//! folders, to a folder above them, or to a file in them. For example, the account of the node must
//! not get the rights of a login that may use `sudo`.

use std::path::PathBuf;

use super::quote;

/// The first word of the line that says why a script was refused.
pub(super) const REFUSED: &str = "unsafe-folder:";

/// The account of the node if the login account is root.
pub(crate) const DEFAULT_USER: &str = "paxos";

/// Returns one line of shell text that runs `line` in place of the present shell, under the account
/// that owns `folders`. The first folder is the deploy folder. Without `folders`, `line` runs under
/// the login account.
pub(super) fn run_as_owner(folders: &[PathBuf], line: &str) -> String {
    if folders.is_empty() {
        return format!("exec sh -c {}", quote(line));
    }
    let folders: Vec<String> =
        folders.iter().map(|folder| quote(&folder.display().to_string())).collect();
    let checks = [refuse_foreign(&folders), refuse_files_of_a_node(&folders)].join("; ");
    let (line, folders) = (quote(&format!("{checks}; {line}")), folders.join(" "));
    // `namei -om` prints the permissions and the owner of each part of a path, also behind symbolic
    // links. For a missing part, it prints the name, `-` and the error. Any other error is refused: with a
    // FUSE mount, an account can hide its own folder from root for a moment.
    format!(
        "set -- sh; if [ \"$(id -u)\" = 0 ]; then \
         umask 077; command exec 5>>/run/paxosctl.lock && flock -s 5; umask 022; \
         parts=$(LC_ALL=C namei -om {folders} 2>/dev/null); \
         owner=$(echo \"$parts\" | awk '$2 == \"-\" && !/ - No such file or directory$/ {{ print \"?\", $1; exit }} \
         $2 == \"-\" {{ if (above ~ /^d.......(w|.[tT])/) {{ print $2, $1; exit }} next }} \
         $1 ~ /^[-dl]......../ && $2 != \"root\" {{ print (above ~ /^d....(w|...w)/ && $2 != \"{DEFAULT_USER}\" ? \"+ \" : \"\") $2; exit }} \
         $1 ~ /^d/ {{ above = $1 }}'); \
         if [ -z \"$parts\" ] || ! command -v setpriv >/dev/null; then \
         echo 'install util-linux: a login as root needs its programs namei and setpriv' >&2; exit 1; fi; \
         case $owner in '- '*) echo \"{REFUSED} every account can create the missing folder ${{owner#- }}: create it as root\" >&2; exit 1;; \
         '? '*) echo \"{REFUSED} root cannot open the folder ${{owner#? }}: check what is mounted there\" >&2; exit 1;; \
         '+ '*) echo \"{REFUSED} ${{owner#+ }} has created the folder of the node in a shared folder: choose another folder\" >&2; exit 1;; esac; \
         if [ \"$owner\" != {DEFAULT_USER} ] && grep -qs '^[[:space:]]*user_allow_other' /etc/fuse.conf; then \
         echo '{REFUSED} with user_allow_other in /etc/fuse.conf, an account can forge the owner of its folders: \
         prepare the host with the script of paxosctl bootstrap, or log in as the account of the node' >&2; exit 1; fi; \
         if [ -n \"$owner\" ]; then cd /; exec 3>&- 4>&- 5>&- 6>&- 7>&- 8>&- 9>&-; \
         set -- env -i PATH=\"$PATH\" LC_ALL=C ROOT_LOGIN=yes USER=\"$owner\" LOGNAME=\"$owner\" \
         HOME=\"$(getent passwd \"$owner\" | cut -d: -f6)\" setpriv --reuid \"$owner\" --regid \"$(id -g \"$owner\")\" --init-groups sh; \
         else link=$(echo \"$parts\" | awk '$1 ~ /^l/ && above != \"/\" {{ print $4; exit }} {{ above = $4 }}') && [ -z \"$link\" ] || \
         {{ echo \"{REFUSED} a folder of the node belongs to root and is behind the link $link: check that you want \
         its target, and write the real path into the inventory\" >&2; exit 1; }}; fi; fi; exec \"$@\" -c {line}"
    )
}

/// Returns shell text that fails if root owns one of the quoted `folders`, and it contains more than the
/// plain files that root itself writes on a host without a node. Scripts only show or compare their contents.
fn refuse_files_of_a_node(folders: &[String]) -> String {
    let (deploy, names_of_disks) = (&folders[0], config::NAMES_OF_DISKS.join("|"));
    // After `refuse_foreign`, a folder belongs to root or to the present account. Only root owns `/`.
    format!(
        "for folder in {}; do [ -O \"$folder\" ] && [ ! -O / ] && continue; \
         for p in \"$folder\"/* \"$folder\"/service/*; do case ${{p##*/}} in {names_of_disks}) continue;; esac; \
         [ ! -L \"$p\" ] && case ${{p#{deploy}/}} in service) [ -d \"$p\" ];; \
         lock|lock.*|audit.ndjson|wiping|service/stopped) [ -f \"$p\" ] || [ ! -e \"$p\" ];; *) [ ! -e \"$p\" ];; esac && continue; \
         echo {REFUSED} \"$folder belongs to root and has files, which a node may have written: \
         run the script of paxosctl bootstrap on the host, or choose empty folders\" >&2; exit 1; done; done",
        folders.join(" ")
    )
}

/// Shell text that succeeds if the write permission of the group of the file `$1` lets only its owner
/// write. Many systems give each account a group of its name, without other members. With an access
/// control list, this permission stands for any accounts in the list. `ls` shows such a list as `+`,
/// except the `ls` of BusyBox, which has no option `--version`.
const HAS_PRIVATE_GROUP: &str = concat!(
    r#"ls --version >/dev/null || exit 1; set -f; set -- $(ls -ldL "$1"); "#,
    r#"[ "$1" = "${1%+}" ] && [ "$3" = "$4" ] || exit 1; "#,
    // NAME:PASSWORD:GID:MEMBER,…
    r#"IFS=:; set -- $(getent group "$4"); [ -n "$3" ] && [ "${4:-$1}" = "$1" ] || exit 1; "#,
    // No other account and no other group may have this GID.
    r#"! { cut -d: -f1,4 /etc/passwd; cut -d: -f1,3 /etc/group; } | grep -v "^$1:" | grep -q ":$3$""#,
);

/// Shell text that adds to the paths in `$@` everything on the way to them: the folder above each
/// path, and the target of each link. It treats the added paths in the same way. It exits if the list
/// gets too long, which means that links form a circle, or if it cannot read a link.
const ADD_WAYS: &str = concat!(
    r#"i=0; while [ $i -lt $# ]; do i=$((i + 1)); [ $i -lt 1000 ] || exit; eval "p=\${$i}"; "#,
    r#"[ -z "${p%/*}" ] || set -- "$@" "${p%/*}"; [ -L "$p" ] || continue; "#,
    // The `x` keeps line breaks at the end of the target.
    r#"t=$(readlink -n "$p" && echo x) || { [ -L "$p" ] && exit; continue; }; t=${t%x}; "#,
    r#"case $t in /dev/null) ;; /*) set -- "$@" "$t";; *) set -- "$@" "${p%/*}/$t";; esac; done"#,
);

/// Shell text that prints each path in `$@` that is in a sticky folder like /tmp, unless root or the
/// account `$u` owns it. It also prints a missing path, because another account can create and remove
/// its own file there at any time. The path must be the beginning of a folder in `$named`. A link must
/// not lead there, because the check at boot in `service.sh` follows no links.
const PRINT_UNCLAIMED: &str = concat!(
    r#"for p; do [ "${p##*/}" != . ] && [ -k "${p%/*}/" ] || continue; case " $named" in *" $p/"*) "#,
    r#"[ -z "$(find "$p" -prune '(' -user 0 -o -user "$u" ')')" ] || continue;; esac; echo "$p"; done"#,
);

/// Shell text that prints each folder in `$@` in which an access control list lets other accounts
/// write to new files. The umask does not apply to these files. Without `getfacl`, it prints each
/// folder that has any list.
const PRINT_OPENING: &str = concat!(
    r#"if getfacl --version >/dev/null; then getfacl -dp "$@" | awk '/^# file: / { folder = substr($0, 9) } "#,
    r#"/^(user:[^:]+|group:[^:]*|other:):.w/ && !/#effective:.-/ { print folder }'; "#,
    r#"else ls -ldL "$@" | awk '$1 ~ /[+]$/ { print $NF, "(perhaps not: install getfacl to find out)" }'; fi"#,
);

/// Returns shell text that fails if another account than root and the present one can write to one
/// of the quoted `folders` or to a file in it, or can replace it or a folder above it. It also
/// fails if a file cannot be examined, because its owner may hide it with a FUSE mount.
fn refuse_foreign(folders: &[String]) -> String {
    let folders = folders.join(" ");
    // `$p` is the last part of the path that exists. In a sticky folder like /tmp, other accounts
    // cannot replace the next part, but they could create it. So create it first.
    let find_last = "next=; while case $(LC_ALL=C ls -d \"$p\" 2>&1) in (*'No such file or directory' | *'Not a directory') ;; \
         (*) false;; esac; do next=$p; p=${p%/*}; p=${p:-/}; done; \
         if [ -n \"$next\" ] && [ -k \"$p\" ]; then mkdir -m 755 \"$next\"; p=$next; fi";
    // Prints the foreign files. Only the owner counts for a file that `except` describes.
    // The node may remove a file while `find` runs. Such a file has no owner, and must not count as
    // foreign. So the first test is `-perm -000`, which is true for each file that still exists.
    let print_foreign = |except: &str| {
        format!(
            "-perm -000 '(' ! -user 0 ! -user \"$u\" -o ! '(' -type l -o {except} ')' \
             '(' -perm -002 -o -perm -020 ! -exec sh -c \"$private\" sh {{}} ';' ')' ')' -print"
        )
    };
    // A log may be a link to /dev/null. A former release opened the admin socket to the group of the node.
    // A closed folder of root, such as lost+found, is no error.
    let inside = print_foreign("-type c -o -type s")
        + " -o -type d -user 0 ! -user \"$u\" ! -exec test -x {} ';' -prune";
    let above = print_foreign("-perm -1000 ! -path '*/.'");
    // `/.` marks the folders that must not be sticky. The deepest file that scripts use is
    // `releases/NAME/paxos-node`. `-H` checks links, and `-L` the files behind them. Everybody can write
    // to /dev/null, so a `find` that works prints it.
    format!(
        "foreign=$(exec 2>/dev/null; export LC_ALL=C; set --; private={}; named={}; u=$(id -u); \
         for p in {folders}; do {find_last}; set -- \"$@\" \"$p/.\"; done; \
         (for f in {folders}; do set -- \"$@\" \"$f\"/*/ \"$f\"/*/*/; done; {PRINT_OPENING}) || exit; \
         for f in {folders}; do for p in \"$f\"/* \"$f\"/*/* \"$f\"/*/*/*; do [ ! -L \"$p\" ] || set -- \"$@\" \"$p\"; done; done; \
         {ADD_WAYS}; cd /; {PRINT_UNCLAIMED}; \
         {{ find -H {folders} -mindepth 1 -maxdepth 3 {inside}; find -L {folders} -mindepth 1 -maxdepth 3 {inside}; \
         find / \"$@\" /dev/null -prune {above}; }} 2>&1 | grep -v '^find: .*: No\\( such file or\\|t a\\) directory$'); \
         case $foreign in /dev/null) ;; \
         *'Permission denied'*) echo {REFUSED} \"$(id -un)\" cannot open a folder of the node \"($(echo \"$foreign\" | grep -m 1 denied))\": \
         log in as its owner, or check what is mounted there >&2; exit 1;; \
         *'find: '*/dev/null) echo {REFUSED} cannot check the folders of the node \"($(echo \"$foreign\" | grep -m 1 'find: '))\": \
         check their links, and what is mounted there >&2; exit 1;; \
         */dev/null) echo {REFUSED} another account than \"$(id -un)\" can write to \"$(printf %s \"${{foreign%/dev/null}}\" | tail -n 1)\": \
         log in as its owner, or check its owner, its permissions and its access control list >&2; exit 1;; \
         *) echo {REFUSED} the program find cannot check the folders of the node: install findutils, and remove links that form a circle >&2; exit 1;; esac",
        quote(HAS_PRIVATE_GROUP),
        quote(&format!("{}/", folders.replace(' ', "/ ")))
    )
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, create_dir, set_permissions};
    use std::os::unix::fs::{PermissionsExt, chown};
    use std::os::unix::process::CommandExt;
    use std::path::Path;
    use std::process::Command;

    use super::*;

    #[test]
    fn root_does_not_use_a_folder_that_every_account_can_create() {
        let shared = tempfile::tempdir().unwrap();
        let folder = shared.path().join("paxos");
        let line = run_as_owner(std::slice::from_ref(&folder), "id -u");
        let run = || Command::new("sh").args(["-c", &line]).output().unwrap();
        let output = run();
        if output.stdout != b"0\n" {
            return eprintln!("skipped: this test needs root: {output:?}");
        }
        set_permissions(&shared, Permissions::from_mode(0o1777)).unwrap();
        let refused = run();
        assert!(!refused.status.success() && refused.stdout.is_empty(), "{refused:?}");
        create_dir(&folder).unwrap();
        assert_eq!(run().stdout, b"0\n");
    }

    #[test]
    fn data_folder_that_every_account_can_replace_is_refused() {
        let [deploy, above] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let data = above.path().join("data");
        create_dir(&data).unwrap();
        let line = run_as_owner(&[deploy.path().to_owned(), data], "true");
        let runs = || Command::new("sh").args(["-c", &line]).output().unwrap().status.success();
        assert!(runs());
        // A new tmpfs has these permissions.
        set_permissions(above.path().join("data"), Permissions::from_mode(0o1777)).unwrap();
        assert!(!runs());
        set_permissions(above.path().join("data"), Permissions::from_mode(0o1755)).unwrap();
        assert!(runs(), "after `chmod go-w`");
        set_permissions(&above, Permissions::from_mode(0o777)).unwrap();
        assert!(!runs());
        set_permissions(&above, Permissions::from_mode(0o755)).unwrap();
        if crate::foreign_files::open_by_access_list(above.path()).is_ok() {
            assert!(!runs());
            let programs = tempfile::tempdir().unwrap();
            std::os::unix::fs::symlink("/bin/busybox", programs.path().join("ls")).unwrap();
            let line = format!("PATH={}:$PATH; {line}", programs.path().display());
            assert!(!Command::new("sh").args(["-c", &line]).output().unwrap().status.success());
        }
    }

    #[test]
    fn file_that_disappears_during_the_check_is_not_foreign() {
        let folder = tempfile::tempdir().unwrap();
        let runs = || are_closed(&[folder.path().to_owned()]);
        std::thread::scope(|scope| {
            let checks = scope.spawn(|| (0..40).all(|_| runs()));
            while !checks.is_finished() {
                let files = Vec::from_iter((0..50).map(|n| folder.path().join(n.to_string())));
                files.iter().for_each(|file| std::fs::write(file, "").unwrap());
                files.iter().for_each(|file| std::fs::remove_file(file).unwrap());
            }
            assert!(checks.join().unwrap());
        });
    }

    #[test]
    fn no_login_uses_a_deploy_folder_that_a_third_account_can_write() {
        let above = tempfile::tempdir().unwrap();
        let (above, deploy) = (above.path(), above.path().join("deploy"));
        let line = run_as_owner(std::slice::from_ref(&deploy), "echo ran");
        let set = |folder: &Path, (owner, group, mode)| {
            chown(folder, Some(owner), Some(group)).ok()?;
            set_permissions(folder, Permissions::from_mode(mode)).ok()
        };
        let runs = |login: u32| {
            let output = Command::new("sh").args(["-c", &line]).uid(login).gid(login).output();
            output.unwrap().stdout == b"ran\n"
        };
        if set(above, (0, 0, 0o1777)).is_none() {
            return eprintln!("skipped: this test needs root");
        }
        assert!(runs(4_242) && deploy.is_dir(), "another account could still create the folder");
        for (login, folder, expected) in [
            (0, (0, 0, 0o755), true),
            (0, (0, 0, 0o1777), false),
            (0, (0, 4_243, 0o775), false),
            (4_242, (0, 0, 0o755), true),
            (65_534, (65_534, 0, 0o775), false),
            (DAEMON, (DAEMON, DAEMON, 0o775), true),
            (4_242, (4_243, 4_243, 0o755), false),
        ] {
            set(&deploy, folder).unwrap();
            assert_eq!(runs(login), expected, "{login} {folder:?}");
        }
        // The deploy folder is safe, but another account could replace it.
        set(&deploy, (0, 0, 0o755)).unwrap();
        for (login, folder) in
            [(0, (0, 4_243, 0o2775)), (0, (0, 0, 0o777)), (4_242, (4_243, 4_243, 0o755))]
        {
            set(above, folder).unwrap();
            assert!(!runs(login), "{login} {folder:?}");
        }
    }

    #[test]
    fn group_is_not_private_if_a_second_group_has_its_number() {
        let folder = tempfile::tempdir().unwrap();
        if chown(&folder, Some(DAEMON), Some(DAEMON)).is_err() {
            return eprintln!("skipped: this test needs root");
        }
        let groups = folder.path().join("group");
        let script = HAS_PRIVATE_GROUP.replace("/etc/group", groups.to_str().unwrap());
        for (second, expected) in [("", true), ("alias:x:1:eve\n", false)] {
            std::fs::write(&groups, format!("daemon:x:1:\n{second}")).unwrap();
            let output = Command::new("sh").args(["-c", &script, "sh"]).arg(folder.path()).output();
            assert_eq!(output.unwrap().status.success(), expected, "{second}");
        }
    }

    /// Returns the output of `line` for a login as root, or `None` if this test is not run by root.
    fn as_root(folders: &[PathBuf], line: &str) -> Option<String> {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: this test needs root");
            return None;
        }
        let mut shell = Command::new("sh");
        let output = shell.args(["-c", &run_as_owner(folders, line)]).env("SECRET", "x").output();
        String::from_utf8(output.unwrap().stdout).ok()
    }

    /// Returns true if no other account can write to the `folders`.
    fn are_closed(folders: &[PathBuf]) -> bool {
        let folders = Vec::from_iter(folders.iter().map(|folder| folder.display().to_string()));
        Command::new("sh")
            .args(["-c", &refuse_foreign(&folders)])
            .output()
            .unwrap()
            .status
            .success()
    }

    #[test]
    fn other_login_runs_no_program_that_root_has_copied() {
        let deploy = tempfile::tempdir().unwrap();
        if !rustix::process::geteuid().is_root() {
            return eprintln!("skipped: this test needs root");
        }
        set_permissions(&deploy, Permissions::from_mode(0o755)).unwrap();
        create_dir(deploy.path().join("releases")).unwrap();
        let line = run_as_owner(&[deploy.path().to_owned()], "true");
        let output = Command::new("sh").args(["-c", &line]).uid(4_242).gid(4_242).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("belongs to root"), "{said}");
    }

    /// Root has copied the folders without their owners, after the account had put this into them.
    #[test]
    fn root_uses_no_copied_file_of_a_node() {
        for (plant, expected) in [
            (
                "mkdir deploy/service data/lost+found; touch deploy/lock deploy/service/stopped",
                "ran\n",
            ),
            ("mkdir deploy/lock", ""),
            ("touch data/identity", ""),
            ("mkdir data/trace; ln -s ../../victim data/trace/node.000010.log", ""),
            ("mkdir deploy/releases", ""),
            ("mkdir deploy/service; echo unit=../x > deploy/service/settings", ""),
            ("mkdir deploy/service; ln -s ../../victim deploy/service/stopped", ""),
            ("ln -s ../victim deploy/audit.ndjson", ""),
            ("ln -s ../victim data/identity", ""),
            ("mv deploy empty; ln -s empty deploy", ""),
        ] {
            let top = tempfile::tempdir().unwrap();
            let plant = format!("mkdir deploy data; touch victim; {plant}");
            Command::new("sh").args(["-c", &plant]).current_dir(&top).status().unwrap();
            let folders = ["deploy", "data"].map(|name| top.path().join(name));
            let Some(said) = as_root(&folders, "echo ran") else { return };
            assert_eq!(said, expected, "{plant}");
        }
    }

    const NOBODY: Option<u32> = Some(65_534);
    /// An account with a group of its name and number.
    const DAEMON: u32 = 1;

    #[test]
    fn group_with_another_member_counts_as_another_account() {
        let [folder, etc] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        if !Command::new("unshare").args(["--mount", "true"]).status().is_ok_and(|it| it.success())
        {
            return eprintln!("skipped: a mount namespace needs root");
        }
        set_permissions(&folder, Permissions::from_mode(0o775)).unwrap();
        let line = run_as_owner(&[folder.path().to_owned()], "echo ran");
        let mount = "for file in passwd group; do mount --bind $file /etc/$file; done; eval \"$0\"";
        for (gid, members, said) in [(7, "", "ran\n"), (0, "", ""), (7, "bob", "")] {
            let accounts = format!("root:x:0:0::/:\nbob:x:7:{gid}::/:\n");
            std::fs::write(etc.path().join("passwd"), accounts).unwrap();
            std::fs::write(etc.path().join("group"), format!("root:x:0:{members}\n")).unwrap();
            let mut shell = Command::new("unshare");
            shell.args(["--mount", "sh", "-c", mount, &line]).current_dir(&etc);
            assert_eq!(shell.output().unwrap().stdout, said.as_bytes(), "{gid} {members}");
        }
    }

    /// For example, the releases were moved to a larger disk.
    #[test]
    fn open_file_is_refused_also_behind_a_link_or_with_a_sticky_bit() {
        let top = tempfile::tempdir().unwrap();
        let [deploy, disk] = [(); 2].map(|()| tempfile::tempdir_in(&top).unwrap());
        let folders = [deploy.path().to_owned()];
        std::os::unix::fs::symlink(&disk, folders[0].join("releases")).unwrap();
        std::os::unix::fs::symlink("/dev/null", folders[0].join("node.out")).unwrap();
        let socket = folders[0].join("admin.sock");
        drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
        set_permissions(&socket, Permissions::from_mode(0o660)).unwrap();
        let _ = chown(&socket, None, NOBODY);
        for file in [disk.path().join("paxos-node"), folders[0].join("service.sh")] {
            std::fs::write(&file, "").unwrap();
            for (mode, expected) in [(0o1777, false), (0o777, false), (0o755, true)] {
                set_permissions(&file, Permissions::from_mode(mode)).unwrap();
                assert_eq!(are_closed(&folders), expected, "{file:?} {mode:o}");
            }
        }
    }

    /// Another account could put a link to the key of the node there, and `logs` would show the key.
    #[test]
    fn link_in_the_data_folder_must_not_lead_to_an_open_folder() {
        let top = tempfile::tempdir().unwrap();
        let [deploy, data, traces] = [(); 3].map(|()| tempfile::tempdir_in(&top).unwrap());
        std::os::unix::fs::symlink(&traces, data.path().join("trace")).unwrap();
        for (mode, expected) in [(0o755, true), (0o777, false)] {
            set_permissions(&traces, Permissions::from_mode(mode)).unwrap();
            assert_eq!(are_closed(&[deploy.path().into(), data.path().into()]), expected);
        }
    }

    /// An administrator has made links through a folder of a team. A member of the team could
    /// replace the link or the folder there, after the check.
    #[test]
    fn folder_in_the_middle_of_a_chain_of_links_is_checked() {
        use std::os::unix::fs::symlink;
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for folder in ["team", "team/releases", "big", "plain"] {
            create_dir(path(folder)).unwrap();
        }
        symlink("../big", path("team/paxos")).unwrap();
        symlink("team/paxos/", path("chain")).unwrap();
        symlink(path("team/releases"), path("plain/releases")).unwrap();
        for deploy in ["chain", "plain"] {
            for (mode, expected) in [(0o755, true), (0o777, false)] {
                set_permissions(path("team"), Permissions::from_mode(mode)).unwrap();
                assert_eq!(are_closed(&[path(deploy)]), expected, "{deploy} {mode:o}");
            }
        }
        symlink("circle", path("big/circle")).unwrap();
        assert!(!are_closed(&[path("big")]));
    }

    /// `namei` prints this text while the owner of the folder has a FUSE mount on it.
    #[test]
    fn root_does_not_take_a_hidden_folder_for_a_missing_one() {
        let [deploy, programs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let namei = "echo ' drwxr-xr-x root root /'; echo '    paxos - Permission denied'";
        for (name, text) in [("namei", namei), ("id", "echo 0")] {
            let program = programs.path().join(name);
            std::fs::write(&program, text).unwrap();
            set_permissions(program, Permissions::from_mode(0o755)).unwrap();
        }
        let path = format!("{}:/usr/bin:/bin", programs.path().display());
        let line = run_as_owner(&[deploy.path().to_owned()], "echo ran");
        let output = Command::new("sh").args(["-c", &line]).env("PATH", path).output().unwrap();
        assert!(output.stdout.is_empty(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("cannot open the folder paxos"));
    }

    /// To a login other than root, a FUSE mount of another account looks like a closed folder.
    #[test]
    fn login_does_not_take_a_hidden_folder_for_a_missing_one() {
        use std::os::unix::process::CommandExt;

        let top = tempfile::tempdir().unwrap();
        let closed = top.path().join("closed");
        create_dir(&closed).unwrap();
        set_permissions(&top, Permissions::from_mode(0o755)).unwrap();
        set_permissions(&closed, Permissions::from_mode(0o000)).unwrap();
        let mut shell = Command::new("sh");
        if rustix::process::geteuid().is_root() {
            shell.uid(65_534).current_dir("/");
        }
        let line = run_as_owner(&[closed.join("paxos")], "echo ran");
        let output = shell.args(["-c", &line]).output().unwrap();
        assert!(output.stdout.is_empty(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("cannot open"), "{output:?}");
    }

    /// Like the test above, for a folder in a folder of root. Only root's own closed folders are accepted.
    #[test]
    fn hidden_folder_inside_the_folders_is_refused() {
        let deploy = tempfile::tempdir().unwrap();
        let folders = [deploy.path().to_owned()];
        let Some(_) = as_root(&folders, "true") else { return };
        let line = run_as_owner(&folders, "echo ran");
        let said = || Command::new("sh").args(["-c", &line]).uid(DAEMON).output().unwrap().stdout;
        let inner = deploy.path().join("releases");
        std::fs::create_dir_all(inner.join("hidden")).unwrap();
        chown(inner.join("hidden"), NOBODY, None).unwrap();
        chown(&deploy, Some(DAEMON), None).unwrap();
        set_permissions(&deploy, Permissions::from_mode(0o755)).unwrap();
        for (mode, expected) in [(0o700, "ran\n"), (0o711, "")] {
            set_permissions(&inner, Permissions::from_mode(mode)).unwrap();
            assert_eq!(said(), expected.as_bytes(), "{mode:o}");
        }
    }

    #[test]
    fn root_trusts_no_owner_if_accounts_can_forge_it() {
        let [deploy, etc] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        if !Command::new("unshare").args(["--mount", "true"]).status().is_ok_and(|it| it.success())
        {
            return eprintln!("skipped: a mount namespace needs root");
        }
        let line = run_as_owner(&[deploy.path().to_owned()], "echo ran");
        let mount = "cp -au /etc/alternatives .; mount --bind . /etc; eval \"$0\"";
        std::fs::copy("/etc/passwd", etc.path().join("passwd")).unwrap();
        for (setting, said) in [("#user_allow_other", "ran\n"), ("user_allow_other", "")] {
            std::fs::write(etc.path().join("fuse.conf"), setting).unwrap();
            let mut shell = Command::new("unshare");
            shell.args(["--mount", "sh", "-c", mount, &line]).current_dir(&etc);
            assert_eq!(shell.output().unwrap().stdout, said.as_bytes(), "{setting}");
        }
    }

    #[test]
    fn nothing_runs_on_a_host_that_cannot_check_its_folders() {
        let [deploy, programs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink("/bin/false", programs.path().join("find")).unwrap();
        let path = format!("{}:/usr/bin:/bin", programs.path().display());
        let line = run_as_owner(&[deploy.path().to_owned()], "echo ran");
        let output = Command::new("sh").args(["-c", &line]).env("PATH", path).output().unwrap();
        assert!(output.stdout.is_empty(), "{output:?}");
    }

    /// For example after `chown root /opt/paxos` without `-R`.
    #[test]
    fn file_of_another_account_inside_the_folders_is_refused() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let folders = [0, 1].map(|at| folders[at].path().to_owned());
        let files = [folders[0].join("releases/new/paxos-node"), folders[1].join("backup-x")];
        std::fs::create_dir_all(files[0].parent().unwrap()).unwrap();
        for file in files {
            std::fs::write(&file, "").unwrap();
            assert!(are_closed(&folders));
            if chown(&file, NOBODY, None).is_err() {
                return eprintln!("skipped: this test needs root");
            }
            assert!(!are_closed(&folders), "{file:?}");
            std::fs::remove_file(file).unwrap();
        }
    }

    /// The first account that creates `/tmp/paxos` must not become the account of the node.
    #[test]
    fn root_does_not_work_for_an_account_that_has_created_the_folder_first() {
        let shared = tempfile::tempdir().unwrap();
        let folders = [shared.path().join("paxos")];
        create_dir(&folders[0]).unwrap();
        let Some(_) = as_root(&folders, "true") else { return };
        chown(&folders[0], NOBODY, None).unwrap();
        for (mode, said) in [(0o755, "65534\n"), (0o1777, ""), (0o1775, ""), (0o775, "")] {
            set_permissions(&shared, Permissions::from_mode(mode)).unwrap();
            assert_eq!(as_root(&folders, "id -u").unwrap(), said);
        }
        // A link of root on the way does not hide the shared folder.
        std::os::unix::fs::symlink("paxos", shared.path().join("link")).unwrap();
        assert_eq!(as_root(&[shared.path().join("link")], "id -u").unwrap(), "");
    }

    /// Another account moves its folder away during the check, and back before the script uses it.
    #[test]
    fn folder_that_comes_and_goes_in_a_shared_folder_is_refused() {
        let [shared, own] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        set_permissions(&shared, Permissions::from_mode(0o1777)).unwrap();
        let folder = shared.path().join("paxos");
        let run = |deploy: &Path, during_the_check: &str| {
            let check = refuse_foreign(&[deploy.display().to_string()]);
            let script = format!("cd() {{ {during_the_check}; }}; {check}; echo ran");
            Command::new("sh").args(["-c", &script]).output().unwrap().stdout
        };
        create_dir(&folder).unwrap();
        assert_eq!(run(&folder, ":"), b"ran\n");
        // After a reboot, another account could create the target of this link.
        std::os::unix::fs::symlink(&folder, own.path().join("releases")).unwrap();
        assert_eq!(run(own.path(), ":"), b"");
        let with_data = run_as_owner(&[own.path().into(), shared.path().join("data")], "true");
        create_dir(shared.path().join("data")).unwrap();
        assert!(!Command::new("sh").args(["-c", &with_data]).output().unwrap().status.success());
        assert_eq!(run(&folder, &format!("rmdir {}", folder.display())), b"");
    }

    #[test]
    fn access_list_that_opens_new_files_is_refused() {
        let above = tempfile::tempdir().unwrap();
        let runs_with = |path: &str, deploy: &Path| {
            let line = run_as_owner(&[deploy.to_owned()], "true");
            Command::new("sh").args(["-c", &line]).env("PATH", path).status().unwrap().success()
        };
        let runs = |deploy: &Path| runs_with("/usr/bin:/bin", deploy);
        let programs = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/bin/false", programs.path().join("getfacl")).unwrap();
        let without_getfacl = format!("{}:/usr/bin:/bin", programs.path().display());
        assert!(runs_with(&without_getfacl, above.path()));
        for (list, expected) in [("u:54321:rx", true), ("u:54321:rwx", false)] {
            let set = Command::new("setfacl").args(["-d", "-m", list]).arg(above.path()).status();
            if !set.is_ok_and(|status| status.success()) {
                return eprintln!("skipped: this test needs setfacl");
            }
            assert_eq!(runs(above.path()), expected, "{list}");
            assert_eq!(runs(&above.path().join("missing")), expected, "{list}");
            assert!(!runs_with(&without_getfacl, &above.path().join("missing")), "{list}");
        }
    }

    #[test]
    fn account_of_the_node_gets_neither_the_environment_nor_the_open_files_of_root() {
        let above = tempfile::tempdir().unwrap();
        let folders = [above.path().join("paxos")];
        create_dir(&folders[0]).unwrap();
        let Some(_) = as_root(&folders, "true") else { return };
        set_permissions(&above, Permissions::from_mode(0o755)).unwrap();
        chown(&folders[0], NOBODY, None).unwrap();
        assert_eq!(as_root(&folders, "echo $USER $SECRET").unwrap(), "nobody\n");
        // The profile of root has opened a file.
        let line = run_as_owner(&folders, "echo forged >&7");
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("exec 7>log; {line}")]).current_dir(&above).output().unwrap();
        assert_eq!(std::fs::read(above.path().join("log")).unwrap(), b"");
    }
}
