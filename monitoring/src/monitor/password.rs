//! The password that keeps other accounts and web pages out of a monitor's components.
//!
//! Alertmanager accepts silences, Prometheus shows the URLs and headers in the custom files, and
//! Grafana passes requests on to Prometheus. Each of them therefore requires HTTP basic
//! authentication, unless the inventory publishes it with `listen`. The monitor generates the
//! password and keeps it in its data directory, where only its own account can read it.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use api::alertmanager::Alertmanager;
use api::service::ComponentSettings;
use base64::prelude::{BASE64_STANDARD, Engine};
use ring::rand::{SecureRandom, SystemRandom};

use super::{
    File, GRAFANA_CONFIG, GRAFANA_DATA_DIR, GRAFANA_DATA_SOURCES, PROMETHEUS_CONFIG, local_address,
};
use crate::http::{self, Response};

/// The file that holds the password, relative to the monitor's data directory.
pub const FILE: &str = "password";
const USER: &str = "paxos";
const RANDOM_BYTES: usize = 32;
/// The `--web.config.file` of Prometheus and Alertmanager.
const WEB_CONFIG: &str = "web.yml";
/// The `--http.config.file` for `amtool` and `promtool`.
const CLIENT_CONFIG: &str = "client.yml";
/// The lowest cost that bcrypt allows. A random password needs neither a slow hash nor a salt.
const BCRYPT_COST: u32 = 4;

/// Returns whether the component on this address requires the password.
pub fn is_required(listen: SocketAddr) -> bool {
    listen.ip().is_loopback()
}

/// Returns the option that makes Prometheus or Alertmanager require the password, if it should.
pub(super) fn web_option(dir: &Path, listen: SocketAddr) -> Option<String> {
    is_required(listen).then(|| format!("--web.config.file={}", dir.join(WEB_CONFIG).display()))
}

/// Hex digits, so it needs no escaping in a URL or a configuration file.
#[derive(Clone)]
pub struct Password(String);

impl Password {
    /// Parses the contents of [`FILE`].
    pub fn parse(text: &str) -> Option<Password> {
        let is_valid = hex::decode(text).is_ok_and(|bytes| bytes.len() == RANDOM_BYTES);
        is_valid.then(|| Password(text.to_owned()))
    }

    /// Reads the password of the monitor whose data directory is `dir`.
    pub fn read(dir: &Path) -> io::Result<Password> {
        let password = Password::parse(&fs::read_to_string(dir.join(FILE))?);
        password.ok_or(io::ErrorKind::InvalidData.into())
    }

    /// Like [`Password::read`], but generates a password if the file is missing or corrupt.
    pub fn read_or_create(dir: &Path) -> io::Result<Password> {
        match Password::read(dir) {
            Err(error)
                if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => {
            }
            result => return result,
        }
        // Grafana takes the password from its settings only when it creates its database.
        match fs::remove_dir_all(dir.join(GRAFANA_DATA_DIR)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut bytes = [0; RANDOM_BYTES];
        SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("no random numbers"))?;
        super::write(dir, &[File { path: FILE.to_owned(), text: hex::encode(bytes) }])?;
        Password::read(dir)
    }

    fn credentials(&self) -> String {
        format!("{USER}:{}", self.0)
    }

    /// Returns the value for an `Authorization` header.
    pub fn authorization(&self) -> String {
        format!("Basic {}", BASE64_STANDARD.encode(self.credentials()))
    }

    /// Returns the URL of the monitor's own Alertmanager.
    pub fn alertmanager(&self, listen: SocketAddr) -> Alertmanager {
        Alertmanager::with_credentials(listen, self.credentials())
    }

    /// Sends a GET request to the component that listens on `listen`.
    pub async fn get(
        &self,
        listen: SocketAddr,
        path: &str,
        timeout: Duration,
    ) -> io::Result<Response> {
        let authorization = is_required(listen).then(|| self.authorization());
        http::get_authorized(local_address(listen), path, authorization, timeout).await
    }

    /// Extends the output of [`super::render`], so that the components require the password and
    /// send it to each other. `alertmanager` is the address of the monitor's own Alertmanager, if
    /// it is installed.
    pub fn add(
        &self,
        files: &mut Vec<File>,
        settings: &ComponentSettings,
        alertmanager: Option<SocketAddr>,
    ) {
        let password = &self.0;
        let hash = bcrypt::hash_with_salt(password, BCRYPT_COST, [0; 16]).expect("a valid cost");
        let basic_auth = format!("basic_auth: {{username: {USER}, password: '{password}'}}\n");
        files.extend([
            File {
                path: WEB_CONFIG.to_owned(),
                text: format!("basic_auth_users: {{{USER}: '{hash}'}}\n"),
            },
            File { path: CLIENT_CONFIG.to_owned(), text: basic_auth.clone() },
        ]);
        let mut replace = |path: &str, old: &str, new: String| {
            let file = files.iter_mut().find(|file| file.path == path && file.text.contains(old));
            let file = file.unwrap_or_else(|| panic!("{path} no longer contains `{old}`"));
            file.text = file.text.replace(old, &new);
        };
        // This is a separate entry, so that the operator's Alertmanagers never get the password.
        if let Some(address) = alertmanager {
            let list = "  alertmanagers:\n";
            let own = format!("    - static_configs: [{{targets: ['{address}']}}]\n");
            replace(PROMETHEUS_CONFIG, list, format!("{list}{own}      {basic_auth}"));
        }
        if is_required(settings.prometheus) {
            let access = "    access: proxy\n";
            let login = format!(
                "{access}    basicAuth: true\n    basicAuthUser: {USER}\n    \
                 secureJsonData: {{basicAuthPassword: '{password}'}}\n"
            );
            replace(GRAFANA_DATA_SOURCES, access, login);
        }
        if is_required(settings.grafana) {
            let anonymous = "[auth.anonymous]\nenabled = ";
            replace(GRAFANA_CONFIG, &format!("{anonymous}true"), format!("{anonymous}false"));
            // Nobody can guess the password, but wrong guesses would lock the operator out.
            let admin = format!(
                "admin_user = {USER}\nadmin_password = {password}\n\
                 disable_brute_force_login_protection = true"
            );
            replace(GRAFANA_CONFIG, "disable_initial_admin_creation = true", admin);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_is_kept_and_a_new_one_resets_grafana() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, database) = (dir.path(), dir.path().join(GRAFANA_DATA_DIR).join("grafana.db"));
        let first = Password::read_or_create(dir).unwrap().0;
        fs::write(&database, "").unwrap();
        assert_eq!(Password::read_or_create(dir).unwrap().0, first);
        assert!(database.exists());
        // A power failure can leave the file empty.
        fs::write(dir.join(FILE), "").unwrap();
        assert_ne!(Password::read_or_create(dir).unwrap().0, first);
        assert!(!database.exists());
    }
}
