//! Validation of the listen addresses, and the advertised addresses derived from them.

use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;

use super::{ConfigError, Listen, Values, switch};

const KEYS: [&str; 3] = ["listen.rpc", "listen.data", "listen.http"];

pub(super) fn listen(values: &Values, unix: Option<PathBuf>) -> Result<Listen, ConfigError> {
    let insecure = values.parse("listen.insecure", switch)?;
    let mut advertised = <[String; 3]>::default();
    for (key, address) in KEYS.into_iter().zip(&mut advertised) {
        let (host, port) = values.parse(key, split)?;
        *address = match public_host(values, key, host)? {
            // Kubernetes and `ip address` print an IPv6 address without brackets.
            host if host.parse::<Ipv6Addr>().is_ok() => format!("[{host}]:{port}"),
            host => format!("{host}:{port}"),
        };
    }
    let [rpc, data, http] = &advertised;
    if rpc == data || rpc == http || data == http {
        let hint = "use a different port for each of listen.rpc, listen.data and listen.http";
        return Err(values.wrong("listen.data", "two of the addresses are the same", hint));
    }
    let bound = |key: &str| values.text(key).map(str::to_owned);
    let (rpc, data, http) = (bound("listen.rpc")?, bound("listen.data")?, bound("listen.http")?);
    Ok(Listen { rpc, data, http, unix, advertised, insecure })
}

/// Checks that a node of an open cluster may listen on its addresses. Returns a warning for each one beyond loopback.
pub(super) fn allow_open(values: &Values, insecure: bool) -> Result<Vec<String>, ConfigError> {
    let mut warnings = Vec::new();
    for key in KEYS {
        let (host, _) = values.parse(key, split)?;
        if loopback(host) {
            continue;
        }
        let what = format!(
            "{host} is not loopback, and anyone who can reach this open cluster can read and change everything"
        );
        if !insecure {
            let hint = "listen on 127.0.0.1, or run `cairn access close` first, or set listen.insecure = true if you \
                        trust the network";
            return Err(values.wrong(key, &what, hint));
        }
        warnings.push(format!("{key}: {what} (listen.insecure allows it)"));
    }
    Ok(warnings)
}

/// Whether the host of `HOST:PORT` is loopback.
pub fn is_loopback(address: &str) -> bool {
    split(address).is_ok_and(|(host, _)| loopback(host))
}

/// Splits an address into its host and port, and checks both.
pub fn split(address: &str) -> Result<(&str, u16), &'static str> {
    let form = "write HOST:PORT, with a port from 1 to 65535";
    let (host, port) = address.rsplit_once(':').ok_or(form)?;
    match port.parse() {
        Ok(0) => Err("choose a port from 1 to 65535: other nodes need a fixed port"),
        Ok(port) => Ok((named(host)?, port)),
        Err(_) => Err(form),
    }
}

/// Checks that `host` is a host name or an IP address.
fn named(host: &str) -> Result<&str, &'static str> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    if ip(host).is_some() || !host.is_empty() && host.bytes().all(plain) {
        return Ok(host);
    }
    Err("write a host name such as db1.example.com, or an address such as 10.0.0.7 or [::1]")
}

/// Whether `host` is loopback. Names other than `localhost` could resolve to anything, so they do not count.
fn loopback(host: &str) -> bool {
    host == "localhost" || ip(host).is_some_and(|ip| ip.is_loopback())
}

fn public_host<'a>(values: &'a Values, key: &str, host: &'a str) -> Result<&'a str, ConfigError> {
    let unspecified = |host| ip(host).is_some_and(|ip| ip.is_unspecified());
    let hint = "set node.advertise to the host name or address at which other nodes reach this node";
    match values.text("node.advertise")? {
        "" if unspecified(host) => Err(values.wrong(key, &format!("other nodes cannot connect to {host}"), hint)),
        "" => Ok(host),
        advertised if unspecified(advertised) => {
            Err(values.wrong("node.advertise", "other nodes cannot connect to this address", hint))
        }
        _ => values.parse("node.advertise", |host| named(host).map_err(|form| format!("{form}, without a port"))),
    }
}

fn ip(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}
