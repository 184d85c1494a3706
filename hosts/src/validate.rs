//! Validates the strings in an inventory. Some of them end up in ssh arguments, unit files or shell
//! commands. An inventory may come from an untrusted source, and an address such as
//! `-oProxyCommand=…` would run arbitrary commands. Therefore only safe characters are allowed, and
//! no string may start with `-`.

use std::net::{IpAddr, Ipv6Addr};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use config::validate::{Parsed, name};

use crate::ssh_address::SshAddress;

/// Accepts names that match `^[a-z][a-z0-9-]{0,30}$`.
pub fn cluster_name(text: &str) -> Parsed<String> {
    let rule = "a cluster name must be a lowercase letter followed by up to 30 lowercase letters, digits \
         or `-`";
    let rest = |byte: u8| is_lower_or_digit(byte) || byte == b'-';
    name(text, 31, |byte| byte.is_ascii_lowercase(), rest, rule)
}

/// Accepts names that match `^[a-z0-9][a-z0-9.-]{0,62}$`.
pub(crate) fn host_name(text: &str) -> Parsed<String> {
    let rule = "a host name must consist of up to 63 lowercase letters, digits, `.` or `-`, and start \
         with a letter or digit";
    let rest = |byte: u8| is_lower_or_digit(byte) || b".-".contains(&byte);
    name(text, 63, is_lower_or_digit, rest, rule)
}

/// Checks an IP address, a host name, or an alias in the ssh configuration.
pub(crate) fn address(text: &str) -> Parsed<String> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        return if ip.is_unspecified() {
            Err(format!("{text} is the wildcard address, which cannot be connected to"))
        } else {
            Ok(text.to_owned())
        };
    }
    // Reject nonstandard numeric addresses. ssh and other tools parse `10.0.0.013` as octal, and
    // `10.1` as `10.0.0.1`, so they could connect to a machine that the operator did not intend.
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let is_hex = |part: &str| part.starts_with("0x") || part.starts_with("0X");
    if text.contains('.') && text.split('.').all(|part| is_number(part) || is_hex(part)) {
        return Err(format!(
            "{text} is not an IP address: write four decimal numbers from 0 to 255, without leading \
             zeros"
        ));
    }
    let rule = if text.starts_with('-') {
        "an address must not start with `-`: ssh would parse it as an option"
    } else if text.contains('@') {
        "an address must not contain a user name: write ssh = { user = \"…\" }"
    } else if text.starts_with('[') && text.trim_matches(['[', ']']).parse::<Ipv6Addr>().is_ok() {
        "write an IPv6 address without brackets"
    } else if text.contains(':') {
        "an address must not contain a port: write ssh = { port = … }, client_port, \
         peer_port or http_port"
    } else {
        "write an IP address, or a name of letters, digits, `.`, `_` and `-` that starts with a \
         letter, digit or `_`"
    };
    let first = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    name(text, 253, first, is_word_byte, rule)
}

/// Accepts names that match `^[A-Za-z0-9_][A-Za-z0-9._@-]{0,254}$`, which includes those of
/// directory services.
pub(crate) fn login(text: &str) -> Parsed<String> {
    let first = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let rule = "a login name must consist of letters, digits, `.`, `_`, `@` or `-`, and start with a \
         letter, a digit or `_`";
    name(text, 255, first, |byte| is_word_byte(byte) || byte == b'@', rule)
}

/// Checks a jump host, and returns it in the form that ssh needs.
pub(crate) fn jump(text: &str) -> Parsed<String> {
    let parts = SshAddress::parse(text)?;
    parts.user.map(login).transpose()?;
    address(parts.address)?;
    Ok(parts.to_string())
}

