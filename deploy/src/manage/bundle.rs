//! Collects a support bundle of diagnostic information. Bundles are meant to be shared, so they
//! contain no client data, private keys, passwords or password digests.

use paxos_host::bundle::ITEMS;
use paxos_host::protocol::{Output, ReadItem};

use crate::artifacts::certificates::hide_private_keys;
use crate::remote::fleet::{Fleet, Member};

/// Maximum total size of one host's bundle items. It is enforced here because a compromised host
/// could ignore the per-item limit.
const HOST_BYTES_MAX: usize = 32 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// Path in the bundle, for example `n1/status.json`.
    pub name: String,
    pub text: String,
    /// Why the item is missing or incomplete. `None` if the item is complete.
    pub problem: Option<String>,
}

impl Item {
    /// Builds a bundle item from a diagnostic command's output. Keeps the output only if it fits in
    /// `bytes_left`, and deducts its length from that budget.
    fn within_budget(bytes_left: &mut usize, name: String, output: Output) -> Item {
        let Some(left) = bytes_left.checked_sub(output.stdout.len() + output.stderr.len()) else {
            let problem = format!("the host sent more than {} MiB in total", HOST_BYTES_MAX >> 20);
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

/// Reads all bundle items from one host. An item that cannot be read contains the error instead of
/// its contents.
async fn collect_one(member: &Member) -> Vec<Item> {
    let (mut items, mut bytes_left) = (Vec::new(), HOST_BYTES_MAX);
    for (file, _) in ITEMS {
        let name = format!("{}/{file}", member.host.name);
        items.push(match member.call("read this item", ReadItem(file.to_owned())).await {
            Ok(mut output) => {
                output.stdout = hide_private_keys(&output.stdout);
                Item::within_budget(&mut bytes_left, name, output)
            }
            Err(error) => Item { name, text: String::new(), problem: Some(error.to_string()) },
        });
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_from_one_host_share_a_size_limit() {
        let output = Output { status: 0, stdout: "abc".to_owned(), stderr: "de".to_owned() };
        let mut bytes_left = 9;
        let items =
            [(); 2].map(|()| Item::within_budget(&mut bytes_left, String::new(), output.clone()));
        assert_eq!((&*items[0].text, &items[0].problem), ("abc", &None));
        assert!(items[1].text.is_empty() && items[1].problem.is_some());
    }
}
