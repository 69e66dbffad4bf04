//! URLs of servers. They may contain a password, so nothing here shows one.

use std::fmt;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;

use quorate_core::text::HostPort;

/// Where a server listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::cli) enum ServerAddress {
    Tcp { at: HostPort, has_tls: bool },
    Unix(PathBuf),
}

/// `redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]`, the same with `rediss://`, or `unix://PATH[?db=N&user=USER&pass=PASSWORD]`.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::cli) struct ServerUrl {
    pub(in crate::cli) address: ServerAddress,
    pub(in crate::cli) user: Option<String>,
    pub(in crate::cli) password: Option<String>,
    pub(in crate::cli) database: Option<u32>,
}

impl ServerUrl {
    /// `None`: the URL is invalid.
    pub(in crate::cli) fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url
            .trim()
            .split_once("://")
            .filter(|_| !url.contains('#'))?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let option = |name| {
            let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
            decoded(&pairs.find(|pair| pair.0 == name)?.1.replace('+', " "))
        };
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let number = |text: Option<String>| text.map(|text| text.parse()).transpose().ok();
        let has_tls = match &*scheme.to_ascii_lowercase() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            "unix" | "redis+unix" | "valkey+unix" if matches!(authority, "" | "localhost") => {
                return Some(Self {
                    address: ServerAddress::Unix(decoded(path)?.into()),
                    user: option("user"),
                    password: option("pass"),
                    database: number(option("db"))?,
                });
            }
            _ => return None,
        };
        let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let filled = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let at = HostPort::parse(host, REDIS_PORT).ok()?;
        Some(Self {
            address: ServerAddress::Tcp { at, has_tls },
            user: filled(&decoded(user)?),
            password: filled(&decoded(password)?),
            database: number(filled(path.trim_matches('/')).or_else(|| option("db")))?,
        })
    }
}

fn decoded(text: &str) -> Option<String> {
    Some(percent_decode_str(text).decode_utf8().ok()?.into_owned())
}

impl ServerAddress {
    pub(in crate::cli) const fn has_tls(&self) -> bool {
        matches!(self, Self::Tcp { has_tls: true, .. })
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { at, .. } => at.fmt(f),
            Self::Unix(path) => path.display().fmt(f),
        }
    }
}

const REDIS_PORT: u16 = 6379;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_of_other_clients_are_read() {
        for (text, expected) in [
            ("redis://cache", "cache:6379 false None None None"),
            ("REDISS://cache:1/3/", "cache:1 true None None Some(3)"),
            (
                "valkey://:p%40w@[::1]:2?db=4&protocol=3",
                r#"[::1]:2 false None Some("p@w") Some(4)"#,
            ),
            (
                "redis://u:a:b@c@cache/",
                r#"cache:6379 false Some("u") Some("a:b@c") None"#,
            ),
            (
                "redis+unix:///run/a%20b?user=u&pass=p&db=1",
                r#"/run/a b false Some("u") Some("p") Some(1)"#,
            ),
        ] {
            let ServerUrl {
                address,
                user,
                password,
                database,
            } = ServerUrl::parse(text).unwrap();
            let has_tls = address.has_tls();
            assert_eq!(
                format!("{address} {has_tls} {user:?} {password:?} {database:?}"),
                expected
            );
        }
        for text in [
            "cache",
            "http://cache",
            "redis://",
            "redis://cache/x",
            "redis://:a#b@cache",
            "redis://:a/b@cache",
            "redis://cache:70000",
            "unix://host/path",
        ] {
            assert!(ServerUrl::parse(text).is_none(), "{text}");
        }
    }
}
