//! Reads the operator's own rules, scrape jobs, remote write settings and dashboards, and converts
//! them to the form that the monitor merges into its configuration.

mod yaml;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use api::custom_files::{CustomFiles, Manifest};
use hosts::{CustomFileKind, Monitor};
use monitoring::monitor::custom::is_reserved;
use monitoring::monitor::grafana::{
    DATA_SOURCE_UID, DETAILS_UID, OVERVIEW_UID, SLOW_DATA_SOURCE_UID,
};
use serde_json::{Value, json};

use self::yaml::Node;
use crate::digest;
use crate::error::{Error, Result};

/// Added to each custom job. Its targets often run on the nodes' hosts, and a compromised host must
/// not be able to forge the series that our rules read.
const DROP_OUR_SERIES: &str = r"{action: drop, source_labels: [__name__], regex: 'paxos_.*|cluster\w*:(paxos_|up:).*|ALERTS'}";

pub(crate) struct LocalFile {
    pub(crate) kind: CustomFileKind,
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

/// The custom files that the monitor should have.
pub(crate) enum Wanted {
    Known(Vec<LocalFile>),
    /// The monitor keeps its files, because this one is not available on this machine.
    Unknown(PathBuf),
}

/// Reads the inventory's custom files. Another operator's machine may not have those that contain
/// secrets, so a missing file is an error only if it is not among the `installed` ones.
pub(crate) fn read(monitor: &Monitor, installed: &Manifest) -> Result<Wanted> {
    let is_installed = |path| installed.names.contains(&file_name(path));
    let (mut files, mut unavailable) = (Vec::new(), None);
    for (kind, path) in &monitor.custom_files {
        match config::text::read(path) {
            Ok(text) => files.push(LocalFile { kind: *kind, path: path.clone(), text }),
            Err(cause)
                if matches!(cause.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied)
                    && is_installed(path) =>
            {
                unavailable = Some(path.clone());
            }
            Err(cause) => {
                return Err(Error::usage(format!("cannot read {}", path.display()))
                    .because(cause)
                    .hint(format!(
                        "check `{}` under [monitoring.host] in the inventory",
                        kind.key()
                    )));
            }
        }
    }
    Ok(unavailable.map_or(Wanted::Known(files), Wanted::Unknown))
}

pub(crate) fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

pub(crate) fn manifest(files: &[LocalFile]) -> Manifest {
    if files.is_empty() {
        return Manifest::default();
    }
    let contents = Vec::from_iter(files.iter().map(|file| (file.kind.key(), &file.text)));
    let contents = serde_json::to_vec(&contents).expect("strings are valid JSON");
    let names = files.iter().map(|file| file_name(&file.path)).collect();
    Manifest { revision: digest::of_bytes(&contents), names }
}

/// Converts the files. Fails if one of them would replace a part of the monitor's own configuration,
/// or of another file. Prometheus' own rules are left to `promtool`.
pub(crate) fn convert(files: &[LocalFile]) -> Result<CustomFiles> {
    let mut merger = Merger::default();
    merger.files.manifest = manifest(files);
    for file in files {
        let result = match file.kind {
            CustomFileKind::Rules => merger.add_rules(&file.text),
            CustomFileKind::ScrapeConfigs => merger.add_jobs(&file.text),
            CustomFileKind::RemoteWrite => merger.add_remote_write(&file.text),
            CustomFileKind::Dashboard => merger.add_dashboard(&file.text),
        };
        result.map_err(|cause| file.error(cause))?;
    }
    Ok(merger.files)
}

impl LocalFile {
    pub(crate) fn error(&self, cause: String) -> Error {
        Error::usage(format!("cannot use {}", self.path.display())).because(cause).hint(format!(
            "fix this file, or remove it from `{}` in the inventory",
            self.kind.key()
        ))
    }
}

#[derive(Default)]
struct Merger {
    files: CustomFiles,
    job_names: BTreeSet<String>,
    dashboard_uids: BTreeSet<String>,
}

impl Merger {
    fn add_rules(&mut self, text: &str) -> Result<(), String> {
        let document = Node::parse(text)?;
        for rule in document.items_of("groups").iter().flat_map(|group| group.items_of("rules")) {
            for key in ["alert", "record"] {
                let Some(name) = rule.text_of(key) else { continue };
                let is_our_metric = key == "record"
                    && (name.starts_with("paxos_") || ["up", "ALERTS"].contains(&name));
                if is_our_metric || is_reserved(key, name) {
                    return Err(format!("the name {name} belongs to the monitor's own rules"));
                }
            }
        }
        self.files.prometheus.rule_files.push(text.to_owned());
        Ok(())
    }

