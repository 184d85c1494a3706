//! The operator's own rules, scrape jobs, remote write settings and dashboards for the monitor.

use serde::{Deserialize, Serialize};

/// The JSON file that holds the [`CustomFiles`], in the monitor's deploy directory.
pub const FILE: &str = "custom-files.json";

/// The files' contents, which may include secrets. `paxosctl` has validated them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CustomFiles {
    pub manifest: Manifest,
    pub prometheus: PrometheusAdditions,
    /// Grafana dashboards, as JSON.
    pub dashboards: Vec<String>,
}

/// Identifies a set of custom files without revealing their contents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Manifest {
    /// A digest of the operator's files. Empty if there are none.
    pub revision: String,
    /// The file names, without their directories.
    pub names: Vec<String>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrometheusAdditions {
    /// Complete rule files.
    pub rule_files: Vec<String>,
    /// Items of the `scrape_configs` list, each as one line of YAML.
    pub scrape_configs: Vec<String>,
    /// Items of the `remote_write` list, each as one line of YAML.
    pub remote_write: Vec<String>,
}

/// What a running monitor has done with its custom files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CustomFilesStatus {
    /// The [`Manifest::revision`] that the monitor has last read.
    pub revision: String,
    /// Why the monitor is running without these files.
    pub problem: Option<String>,
}

impl PrometheusAdditions {
    /// Returns the YAML that continues a configuration whose last key is `scrape_configs`.
    pub fn config_suffix(&self) -> String {
        let list =
            |items: &[String]| String::from_iter(items.iter().map(|it| format!("  - {it}\n")));
        match self.remote_write.is_empty() {
            true => list(&self.scrape_configs),
            false => {
                format!("{}remote_write:\n{}", list(&self.scrape_configs), list(&self.remote_write))
            }
        }
    }
}

/// Removes the input that Prometheus' YAML parser quotes in an error, because it may be a secret. An
/// unknown field keeps its name up to a colon: `password:x` without a space is parsed as a name.
pub fn redact_yaml_error(error: &str) -> String {
    let mut words = Vec::new();
    let unquoted = Vec::from_iter(error.split('`').step_by(2)).join("...");
    for word in unquoted.split_whitespace() {
        words.push(match (words.last().map(String::as_str), word.split_once(':')) {
            (Some("field"), Some((name, _))) => format!("{name}:..."),
            (Some("anchor"), _) => "...".to_owned(),
            _ => word.to_owned(),
        });
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn yaml_error_keeps_no_value() {
        for (error, redacted) in [
            ("line 3: field password:s3cret not found", "line 3: field password:... not found"),
            ("line 3: field pasword not found", "line 3: field pasword not found"),
            ("cannot unmarshal !!str `s3cret` into int", "cannot unmarshal !!str ... into int"),
            ("unknown anchor 's3cret' referenced", "unknown anchor ... referenced"),
        ] {
            assert_eq!(super::redact_yaml_error(error), redacted);
        }
    }
}
