//! Adds the operator's own files to the monitor's configuration.

use std::path::Path;
use std::{fs, io};

use api::custom_files::CustomFiles;

use super::{FILES, File, PROMETHEUS_CONFIG};

const RULES_DIR: &str = "prometheus/custom";
pub(super) const DASHBOARDS_DIR: &str = "grafana/custom";
const OWN_RULES: &str = "  - rules/*.yml\n";

/// Extends the output of [`super::render`].
pub fn add(files: &mut Vec<File>, custom: &CustomFiles) {
    let mut rule_list = OWN_RULES.to_owned();
    for (index, text) in custom.prometheus.rule_files.iter().enumerate() {
        rule_list += &format!("  - custom/{index}.yml\n");
        files.push(File { path: format!("{RULES_DIR}/{index}.yml"), text: text.clone() });
    }
    for (index, text) in custom.dashboards.iter().enumerate() {
        files.push(File { path: format!("{DASHBOARDS_DIR}/{index}.json"), text: text.clone() });
    }
    let config = files.iter_mut().find(|file| file.path == PROMETHEUS_CONFIG);
    let config = config.expect("the files come from `render`");
    config.text = config.text.replace(OWN_RULES, &rule_list) + &custom.prometheus.config_suffix();
}

/// Deletes the custom files in `dir` that are not among `files`.
pub fn remove_unused(dir: &Path, files: &[File]) -> io::Result<()> {
    for directory in [RULES_DIR, DASHBOARDS_DIR] {
        for entry in fs::read_dir(dir.join(directory)).into_iter().flatten() {
            let path = entry?.path();
            if !files.iter().any(|file| dir.join(&file.path) == path) {
                fs::remove_file(path)?;
            }
        }
    }
    Ok(())
}

/// Returns whether one of the monitor's own jobs or rules has this `job_name`, `alert` or `record`.
pub fn is_reserved(key: &str, name: &str) -> bool {
    let definition = format!("- {key}: {name}\n");
    FILES.iter().any(|(_, text)| text.contains(&definition))
}