    fn add_jobs(&mut self, text: &str) -> Result<(), String> {
        for mut job in only_list(text, "scrape_configs")? {
            let name = job.text_of("job_name").unwrap_or_default().to_owned();
            let labels = job.items_of("static_configs").iter().filter_map(|it| it.get("labels"));
            let names = labels.filter_map(|labels| labels.text_of("job"));
            if let Some(name) = names.chain([name.as_str()]).find(|it| is_reserved("job_name", it))
            {
                return Err(format!("the job name {name} belongs to the monitor's own jobs"));
            }
            if !self.job_names.insert(name.clone()) {
                return Err(format!("another file also has a job named {name}"));
            }
            job.push_to("metric_relabel_configs", Node::parse(DROP_OUR_SERIES)?);
            self.files.prometheus.scrape_configs.push(job.to_string());
        }
        Ok(())
    }

    fn add_remote_write(&mut self, text: &str) -> Result<(), String> {
        let endpoints = only_list(text, "remote_write")?;
        self.files.prometheus.remote_write.extend(endpoints.iter().map(Node::to_string));
        Ok(())
    }

    fn add_dashboard(&mut self, text: &str) -> Result<(), String> {
        let dashboard: Value =
            serde_json::from_str(text).map_err(|error| format!("it is not JSON: {error}"))?;
        if dashboard["title"].as_str().is_none_or(str::is_empty) {
            return Err("it is not a Grafana dashboard: it has no `title`".to_owned());
        }
        if let Some(uid) = dashboard["uid"].as_str().filter(|uid| !uid.is_empty())
            && ([OVERVIEW_UID, DETAILS_UID].contains(&uid)
                || !self.dashboard_uids.insert(uid.to_owned()))
        {
            return Err(format!("another dashboard has the uid {uid}"));
        }
        let mut dashboard = serde_json::from_str(&resolve_placeholders(text, &dashboard))
            .map_err(|error| format!("it has a placeholder outside a string: {error}"))?;
        use_our_data_sources(&mut dashboard);
        self.files.dashboards.push(dashboard.to_string());
        Ok(())
    }
}

/// Replaces each reference to a Prometheus of another Grafana, whose panels would stay empty. Old
/// dashboards refer to a data source by its name, and do not state its kind.
fn use_our_data_sources(value: &mut Value) {
    if let Some(source) = value.get_mut("datasource")
        && let Some(name) = source["uid"].as_str().or(source.as_str())
        && source["type"].as_str().is_none_or(|kind| kind == "prometheus")
    {
        let is_ours =
            [DATA_SOURCE_UID, SLOW_DATA_SOURCE_UID].contains(&name) || *source == "Prometheus";
        let is_built_in = ["", "default", "grafana", "__expr__"].contains(&name);
        // Variables start with `$` or `[[`, and Grafana's other built-in sources with `-`.
        if !is_ours && !is_built_in && !name.starts_with(['$', '[', '-']) {
            *source = json!({ "type": "prometheus", "uid": SLOW_DATA_SOURCE_UID });
        }
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(use_our_data_sources),
        Value::Object(fields) => fields.values_mut().for_each(use_our_data_sources),
        _ => {}
    }
}

/// Fills in the placeholders of a dashboard that was exported for sharing. Grafana does that only
/// when a dashboard is imported by hand.
fn resolve_placeholders(text: &str, dashboard: &Value) -> String {
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let mut inputs = items(&dashboard["__inputs"]);
    // Some tools remove the list of inputs, but leave the usual placeholder.
    let variables = items(&dashboard["templating"]["list"]);
    if !variables.iter().any(|variable| variable["name"] == "DS_PROMETHEUS") {
        inputs.push(json!({ "name": "DS_PROMETHEUS", "pluginId": "prometheus" }));
    }
    let mut text = text.to_owned();
    for input in inputs {
        let value = match (input["pluginId"].as_str(), &input["value"]) {
            (Some("prometheus"), _) => json!(SLOW_DATA_SOURCE_UID).to_string(),
            (None, constant @ Value::String(_)) => constant.to_string(),
            _ => continue,
        };
        let name = input["name"].as_str().unwrap_or_default();
        // The placeholder is inside a JSON string, so the value keeps its escapes but not its quotes.
        text = text.replace(&format!("${{{name}}}"), &value[1..value.len() - 1]);
    }
    text
}

/// Returns the items of the list `key`, which must be the file's only setting.
fn only_list(text: &str, key: &str) -> Result<Vec<Node>, String> {
    let document = Node::parse(text)?;
    match document.keys().find(|other| *other != key) {
        Some(other) => Err(format!("it may contain only `{key}`, but also has `{other}`")),
        None => Ok(document.items_of(key).to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use CustomFileKind::{Dashboard, RemoteWrite, Rules, ScrapeConfigs};

    use super::*;

    fn file(kind: CustomFileKind, text: &str) -> LocalFile {
        LocalFile { kind, path: "/home/ann/mine".into(), text: text.to_owned() }
    }

    #[test]
    fn file_cannot_replace_our_configuration_or_that_of_another_file() {
        let rule = |rule| format!("groups: [{{name: a, rules: [{{{rule}, expr: '1'}}]}}]");
        for (kind, text, cause) in [
            (Rules, &*rule("alert: PaxosQuorumLost"), "PaxosQuorumLost belongs"),
            (Rules, &rule("record: 'cluster:up:sum'"), "cluster:up:sum belongs"),
            (Rules, &rule("record: paxos_is_leader"), "paxos_is_leader belongs"),
            (ScrapeConfigs, "scrape_configs: [{job_name: paxos-gateway}]", "paxos-gateway belongs"),
            (
                ScrapeConfigs,
                "scrape_configs: [{job_name: a, static_configs: [{labels: {job: paxos}}]}]",
                "paxos belongs",
            ),
            (ScrapeConfigs, "scrape_configs: [{job_name: a}]", "also has a job named a"),
            (ScrapeConfigs, "global: {}", "also has `global`"),
            (RemoteWrite, "remote_write: []\nalerting: {}", "also has `alerting`"),
            (RemoteWrite, "remote_write: []\n---\nremote_write: []", "several YAML documents"),
            (Dashboard, "{", "not JSON"),
            (Dashboard, r#"{"dashboard": {"title": "a"}}"#, "no `title`"),
            (Dashboard, r#"{"title": "a", "uid": "paxos-cluster"}"#, "uid paxos-cluster"),
            (Dashboard, r#"{"title": "a", "uid": "a"}"#, "uid a"),
        ] {
            let error =
                convert(&[file(kind, text), file(kind, text)]).err().expect(text).to_string();
            assert!(error.contains("/home/ann/mine") && error.contains(cause), "{error}");
        }
        assert!(convert(&[file(Rules, &rule("alert: PaxosQueueIsLong"))]).is_ok());
    }

    #[test]
    fn job_keeps_its_own_relabeling_and_drops_our_series() {
        let text = "scrape_configs:\n- job_name: a\n  metric_relabel_configs: [{action: keep}]";
        let jobs = convert(&[file(ScrapeConfigs, text)]).unwrap().prometheus.scrape_configs;
        let start =
            r#"{"job_name": a, "metric_relabel_configs": [{"action": keep}, {"action": drop, "#;
        assert!(jobs[0].starts_with(start), "{jobs:?}");
    }

    #[test]
    fn data_source_of_another_grafana_is_replaced() {
        let converted = |source: &Value| {
            let panels = json!([{ "panels": [{ "targets": [{ "datasource": source }] }] }]);
            let text = json!({ "title": "a", "panels": panels }).to_string();
            let dashboard: Value =
                serde_json::from_str(&convert(&[file(Dashboard, &text)])?.dashboards[0]).unwrap();
            Ok::<_, Error>(dashboard["panels"][0]["panels"][0]["targets"][0]["datasource"].clone())
        };
        for foreign in [json!({ "type": "prometheus", "uid": "P1809F7" }), json!("Thanos")] {
            assert_eq!(converted(&foreign).unwrap()["uid"], SLOW_DATA_SOURCE_UID);
        }
        for kept in [
            json!({ "type": "prometheus", "uid": "${source}" }),
            json!({ "type": "prometheus", "uid": DATA_SOURCE_UID }),
            json!({ "type": "grafana", "uid": "-- Grafana --" }),
            json!({ "type": "loki", "uid": "x" }),
            json!(null),
        ] {
            assert_eq!(converted(&kept).unwrap(), kept);
        }
    }

    #[test]
    fn placeholders_of_an_exported_dashboard_are_resolved() {
        let constant = json!({ "name": "VAR", "type": "constant", "value": "a\"b" });
        let variable = json!({ "name": "DS_PROMETHEUS", "type": "datasource" });
        for (inputs, variables, placeholder, value) in [
            (
                json!([{ "name": "DS", "pluginId": "prometheus" }]),
                json!([]),
                "${DS}",
                SLOW_DATA_SOURCE_UID,
            ),
            (json!([constant]), json!([]), "${VAR}", "a\"b"),
            (json!([]), json!([]), "${DS_PROMETHEUS}", SLOW_DATA_SOURCE_UID),
            (json!([]), json!([variable]), "${DS_PROMETHEUS}", "${DS_PROMETHEUS}"),
        ] {
            let text = json!({
                "title": "a", "__inputs": inputs, "templating": { "list": variables }, "x": placeholder,
            });
            let dashboards = convert(&[file(Dashboard, &text.to_string())]).unwrap().dashboards;
            assert_eq!(
                serde_json::from_str::<Value>(&dashboards[0]).unwrap()["x"],
                value,
                "{text}"
            );
        }
    }
}
