use std::path::{Path, PathBuf};

use deploy::protocol::Bootstrap;
use deploy::remote::fleet::Member;
use deploy::remote::ssh::{Destination, Privileges};
use hosts::Host;

use crate::cluster;
use crate::error::file_error;
use crate::error::{Error, Result};
use crate::job::Context;

/// Prepare hosts for use with a non-root ssh login.
///
/// You need this only if the ssh login in the inventory is not root and cannot use sudo. The
/// command logs in once as an administrator. It creates the `ssh.user` account, makes it the owner
/// of the deploy and data directories, and allows it to start the node at boot. The node then runs
/// under this account.
///
/// Example: paxosctl bootstrap --as root --key ~/.ssh/id_ed25519.pub
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Administrator account to log in as: root, or an account that can use sudo.
    #[arg(long = "as", value_name = "LOGIN", default_value = "root")]
    administrator: String,
    /// Public ssh key to authorize for the node's account. Can be repeated.
    #[arg(long, value_name = "FILE")]
    key: Vec<PathBuf>,
}

/// Logs in to each selected host as the administrator and sets up the node's account.
pub async fn run(args: Args, context: &Context) -> Result<()> {
    let inventory = cluster::load_inventory(context)?;
    let hosts = cluster::select_all(context, &inventory)?;
    let keys = args.key.iter().map(|path| read_public_key(path)).collect::<Result<Vec<_>>>()?;
    for host in &hosts {
        let (account, deploy, data) =
            (node_account(host)?, host.deploy_dir.display(), host.data_dir.display());
        context.ui.data(format!(
            "+ {}  make the account {account} the owner of {deploy} and {data}",
            host.name
        ));
    }
    if context.global.dry_run {
        context.ui.say("dry run: nothing was changed");
        return Ok(());
    }
    let as_administrator = |host: &Host| {
        let mut as_administrator =
            Destination { privileges: Privileges::Login, ..Destination::of(&inventory, host) };
        as_administrator.ssh.user = Some(args.administrator.clone());
        as_administrator.ssh.sudo = Some(true);
        as_administrator
    };
    let fleet = deploy::remote::fleet::connect(
        &hosts,
        cluster::max_parallel(context, &inventory),
        as_administrator,
    )
    .await;
    let prepare = async |member: Member| {
        let account = node_account(&member.host)?.to_owned();
        member.call("prepare the host", Bootstrap { account, keys: keys.clone() }).await
    };
    let (prepared, errors) = fleet.gather(prepare).await;
    for (member, ()) in prepared {
        context.ui.step(&member.host.name, "ready");
    }
    Error::merge([fleet.unreachable, errors].concat())
}

fn node_account(host: &Host) -> Result<&str> {
    host.ssh.user.as_deref().filter(|user| *user != "root").ok_or_else(|| {
        Error::usage("the inventory does not specify an account for the node").on(&*host.name).hint(
            "set `ssh.user` to the account name. A root login does not need `bootstrap`, because \
             `paxosctl up` prepares the host",
        )
    })
}

/// Reads a file that contains one public ssh key. Rejects a private key, because the content is
/// sent to the hosts.
fn read_public_key(path: &Path) -> Result<String> {
    let action = "read the public key";
    let text = config::text::read(path).map_err(file_error(action, path))?;
    let line = text.trim();
    if line.contains("PRIVATE KEY") || line.contains('\n') || !line.contains(' ') {
        let error = file_error(action, path)("the file must contain one line with a public key");
        return Err(error.hint(format!("the public key may be in {}.pub", path.display())));
    }
    Ok(format!("{line}\n"))
}