/// Validates a directory path on a host. The path must not need quoting in unit files and crontabs.
/// System directories are not allowed, because `destroy` deletes files in the directory.
pub fn host_dir(text: &str) -> Parsed<PathBuf> {
    const SYSTEM_DIRS: &str = "/ /home /lib /lib64 /media /mnt /opt /root /run /srv /tmp /usr /usr/bin \
                          /usr/lib /usr/local /usr/local/bin /usr/local/etc /usr/local/lib \
                          /usr/local/sbin /usr/sbin /var /var/lib /var/log /var/tmp";
    let path = Path::new(text);
    let clean: PathBuf = path.components().collect();
    let system_trees = ["/proc", "/sys", "/dev", "/bin", "/sbin", "/boot", "/etc"];
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/._+@-".contains(&byte);
    let rule = if !path.is_absolute() {
        "the directory must be an absolute path, because a relative path depends on the login user"
    } else if !text.bytes().all(is_allowed) {
        "the path may contain only letters, digits and `/._+@-`, because other characters have a \
         special meaning in shell scripts and unit files"
    } else if path.components().any(|part| part == Component::ParentDir) {
        "the path must not contain `..`"
    } else if SYSTEM_DIRS.split(' ').any(|directory| Path::new(directory) == clean)
        || system_trees.iter().any(|directory| clean.starts_with(directory))
    {
        "this is a system directory: choose a dedicated directory"
    } else {
        return Ok(clean);
    };
    Err(rule.to_owned())
}

fn is_lower_or_digit(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit()
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-".contains(&byte)
}

/// Parses a retention time in Prometheus' notation. Shorter units are rejected, because `6m` would
/// delete all samples older than six minutes, not six months.
pub(crate) fn retention(text: &str) -> Parsed<Duration> {
    let hours = [('h', 1), ('d', 24), ('w', 7 * 24), ('y', 365 * 24)].into_iter().find_map(
        |(unit, hours)| {
            let count: u16 = text.strip_suffix(unit)?.parse().ok()?;
            Some(u64::from(count) * hours).filter(|hours| (1..=100 * 365 * 24).contains(hours))
        },
    );
    let hours =
        hours.ok_or("write a number of hours, days, weeks or years, such as `90d` or `1y`")?;
    Ok(Duration::from_secs(hours * 3_600))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_that_ssh_could_misinterpret_are_rejected() {
        for text in [
            "-oProxyCommand=touch x",
            "-l",
            "--",
            "-",
            "",
            " n1",
            "n1;id",
            "$(id)",
            "a b",
            "a\nb",
            "`id`",
            "ssh://h",
            "h:22",
            "ops@h",
            "[::1]",
            "0.0.0.0",
            "::",
            "10.231.5.013",
            "10.1",
            "0x7f.1",
            "10.0.0.256",
        ] {
            assert!(address(text).is_err(), "{text:?} was accepted as an address");
        }
        for text in ["-oProxyCommand=x", "root ", "@b", "a:b", "$USER", ""] {
            assert!(login(text).is_err(), "{text:?} was accepted as a login name");
        }
        for text in ["-W", "ops@-oProxyCommand=x", "-o@h", "h:0", "h:70000", "h:x", "a,b", ""] {
            assert!(jump(text).is_err(), "{text:?} was accepted as a jump host");
        }
    }

    #[test]
    fn ordinary_addresses_are_accepted() {
        for text in ["10.0.0.11", "::1", "fd00::2", "n1", "1.db", "db-1.example.org", "my_alias"] {
            assert_eq!(address(text).as_deref(), Ok(text));
        }
        for text in ["bastion", "ops@bastion", "ops@bastion:8022", "10.0.0.1:22", "[fd00::2]:22"] {
            assert_eq!(jump(text).as_deref(), Ok(text));
        }
        assert!(login("ann@corp.test").is_ok() && jump("ann@corp.test@bastion").is_ok());
        // ssh rejects an IPv6 jump host without brackets.
        assert_eq!(jump("ops@fd00::2").as_deref(), Ok("ops@[fd00::2]"));
    }

    #[test]
    fn pitfall_97_a_mistyped_path_cannot_name_a_system_directory() {
        for text in [
            "/",
            "/etc",
            "/etc/systemd/system/cron.service.d",
            "/var/lib/",
            "/usr//local",
            "/opt/.",
            "/proc/1",
            "/opt/../etc",
            "opt/paxos",
            "~/paxos",
            "/opt/pa xos",
            "/opt/%h",
        ] {
            assert!(host_dir(text).is_err(), "{text:?} was accepted");
        }
        assert_eq!(host_dir("/opt//paxos/"), Ok(PathBuf::from("/opt/paxos")));
    }

    #[test]
    fn retention_has_no_unit_that_could_be_taken_for_months() {
        assert_eq!(retention("2w"), Ok(Duration::from_secs(14 * 86_400)));
        for text in ["90", "6m", "1ms", "0d", "999y"] {
            assert!(retention(text).is_err(), "{text}");
        }
    }
}
