//! Collects information that helps to find the cause of a problem. A bundle can be sent to other
//! people. So it contains no data of clients, no private keys, and no passwords or their digests.

use std::time::Duration;

use crate::certificates::hide_private_keys;
use crate::fleet::{Fleet, Member};
use crate::ssh::Output;
use crate::supervisor;

/// Time limit for each item, so that a bad disk does not delay the other items for long.
const ITEM_WITHIN: Duration = Duration::from_secs(5);
const ITEM_BYTES_MAX: u64 = 4 << 20;
/// Maximum length of all items of one host together. A hostile host ignores `ITEM_BYTES_MAX`.
const HOST_BYTES_MAX: usize = 32 << 20;

/// The file name and the shell command of each item. [`script`] defines the shell variables in
/// these commands.
const ITEMS: [(&str, &str); 20] = [
    ("status.json", "$node get /status"),
    ("metrics.txt", "$node get /metrics"),
    ("ready.txt", "$node get /readyz; $node get /healthz; true"),
    ("members.json", "$node admin members"),
    ("trace.log", "cat $(ls -1tr \"$data\"/trace/* | tail -n 3)"),
    ("node.out", "cat \"$d\"/node.out.1 \"$d\"/node.out 2>/dev/null; true"),
    ("node.toml", "cat \"$d\"/node.toml | no_secrets"),
    ("members.toml", "cat \"$d\"/members.toml"),
    ("inventory.toml", "cat \"$d\"/inventory.toml | no_secrets"),
    ("audit.ndjson", "cat \"$d\"/audit.ndjson"),
    ("deploy_dir.txt", "ls -laR \"$d\"; cat \"$d\"/lock 2>/dev/null; true"),
    ("data_dir.txt", "ls -la \"$data\" \"$data\"/journal \"$data\"/snapshots"),
    (
        "disk.txt",
        "df -k \"$d\" \"$data\"; df -i \"$d\" \"$data\"; cat /proc/mounts; cat /proc/diskstats",
    ),
    ("process.txt", "cat /proc/$pid/status /proc/$pid/limits /proc/$pid/io; ls -l /proc/$pid/exe"),
    ("processes.txt", "ps -eo pid,ppid,user,stat,etime,rss,comm 2>/dev/null || ps"),
    (
        "machine.txt",
        "uname -a; cat /etc/os-release /proc/uptime /proc/loadavg /proc/meminfo /proc/pressure/*",
    ),
    ("clock.txt", "date -u; timedatectl 2>/dev/null; chronyc tracking 2>/dev/null; true"),
    ("network.txt", "ip -s address 2>/dev/null; ss -tni 2>/dev/null || cat /proc/net/dev"),
    ("kernel.log", "dmesg | tail -n 500"),
    (
        "unit.txt",
        "units=$(ls /etc/systemd/system \"$HOME\"/.config/systemd/user 2>/dev/null | grep '^paxos-.*service$'); \
     if [ -z \"$units\" ]; then echo 'no systemd unit'; exit 0; fi; \
     systemctl status --no-pager $units; systemctl --user status --no-pager $units; \
     journalctl --no-pager -n 500 $(printf -- '-u %s ' $units); true",
    ),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// Path in the bundle, for example `n1/status.json`.
    pub name: String,
    pub text: String,
    /// Why the item is missing or incomplete. `None` if the item is complete.
    pub problem: Option<String>,
}

impl Item {
    /// Keeps the output of a command only if it fits into `bytes_left`, and subtracts its length.
    fn within(bytes_left: &mut usize, name: String, output: Output) -> Item {
        let Some(left) = bytes_left.checked_sub(output.stdout.len() + output.stderr.len()) else {
            let problem = format!("the host sent more than {} MiB in all", HOST_BYTES_MAX >> 20);
            return Item { name, text: String::new(), problem: Some(problem) };
        };
        *bytes_left = left;
        let failure = || format!("exit status {}: {}", output.status, output.stderr.trim());
        Item { name, problem: (output.status != 0).then(failure), text: output.stdout }
    }
}

pub async fn collect(fleet: &Fleet) -> Vec<Item> {
    let (hosts, _) = fleet.gather(async |member| Ok(collect_one(&member).await)).await;
    hosts.into_iter().flat_map(|(_, items)| items).collect()
}

async fn collect_one(member: &Member) -> Vec<Item> {
    let (mut items, mut bytes_left) = (Vec::new(), HOST_BYTES_MAX);
    for (name, command) in ITEMS {
        let name = format!("{}/{name}", member.host.name);
        let output = member
            .session
            .for_long_output()
            .try_run("read this item", &script(&member.host, command), ITEM_WITHIN)
            .await;
        items.push(match output {
            Ok(mut output) => {
                output.stdout = hide_private_keys(&output.stdout);
                Item::within(&mut bytes_left, name, output)
            }
            Err(error) => Item { name, text: String::new(), problem: Some(error.to_string()) },
        });
    }
    items
}

/// Returns the script that runs `command`. Its function `no_secrets` removes all words of 64 hex
/// digits: the digests of passwords, but also public keys. So do not use it for `members.toml`.
fn script(host: &hosts::Host, command: &str) -> String {
    format!(
        r#"{}no_secrets() {{ sed 's/[0-9a-fA-F]\{{64\}}/(removed)/g'; }}
node="$program -c $d/node.toml"
text=$({command}); status=$?
printf '%s\n' "$text" | tail -c {ITEM_BYTES_MAX}
exit $status
"#,
        supervisor::prelude_with_program(host)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_of_one_host_have_a_common_limit() {
        let output = Output { status: 0, stdout: "abc".to_owned(), stderr: "de".to_owned() };
        let mut bytes_left = 9;
        let items = [(); 2].map(|()| Item::within(&mut bytes_left, String::new(), output.clone()));
        assert_eq!((&*items[0].text, &items[0].problem), ("abc", &None));
        assert!(items[1].text.is_empty() && items[1].problem.is_some());
    }
}
