use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::format::size;
use deploy::manage::bundle::Bundle;
use deploy::protocol::Output;
use deploy::remote::route::{Port, Routes};
use hosts::Host;
use serde_json::json;

use crate::cluster;
use crate::error::Result;
use crate::error::file_error;
use crate::files::backup_file;
use crate::job::Context;

/// Collect status, metrics, logs, settings and host details from all nodes into one archive.
///
/// The archive includes only values that are known to be harmless, such as numbers, addresses,
/// directories and the names of hosts and accounts. All others are replaced by `<hidden>`.
///
/// Unreachable hosts do not stop the command: PROBLEMS.txt in the archive lists everything that is
/// missing.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Archive file to write [default: a file in the current directory].
    file: Option<PathBuf>,
}

const HTTP_TIMEOUT: Duration = Duration::from_secs(3);

/// Collects the files from the selected hosts and writes them to a new tar archive.
pub async fn run(Args { file }: Args, context: &Context) -> Result<()> {
    let inventory = cluster::load_inventory(context)?;
    let hosts = cluster::select(context, &inventory)?;
    let stamp = backup_file::timestamp();
    let directory = format!("{}-debug-{stamp}", inventory.cluster.name);
    let path = file.unwrap_or_else(|| PathBuf::from(format!("{directory}.tar")));
    let fleet = cluster::connect_selected(context, &inventory).await?;
    let mut bundle = Bundle::new(&inventory);
    bundle.collect(&fleet).await;
    let hosts_without_ssh = hosts.iter().filter(|host| fleet.member(host.id).is_none());
    let routes = Routes::find(&inventory, Port::Http).await;
    for host in hosts_without_ssh {
        add_endpoints(&mut bundle, host, &routes).await;
    }
    // The operator also gets the causes and hints of ssh errors, which the archive omits.
    let ssh_errors = fleet.unreachable.iter().map(|error| context.ui.describe(error));
    let item_problems = bundle.problems()[fleet.unreachable.len()..].iter().cloned();
    let problems = Vec::from_iter(ssh_errors.chain(item_problems));
    let files = bundle.into_files();
    let archive = tar(&directory, &files).map_err(file_error("write", &path))?;
    // Make the archive readable only by this user, because it describes the machines in detail.
    let created = File::options().write(true).create_new(true).mode(0o600).open(&path);
    let written = created.and_then(|mut file| file.write_all(&archive));
    written.map_err(file_error("write", &path))?;
    let (count, bytes) = (files.len(), archive.len());
    let json = json!({ "file": path, "items": count, "bytes": bytes, "problems": problems });
    if context.print_json(json) {
        return Ok(());
    }
    context.ui.data(path.display().to_string());
    context.ui.say(format!(
        "saved {count} files from {} hosts, {}; PROBLEMS.txt lists {} missing or incomplete items",
        hosts.len(),
        size(bytes as u64),
        problems.len()
    ));
    Ok(())
}

/// Adds a node's status and metrics, fetched over HTTP. Used for hosts that are unreachable by ssh.
async fn add_endpoints(bundle: &mut Bundle<'_>, host: &Host, routes: &Routes) {
    for (file, endpoint) in [("status.json", "/status"), ("metrics.txt", "/metrics")] {
        let output = match monitoring::http::get(&routes.to(host), endpoint, HTTP_TIMEOUT).await {
            Ok(response) if response.code == 200 => {
                Ok(Output { stdout: response.text, ..Output::default() })
            }
            Ok(response) => Err(format!("the node responded with HTTP {}", response.code)),
            Err(error) => Err(error.to_string()),
        };
        bundle.add(host, file, output);
    }
}

/// Returns a tar archive with the `files` (path and contents) under `directory`. The files are readable only by
/// their owner.
fn tar(directory: &str, files: &[(String, String)]) -> io::Result<Vec<u8>> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let mut archive = tar::Builder::new(Vec::new());
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(now);
        header.set_size(text.len() as u64);
        archive.append_data(&mut header, format!("{directory}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn archive_can_be_read_by_tar() {
        // Test a name that does not fit in the 100-byte name field of a tar header.
        let long_name = "b".repeat(120);
        let items = [("n1/a.txt".to_owned(), "x".repeat(513)), (long_name.clone(), String::new())];
        let mut command = Command::new("tar");
        command.args(["-tvf", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut tar_process = command.spawn().unwrap();
        tar_process.stdin.take().unwrap().write_all(&tar("demo-debug", &items).unwrap()).unwrap();
        let output = tar_process.wait_with_output().unwrap();
        let listed = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success(), "{listed}");
        assert!(listed.contains(" 513 ") && listed.contains("demo-debug/n1/a.txt"), "{listed}");
        assert!(listed.contains(&format!("demo-debug/{long_name}\n")), "{listed}");
    }
}
