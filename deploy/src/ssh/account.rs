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
mod tests;
