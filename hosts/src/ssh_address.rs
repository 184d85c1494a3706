//! Parses the address of an ssh server: `[USER@]HOST[:PORT]`.

use std::fmt;

use config::validate::Parsed;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SshAddress<'a> {
    pub user: Option<&'a str>,
    /// IPv6 addresses are stored without brackets.
    pub address: &'a str,
    pub port: Option<u16>,
}

impl SshAddress<'_> {
    /// Parses `[USER@]HOST[:PORT]`.
    /// The caller must validate the characters in the user name and the address.
    pub fn parse(text: &str) -> Parsed<SshAddress<'_>> {
        // Split at the last `@`, because the user name may also contain one.
        let (user, rest) = match text.rsplit_once('@') {
            Some((user, rest)) => (Some(user), rest),
            None => (None, text),
        };
        // An IPv6 address contains several colons. If a port follows, the address is in brackets.
        let (address, port) = if let Some(rest) = rest.strip_prefix('[') {
            let (address, after) =
                rest.split_once(']').ok_or("`]` is missing after the address")?;
            match after.strip_prefix(':') {
                None if !after.is_empty() => {
                    return Err("only `:PORT` may follow `]`".to_owned());
                }
                port => (address, port),
            }
        } else {
            match rest.split_once(':') {
                Some((address, port)) if !port.contains(':') => (address, Some(port)),
                _ => (rest, None),
            }
        };
        if user == Some("") {
            return Err("the user name is missing before `@`".to_owned());
        }
        if address.is_empty() {
            return Err("the host address is missing".to_owned());
        }
        Ok(SshAddress { user, address, port: port.map(parse_port).transpose()? })
    }
}

fn parse_port(text: &str) -> Parsed<u16> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    let port = text.parse().ok().filter(|port| is_number && *port > 0);
    port.ok_or_else(|| "the port must be a number from 1 to 65535".to_owned())
}

/// Formats the address in ssh's jump host syntax, which requires brackets around an IPv6 address.
impl fmt::Display for SshAddress<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SshAddress { user, address, port } = self;
        if let Some(user) = user {
            write!(f, "{user}@")?;
        }
        if address.contains(':') {
            write!(f, "[{address}]")?;
        } else {
            f.write_str(address)?;
        }
        port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_split_into_its_parts() {
        let check = |text: &str, user, address, port| {
            assert_eq!(SshAddress::parse(text), Ok(SshAddress { user, address, port }), "{text}");
        };
        check("h1", None, "h1", None);
        check("ops@10.0.0.12:8022", Some("ops"), "10.0.0.12", Some(8022));
        check("ops@corp.example@h1", Some("ops@corp.example"), "h1", None);
        check("fd77::1", None, "fd77::1", None);
        check("[fd77::1]", None, "fd77::1", None);
        check("root@[fd77::1]:22", Some("root"), "fd77::1", Some(22));
    }

    #[test]
    fn malformed_address_is_rejected() {
        let check = |text: &str, word: &str| {
            let error = SshAddress::parse(text).unwrap_err();
            assert!(error.contains(word), "{text:?}: {error}");
        };
        check("[fd77::1]garbage:22", "only `:PORT` may follow");
        check("[fd77::1]22", "only `:PORT` may follow");
        check("[fd77::1:22", "`]` is missing");
        check("@h1", "user name is missing");
        check("ops@", "host address is missing");
        check("ops@:22", "host address is missing");
        for port in ["0", "70000", "x", "", "+22", " 22", "22 "] {
            check(&format!("h1:{port}"), "the port must be a number");
            check(&format!("[fd77::1]:{port}"), "the port must be a number");
        }
    }
}
