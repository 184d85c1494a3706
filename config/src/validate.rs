//! Parsers for single values. Each error message describes the expected format, and does not quote
//! a value that could be a secret.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use ipnet::IpNet;

pub type Parsed<T> = Result<T, String>;

pub fn text(text: &str) -> Parsed<String> {
    Ok(text.to_owned())
}

fn accept(text: &str, is_valid: bool, rule: impl Into<String>) -> Parsed<String> {
    if is_valid { Ok(text.to_owned()) } else { Err(rule.into()) }
}

/// Validates a name. `first` checks its first byte and `rest` checks the others. `rule` is the
/// error message.
pub fn name(
    text: &str,
    bytes_max: usize,
    first: impl Fn(u8) -> bool,
    rest: impl Fn(u8) -> bool,
    rule: &str,
) -> Parsed<String> {
    let mut bytes = text.bytes();
    let is_valid = bytes.next().is_some_and(first) && bytes.all(rest) && text.len() <= bytes_max;
    accept(text, is_valid, rule)
}

/// Accepts the name of a node, a user or a label.
pub fn word(text: &str) -> Parsed<String> {
    let rule = "use up to 63 letters, digits, `.`, `_` or `-`, starting with a letter or digit";
    let rest = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    name(text, 63, |byte| byte.is_ascii_alphanumeric(), rest, rule)
}

pub fn hex(digits: usize) -> impl Fn(&str) -> Parsed<String> {
    move |text| {
        let is_hex = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let is_valid = is_hex && text.len() == digits;
        accept(text, is_valid, format!("use {digits} lowercase hex digits"))
    }
}

pub fn uuid(text: &str) -> Parsed<String> {
    hex(32)(&text.replace('-', "")).map(|_| text.to_owned())
}

pub fn absolute_path(text: &str) -> Parsed<PathBuf> {
    let rule = "use an absolute path, starting with `/`";
    accept(text, text.starts_with('/'), rule).map(PathBuf::from)
}

pub fn socket_address(text: &str) -> Parsed<SocketAddr> {
    match text.parse::<SocketAddr>() {
        Ok(address) if address.port() > 0 => Ok(address),
        Ok(_) => Err("port 0 is not allowed: use a port from 1 to 65535".to_owned()),
        Err(_) => Err("use an IP address and a port, such as \"127.0.0.1:6379\"".to_owned()),
    }
}

/// Accepts a node address as `host:port`, where the host may be a DNS name.
pub fn endpoint(text: &str) -> Parsed<String> {
    let is_valid = text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && !host.starts_with('-')
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:[]".contains(&byte))
            && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    accept(text, is_valid, "use a host and a port, such as \"10.0.0.11:7380\"")
}

/// Parses a duration such as `250ms`, `1.5s`, `2m`, `1d` or `4h12m`. A day is 24 hours.
pub fn duration(text: &str) -> Parsed<Duration> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let (mut seconds, mut rest) = (0.0, text);
    loop {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c)).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let value: f64 = number.parse().map_err(|_| "use a number and a unit, such as `30s`")?;
        seconds += match unit {
            "ms" => value / 1_000.0,
            "s" => value,
            "m" => value * 60.0,
            "h" => value * 3_600.0,
            "d" => value * 86_400.0,
            "" => return Err(format!("`{number}` has no unit: use `{text}s` or `{text}m`")),
            _ => return Err("unknown unit: use ms, s, m, h or d".to_owned()),
        };
        if after.is_empty() {
            break;
        }
        rest = after;
    }
    match Duration::try_from_secs_f64(seconds) {
        Ok(Duration::ZERO) => Err("a duration must be greater than zero".to_owned()),
        Ok(duration) => Ok(duration),
        Err(error) => Err(error.to_string()),
    }
}

/// Parses a size such as `512M`, `4GiB` or `1.5 GiB`. The units are powers of 1024, as in systemd.
pub fn size(text: &str) -> Parsed<u64> {
    /// A smaller number without a unit was probably not meant as bytes.
    const BARE_BYTES_MIN: f64 = (4 << 20) as f64;
    let unit_at = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (digits, unit) = text.split_at(unit_at);
    let rule = "use a size such as \"512M\" or \"4GiB\"";
    let number: f64 = digits.parse().map_err(|_| rule)?;
    let unit = unit.trim().to_ascii_uppercase();
    let (prefix, rest) = unit.split_at_checked(1).unwrap_or_default();
    let power = ["K", "M", "G", "T"].iter().position(|known| *known == prefix);
    let bytes = match (power, rest) {
        (Some(power), "" | "I" | "IB") => number * 1024_f64.powi(power as i32 + 1),
        (Some(_), "B") => {
            return Err(format!("{unit} may be a power of 1000 or of 1024: write {prefix}iB"));
        }
        _ if unit.is_empty() && number < BARE_BYTES_MIN => {
            return Err(format!("the number has no unit: {rule}"));
        }
        _ if unit.is_empty() || unit == "B" => number,
        _ => return Err(rule.to_owned()),
    };
    if (1.0..u64::MAX as f64).contains(&bytes) { Ok(bytes as u64) } else { Err(rule.to_owned()) }
}

