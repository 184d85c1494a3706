#!/bin/sh
# Prepares a machine for node {{node}} of cluster {{cluster}}. If paxosctl logs in as root, `paxosctl up` runs
# this script by itself. Otherwise, run it once, as root:
#
#   paxosctl bootstrap -n {{node}} | ssh root@{{address}} sh
#
# Afterwards, paxosctl logs in as {{user}} and needs no root. Run the script again after a change of the
# node's folders, limits or supervisor in the inventory.
set -eu
# No other account may write to the new folders and units, whatever umask the login has.
umask 022
# This script enters folders like /var/tmp. An empty or relative entry of a search path would find files of other
# accounts there.
unset LD_LIBRARY_PATH LD_PRELOAD LD_AUDIT GCONV_PATH LOCPATH NLSPATH
PATH=$(IFS=:; for folder in $PATH; do case $folder in /*) printf %s "$folder:" ;; esac; done)/bin

# Because of these braces, the shell reads the whole script before it runs a command. Otherwise, the account of
# the node would inherit stdin with the rest of the script, and could make root skip parts of it.
{

[ "$(id -u)" = 0 ] || { echo 'error: run this script as root' >&2; exit 1; }

# The account that the node runs under.
if ! getent passwd {{user}} > /dev/null; then
    useradd --system --create-home --home-dir /home/{{user}} --shell /bin/sh --user-group {{user}}
fi
[ "$(id -u {{user}})" != 0 ] || { echo 'error: {{user}} has the rights of root: choose another ssh.user' >&2; exit 1; }
group=$(id -gn {{user}})

# {{user}} can put links into its own folders. So all commands that change such a folder run with the rights of
# {{user}}, never with those of root.
# They do not get the environment of root, its open files, or its terminal, into which they could type.
as_user() {
    said=$(env -i PATH="$PATH" setsid -w setpriv --reuid {{user}} --regid "$group" --init-groups "$@" \
        2>&1 3>&- 4>&- 5>&- 6>&- 7>&- 8>&- 9>&-) && return
    echo "$said" | tr -cd ' -~\n' >&2; return 1
}
cd /
{{keys}}
# Prints why {{user}} cannot use the folder $1, and ends this script.
refuse() { echo "error: $1 $2, or choose another folder in the inventory" >&2; exit 1; }

# True if an account can mount a file system that shows root as the owner of the account's files.
# Also true if `grep` fails: only its status 1 means that the line is missing.
allows_forged_owners() {
    [ -e /etc/fuse.conf ] || return 1
    grep -q '^[[:space:]]*user_allow_other' /etc/fuse.conf || [ $? != 1 ]
}

# Root creates and gives away no folder behind a link. {{user}} may have made the link, before a copy made root its owner.
refuse_link() {
    [ -z "$link" ] || refuse "$folder" "is behind the link $link: check its target and name the real path"
}

# Goes to the folder $1, and creates its missing parts. Stops at the first part that another account than root
# owns, and sets `owner` to this account. It never checks or uses a whole path, because another account could change
# the path in between. Each step begins in a folder in which only root can replace a file of root.
enter() {
    case $1 in / | //) cd /; return ;; .) return ;; esac
    enter "$(dirname -- "$1")"
    [ "$owner" = root ] || return 0
    part=$(basename -- "$1"); here=$(env pwd -P)
    # With an access control list, the permissions of the group stand for any accounts in the list.
    permissions=$(stat -c %A .)
    case $permissions in
        d????-??-?) is_sticky= ;;
        *[tT]) is_sticky=yes ;;
        *) refuse "$folder" "is below a folder that other accounts can write to: run \`chmod go-w $here\`" ;;
    esac
    # In a sticky folder like /tmp, another account may come first. So look at the owner after `mkdir`.
    [ -e "./$part" ] || [ -L "./$part" ] || { refuse_link; mkdir "./$part" || :; }
    owner=$(stat -c %U "./$part") || refuse "$folder" "cannot be created or opened: check what is mounted there"
    [ "$owner" = root ] || return 0
    if [ -L "./$part" ]; then
        [ -z "$is_sticky" ] && [ -d "./$part" ] ||
            refuse "$folder" "is behind a link that is in a shared folder, or leads to no folder: remove the link"
        # Only root has ever written to /. On some systems, /opt and /home are links.
        [ "$here" = / ] || link=${link:-$here/$part}
        enter "$(readlink "./$part")"
        return
    fi
    cd -P "./$part" || refuse "$folder" "cannot be entered: remove the file ${here%/}/$part"
    # `cd` may have mounted a disk.
    owner=$(stat -c %U .)
    # 65735546 is the type of a FUSE file system. Its owner can remove it at any time, and put a link in its place.
    if allows_forged_owners; then
        type=$(stat -f -c %t .)
        [ "$part" = .. ] || [ "$(env pwd -P)" = "${here%/}/$part" ] && [ "$type" != 65735546 ] ||
            refuse "$folder" "is behind a FUSE mount, and /etc/fuse.conf has user_allow_other: remove one of them"
    fi
}

is_plain_file() { [ ! -L "$1" ] && [ -f "$1" ]; }

# Gives the current folder, which belongs to root, to {{user}}. Only a folder with the file $1 is that of a node, and may have files.
# Each check needs its programs to succeed, because an account can keep them from starting: it uses up all processes.
give_current() {
    [ . -ef "$folder" ] || refuse "$folder" "has changed just now: run this script again"
    # Close the folder first: in a new tmpfs, every account can create a file that the node would load.
    mode=$(stat -c %a .); chmod go-w .; closed_mode=$(stat -c %a .)
    for name in * .[!.]* ..?*; do
        [ -L "$name" ] || [ -e "$name" ] || continue
        if [ "$mode" != "$closed_mode" ]; then
            chmod "$mode" .
            refuse "$folder" "is open to other accounts, and has files: close it, and check that they are yours"
        fi
        # An operator lock of root may be there, because `up` locks all hosts.
        case $name in {{names_of_disks}}|backup-*|replaced-*|lock|lock.*|audit.ndjson) continue ;; esac
        is_plain_file "$1" || refuse "$folder" "has files of root, but no file $1 of a node: move them away"
    done
    # A former release ran nodes as root. Such a node would use the files of {{user}}.
    if is_plain_file paxos-node.pid && read -r pid rest < paxos-node.pid && [ -O "/proc/$pid" ] && [ "/proc/$pid/cwd" -ef . ]; then
        refuse "$folder" "has a node that runs as root: stop it with the release of paxosctl that has started it"
    fi
    # `-xdev` leaves out FUSE mounts, in which {{user}} can forge owners.
    unsafe=$(find . -xdev -user {{user}} -prune -o \( ! -user root -o -type d \( -perm -020 -o -perm -002 \) -o ! -type d -links +1 \) -print)
    [ -z "$unsafe" ] || refuse "$folder" "has hard links, files of other accounts, or folders that they can write to: correct this"
    # {{user}} can put links into a folder as soon as it owns it. So each folder comes after its files, which
    # `chown -R` of BusyBox does not ensure.
    find . -xdev -user root -print0 -o -prune | LC_ALL=C sort -rz | xargs -0 chown -h "{{user}}:$group"
}

# Gives the folder $1 to {{user}}, with the permissions $2. $3 is a file that shows that the folder is that of a node.
give() {
    case ":$PATH:" in *":$1:"* | *":$1/"*) refuse "$1" "is in the PATH of root: remove it from there" ;; esac
    # On a host without a node, the scripts of paxosctl run as root. They hold this lock, because they need the folders
    # to stay those of root.
    umask 077; exec 5>>/run/paxosctl.lock; umask 022
    flock -w 20 5 || { echo 'error: a script of another paxosctl command still runs on this host: try again later' >&2; exit 1; }
    folder=$1 owner=root link=; enter "$1"
    case $owner in
        root) refuse_link; give_current "$3" ;;
        {{user}}) ;;
        *) refuse "$1" "is in a folder of $owner: log in as $owner if you trust this account" ;;
    esac
    # {{user}} can stop its own processes, so release the lock before they start.
    exec 5>&-; cd /
    [ "$owner" = root ] || as_user mkdir -p "$1"
    as_user test -x "$1/." || refuse "$1" "is in a folder that {{user}} may not enter: allow this"
    as_user chmod "$2" "$1"
}
{{remove_units}}
remove_units {{kept_unit}} {{user}}

# Everybody may read the releases. Only {{user}} may read the data and the keys.
give {{deploy_dir}} 0755 node.toml
give {{data_dir}} 0700 identity

{{units}}
echo 'ready: {{deploy_dir}} and {{data_dir}} belong to {{user}}'
} </dev/null
