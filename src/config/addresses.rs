//! The addresses of listeners and seeds.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use super::value::{Raw, Value, ValueRefusal, bad, list, list_to_toml, names, optional, quote};
use quorate_core::model::lock;
use quorate_core::text::{HostPort, QUIC_PORT, RESP_PORT, excerpt, is_word, parse_bool};

impl Value for SocketAddr {
    const FORM: &'static str = "a host, a port or \"host:port\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        Self::parse_with_port(raw, QUIC_PORT)
    }

    fn parse_with_port(raw: &Raw, port: u16) -> Result<Self, ValueRefusal> {
        let address = host_port(raw, port)?;
        address
            .to_string()
            .parse()
            .or_else(|_name| Ok(Self::new(look_up(&address.host)?, address.port)))
    }

    fn explain(&self) -> Vec<String> {
        vec![self.to_string()]
    }

    fn to_toml(&self) -> String {
        quote(&self.to_string())
    }
}

impl Value for Option<SocketAddr> {
    const FORM: &'static str = "a host, a port, \"host:port\" or \"\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        optional(SocketAddr::parse(raw))
    }

    fn parse_with_port(raw: &Raw, port: u16) -> Result<Self, ValueRefusal> {
        optional(SocketAddr::parse_with_port(raw, port))
    }

    fn explain(&self) -> Vec<String> {
        self.iter().map(ToString::to_string).collect()
    }

    fn to_toml(&self) -> String {
        self.as_ref().map_or_else(|| quote(""), Value::to_toml)
    }
}

/// An address that clients are told. It is not looked up: only they need to know the name.
impl Value for Option<HostPort> {
    const FORM: &'static str = "a host, a port, \"host:port\" or \"\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        Self::parse_with_port(raw, RESP_PORT)
    }

    fn parse_with_port(raw: &Raw, port: u16) -> Result<Self, ValueRefusal> {
        let address = optional(host_port(raw, port))?;
        let is_unusable = |address: &HostPort| {
            address.port == 0
                || address
                    .host
                    .parse()
                    .is_ok_and(|ip: IpAddr| ip.is_unspecified())
        };
        if address.as_ref().is_some_and(is_unusable) {
            return Err(bad("clients cannot connect to this address"));
        }
        Ok(address)
    }

    fn explain(&self) -> Vec<String> {
        self.iter().map(ToString::to_string).collect()
    }

    fn to_toml(&self) -> String {
        quote(&self.explain().concat())
    }
}

impl Value for Vec<HostPort> {
    const FORM: &'static str = "a list of \"host\" or \"host:port\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        list(raw, names, |text| match HostPort::parse(text, QUIC_PORT) {
            Ok(seed) if seed.port == 0 => Err(bad("the port must be 1 to 65535")),
            // `host 7479` must not become two seeds.
            Ok(seed) if !text.contains(&seed.host) => {
                Err(bad(format!("`{}` is a port without a host", excerpt(text))))
            }
            seed => seed.map_err(|why| bad(format!("in `{}`, {why}", excerpt(text)))),
        })
    }

    fn explain(&self) -> Vec<String> {
        self.iter().map(ToString::to_string).collect()
    }

    fn to_toml(&self) -> String {
        list_to_toml(self)
    }
}

/// Reads the address of a listener without looking it up. `off`, and port 0 alone as in Redis, are the same as none.
pub(super) fn host_port(raw: &Raw, default_port: u16) -> Result<HostPort, ValueRefusal> {
    let text = match raw {
        Raw::Integer(port) => &port.to_string(),
        _ => raw.text()?.trim(),
    };
    if text.is_empty() || is_word(text, "none") || parse_bool(text) == Some(false) {
        return Err(ValueRefusal::Missing);
    }
    HostPort::parse(text, default_port).map_err(bad)
}

/// The address of a listener's host name. It is looked up once, so that a reload does not depend on DNS.
fn look_up(name: &str) -> Result<IpAddr, ValueRefusal> {
    static KNOWN: Mutex<BTreeMap<String, IpAddr>> = Mutex::new(BTreeMap::new());
    if name.eq_ignore_ascii_case("localhost") {
        return Ok(Ipv4Addr::LOCALHOST.into());
    }
    if !name.contains(char::is_alphabetic) {
        // The resolver would take `10.0.5` for an address.
        return Err(bad(
            "an IPv4 address has four numbers up to 255, without leading zeros",
        ));
    }
    if let Some(address) = lock(&KNOWN).get(name) {
        return Ok(*address);
    }
    let (sender, receiver) = mpsc::channel();
    let host = name.to_owned();
    // The system's resolver has no deadline.
    std::thread::spawn(move || drop(sender.send((host, 0).to_socket_addrs())));
    let found = match receiver.recv_timeout(LOOKUP_MAX) {
        Ok(Ok(addresses)) => addresses
            .min_by_key(SocketAddr::is_ipv6)
            .ok_or_else(|| "it has no address".to_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no answer within {LOOKUP_MAX:?}")),
    };
    let address = found.map_err(ValueRefusal::Unresolved)?.ip();
    lock(&KNOWN).insert(name.to_owned(), address);
    Ok(address)
}

const LOOKUP_MAX: Duration = Duration::from_secs(2);