/// A network such as `10.0.0.0/8` or `fd00::/8`, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cidr(IpNet);

impl FromStr for Cidr {
    type Err = String;

    fn from_str(text: &str) -> Parsed<Cidr> {
        let error = |reason| {
            format!(
                "invalid network: {reason}; use an address and a prefix, for example 10.0.0.0/8"
            )
        };
        // `IpNet` has a parser too, but it needs a prefix, and does not say which part is invalid.
        let parts = text.split_once('/');
        let address = parts.map_or(text, |(address, _)| address);
        let address: IpAddr = address.parse().map_err(|_| error("not an IP address"))?;
        let Some((_, bits)) = parts else { return Ok(Cidr(address.into())) };
        let bits = bits.parse().map_err(|_| error("the prefix is not a number"))?;
        let network = IpNet::new(address, bits);
        network.map(Cidr).map_err(|_| error("the prefix is longer than the address"))
    }
}

impl Cidr {
    /// An IPv4-mapped IPv6 address counts as its IPv4 address.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

pub fn cidr(text: &str) -> Parsed<String> {
    text.parse::<Cidr>().map(|_| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_a_unit() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("1.5m"), Ok(Duration::from_secs(90)));
        assert_eq!(duration("2m"), Ok(Duration::from_secs(120)));
        assert!(duration("30").unwrap_err().contains("no unit"));
        assert!(duration("3w").unwrap_err().contains("unknown unit"));
        for text in ["5", "s", "5 s", "0s", "1.5.2s", "-1s", "99999999999999999999s"] {
            assert!(duration(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn days_and_the_compound_durations_that_paxosctl_prints_are_accepted() {
        for (text, seconds) in [
            ("1d", 86_400),
            ("0.5d", 43_200),
            ("2d2h", 180_000),
            ("1d0h", 86_400),
            ("4h12m", 15_120),
            ("1m0s", 60),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "d", "0d0h", "1h30", "1h 30m", "1h-30m", "1hm", "2026-01-02T03:04:05Z"] {
            assert!(duration(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn sizes_are_powers_of_1024() {
        for text in ["4G", "4g", "4Gi", "4GiB", "4.0 GiB", "4096M", "4294967296"] {
            assert_eq!(size(text), Ok(4 << 30), "{text}");
        }
        assert!(size("4096").unwrap_err().contains("no unit"));
        assert!(size("4GB").unwrap_err().contains("write GiB"));
        for text in ["", "G", "0", "0G", "4,5G", "4é", "-4G", "99999999999T"] {
            assert!(size(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn networks_contain_their_addresses() {
        let cases = [
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("10.1.2.3", "10.1.2.3", true),
            ("10.1.2.3", "10.1.2.4", false),
            ("0.0.0.0/0", "203.0.113.9", true),
            ("0.0.0.0/0", "2001:db8::1", false),
            ("10.0.0.0/8", "::ffff:10.1.1.1", true),
            ("2001:db8::/32", "2001:db8:1::1", true),
            ("2001:db8::/32", "2001:db9::1", false),
            ("192.0.2.128/25", "192.0.2.127", false),
            ("192.0.2.128/25", "192.0.2.129", true),
        ];
        for (network, address, expected) in cases {
            let cidr: Cidr = network.parse().unwrap();
            assert_eq!(cidr.contains(address.parse().unwrap()), expected, "{address} in {network}");
        }
    }

    #[test]
    fn an_invalid_network_is_rejected_with_the_reason() {
        for (text, reason) in [
            ("office", "not an IP address"),
            ("10.0.0/8", "not an IP address"),
            ("10.0.0.0/33", "the prefix is longer than the address"),
            ("fd00::/129", "the prefix is longer than the address"),
            ("10.0.0.0/x", "the prefix is not a number"),
            ("10.0.0.0/", "the prefix is not a number"),
        ] {
            let error = text.parse::<Cidr>().unwrap_err();
            let expect = format!("invalid network: {reason}; ");
            assert!(error.starts_with(&expect), "{error}");
        }
    }
}
