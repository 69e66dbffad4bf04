//! The addresses of a listener that can have several.

use std::fmt;
use std::net::SocketAddr;

use super::addresses::host_port;
use super::value::{Raw, Value, ValueRefusal, bad, list, list_to_toml, names, quote};
use quorate_core::text::{RESP_PORT, excerpt};

/// TCP addresses on which one process can listen at the same time. There may be none.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListenList(Vec<SocketAddr>);

impl ListenList {
    /// The most addresses in a list, as for Redis's `bind`.
    pub const MAX: usize = 16;

    /// All addresses, in the order in which they were written.
    #[must_use]
    pub fn all(&self) -> &[SocketAddr] {
        &self.0
    }

    pub(super) fn all_mut(&mut self) -> &mut [SocketAddr] {
        &mut self.0
    }

    /// All addresses, the best for a client on this machine first: loopback, and then one that includes it.
    #[must_use]
    pub fn local_first(&self) -> Vec<SocketAddr> {
        let mut all = self.0.clone();
        all.sort_by_key(|at| (!at.ip().is_loopback(), !at.ip().is_unspecified()));
        all
    }

    /// All addresses, those that other machines can reach first.
    #[must_use]
    pub fn public_first(&self) -> Vec<SocketAddr> {
        let mut all = self.0.clone();
        all.sort_by_key(|at| at.ip().is_loopback());
        all
    }

    /// The address for clients on this machine.
    #[must_use]
    pub fn local(&self) -> Option<SocketAddr> {
        self.local_first().first().copied()
    }

    /// The address for clients on other machines. It is on loopback only if all are.
    #[must_use]
    pub fn public(&self) -> Option<SocketAddr> {
        self.public_first().first().copied()
    }

    /// The same hosts with another port. An empty list becomes loopback.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        let mut moved = Vec::new();
        for address in self.0.iter().map(|at| SocketAddr::new(at.ip(), port)) {
            if !moved.contains(&address) {
                moved.push(address);
            }
        }
        if moved.is_empty() {
            moved.push(([127, 0, 0, 1], port).into());
        }
        Self(moved)
    }

    fn of_items(items: &[String], port: u16) -> Result<Self, ValueRefusal> {
        if items.is_empty() {
            return Err(bad("the list is empty: for no TCP, the value is \"\""));
        }
        // Before any name is looked up.
        if items.len() > Self::MAX {
            return Err(bad(format!("at most {} addresses are allowed", Self::MAX)));
        }
        let mut addresses = Vec::new();
        for item in items {
            let address = parse_item(item, port)?;
            for earlier in &addresses {
                check_apart(*earlier, address)?;
            }
            addresses.push(address);
        }
        Ok(Self(addresses))
    }
}

/// As in the environment and `--set`.
impl fmt::Display for ListenList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.explain().join(","))
    }
}

impl Value for ListenList {
    const FORM: &'static str = "a host, a port, \"host:port\", a list of \"host:port\" or \"\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        Self::parse_with_port(raw, RESP_PORT)
    }

    fn parse_with_port(raw: &Raw, port: u16) -> Result<Self, ValueRefusal> {
        let is_one = matches!(host_port(raw, port), Ok(_) | Err(ValueRefusal::Missing));
        if is_one || matches!(raw, Raw::Integer(_)) {
            let address = Option::<SocketAddr>::parse_with_port(raw, port)?;
            return Ok(Self(Vec::from_iter(address)));
        }
        Self::of_items(&list(raw, names, |item| Ok(item.to_owned()))?, port)
    }

    fn explain(&self) -> Vec<String> {
        self.0.iter().map(ToString::to_string).collect()
    }

    /// One address is written as users write it, without a list.
    fn to_toml(&self) -> String {
        if self.0.len() > 1 {
            list_to_toml(&self.0)
        } else {
            quote(&self.to_string())
        }
    }
}

fn parse_item(item: &str, port: u16) -> Result<SocketAddr, ValueRefusal> {
    let shown = excerpt(item);
    // `host 6379` must not become two addresses.
    if item.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(bad(format!("`{shown}` is a port without a host")));
    }
    let parsed = SocketAddr::parse_with_port(&Raw::Text(item.to_owned()), port);
    parsed.map_err(|refusal| match refusal {
        ValueRefusal::Missing => bad(format!("`{shown}` is no address")),
        ValueRefusal::Bad(why) => bad(format!("in `{shown}`, {why}")),
        ValueRefusal::WrongType | ValueRefusal::OutOfRange | ValueRefusal::Unresolved(_) => refusal,
    })
}

/// The rule is the one by which a process releases inherited sockets, so it does not tell IPv4 from IPv6.
fn check_apart(a: SocketAddr, b: SocketAddr) -> Result<(), ValueRefusal> {
    if a.port() != b.port() {
        Ok(())
    } else if a.ip().to_canonical() == b.ip().to_canonical() {
        Err(bad(format!("{a} is in the list twice")))
    } else if a.ip().is_unspecified() || b.ip().is_unspecified() {
        Err(bad(format!(
            "{a} and {b} overlap: 0.0.0.0 (all of IPv4) and :: (all of IPv4 and IPv6) share their port with no other address"
        )))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<ListenList, ValueRefusal> {
        ListenList::parse(&Raw::word(text))
    }

    #[test]
    fn each_kind_of_client_gets_the_first_address_that_suits_it() {
        for (list, local, public) in [
            ("10.0.0.5:1,127.0.0.1:2,10.0.0.6:3", 2, 1),
            ("[::1]:1,127.0.0.1:2,10.0.0.5:3", 1, 3),
            ("10.0.0.5:1,0.0.0.0:2", 2, 1),
            ("127.0.0.2:1,127.0.0.1:2", 1, 1),
        ] {
            let list = parsed(list).unwrap();
            let ports = [list.local(), list.public()].map(|at| at.unwrap().port());
            assert_eq!(ports, [local, public], "{list}");
        }
        assert_eq!(parsed("").unwrap().local(), None);
    }

    #[test]
    fn another_port_keeps_each_host_once() {
        let moved = |text| parsed(text).unwrap().with_port(9).to_string();
        assert_eq!(moved("10.0.0.5,::1,10.0.0.5:1"), "10.0.0.5:9,[::1]:9");
        assert_eq!(moved(""), "127.0.0.1:9");
    }

    #[test]
    fn a_list_is_bounded() {
        let hosts = Vec::from_iter((1..=17).map(|host| format!("127.0.0.{host}")));
        assert_eq!(parsed(&hosts[..16].join(",")).unwrap().all().len(), 16);
        let refusal = bad("at most 16 addresses are allowed");
        assert_eq!(parsed(&hosts.join(",")), Err(refusal));
    }
}
