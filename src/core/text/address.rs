//! Network addresses: `cache-1`, `10.0.0.5:7479`, `[::1]:7479`, `::1`, `:7579`, `7379`.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use thiserror::Error;

/// The default port for Redis clients.
pub const RESP_PORT: u16 = 7379;
/// The default port for other nodes and native clients.
pub const QUIC_PORT: u16 = 7479;

/// A host, by name or address, and a port: `cache-1.example:7479`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// A name to be looked up, or an IP address without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// Why a text is not an address.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AddressError {
    /// The host is malformed.
    #[error("the host is neither a name nor an IP address")]
    Host,
    /// The port is malformed.
    #[error("the port must be a number up to 65535")]
    Port,
    /// The text has a scheme, like a URL.
    #[error("it is a URL, but only the host and the port are needed")]
    Url,
    /// The last group of an IPv6 address looks like a port.
    #[error(
        "`{1}` may be a port or the end of the IPv6 address: use brackets, as in [{0}]:{1} or [{0}:{1}]"
    )]
    Ambiguous(String, String),
}

impl HostPort {
    /// Reads an address. A port alone is on the loopback address, and `:PORT` or `*:PORT` on all addresses.
    pub fn parse(text: &str, default_port: u16) -> Result<Self, AddressError> {
        let (host, port) = split(text.trim())?;
        let port = port
            .map_or(Ok(default_port), |port| port.trim().parse())
            .or(Err(AddressError::Port))?;
        if !is_ip(host) && !is_name(host) {
            return Err(AddressError::Host);
        }
        Ok(Self {
            host: host.to_owned(),
            port,
        })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

fn split(text: &str) -> Result<(&str, Option<&str>), AddressError> {
    if text.contains("://") {
        return Err(AddressError::Url);
    }
    if let Some(rest) = text.strip_prefix('[') {
        // IPv4 too, so that a template works with addresses of both kinds.
        return match rest.split_once(']').filter(|(host, _)| is_ip(host)) {
            None => Err(AddressError::Host),
            Some((host, "")) => Ok((host, None)),
            Some((host, port)) => Ok((
                host,
                Some(port.strip_prefix(':').ok_or(AddressError::Port)?),
            )),
        };
    }
    match text.rsplit_once(':') {
        None if is_number(text) => Ok(("127.0.0.1", Some(text))),
        None => Ok((text, None)),
        Some(("" | "*", port)) => Ok(("0.0.0.0", Some(port))),
        Some((host, port)) if !is_ip(text) => Ok((host.trim_end(), Some(port))),
        Some((host, last)) if is_ip(host) && last.len() == 4 && is_number(last) => {
            Err(AddressError::Ambiguous(host.to_owned(), last.to_owned()))
        }
        Some(_) => Ok((text, None)),
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_ip(text: &str) -> bool {
    match text.split_once('%') {
        Some((address, scope)) => address.parse::<Ipv6Addr>().is_ok() && is_number(scope),
        None => text.parse::<IpAddr>().is_ok(),
    }
}

fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'))
}

/// The limit of DNS.
const NAME_BYTES_MAX: usize = 255;
