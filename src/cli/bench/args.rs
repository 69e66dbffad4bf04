//! The arguments of the command line; each value is parsed and checked on its own.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;

use super::commands::WriteCommand;
use crate::cli::flags;
use quorate_core::model::KEY_BYTES_MAX;
use quorate_core::text::{AddressError, HostPort, RESP_PORT, SizeUnits, parse_size};

/// Put load on any RESP server and measure throughput, latency and hit ratio
#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
pub struct BenchArgs {
    /// Server to test; connections are spread over several if given as a comma-separated list. For TLS, write
    /// `rediss://HOST:PORT`
    #[arg(
        long,
        value_name = "HOST:PORT|PATH",
        default_value = "127.0.0.1:7379",
        conflicts_with_all = ["compare", "port", "address", "config", "socket"]
    )]
    pub(super) target: Vec<TargetGroup>,

    #[command(flatten)]
    pub(super) node: crate::cli::node_name::NodeName,

    /// The authority of the servers' TLS certificates, PEM [default: those of the system]
    #[arg(long, value_name = "FILE")]
    pub(super) ca_file: Option<PathBuf>,

    /// Servers to test in turns (A B A B ...) and compare with the first
    #[arg(long, value_name = "ADDR", num_args = 1..)]
    pub(super) compare: Vec<TargetGroup>,

    /// Use the native client, with this QUIC address of any node [default: 127.0.0.1:7479]. The
    /// connections of a thread share one client. With --compare it is measured last
    #[arg(long, value_name = "HOST:PORT", num_args = 0..=1, default_missing_value = "127.0.0.1:7479", conflicts_with_all = ["target", "wait"])]
    pub(super) native: Option<String>,

    /// With --native: directory that contains ca.pem and the client's certificate and key
    #[arg(
        long,
        value_name = "DIR",
        default_value = "quorate-dev/certs",
        requires = "native"
    )]
    pub(super) certs: PathBuf,

    /// With --native: name of the client's certificate and key (NAME.pem, NAME.key)
    #[arg(
        long = "as",
        value_name = "NAME",
        default_value = "client",
        requires = "native"
    )]
    pub(super) name: String,

    /// With --compare: rounds for each server [default: 3, with --trace 1]
    #[arg(long, value_name = "N", requires = "compare", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(super) rounds: Option<u32>,

    /// Number of open connections
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = bounded(1, 100_000))]
    pub(super) connections: u64,

    /// Number of threads that drive the connections
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = bounded(1, 256))]
    pub(super) threads: u64,

    /// Requests that a connection sends before it waits for the replies
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = bounded(1, 10_000))]
    pub(super) pipeline: u64,

    /// Ratio of reads to writes
    #[arg(long, value_name = "GET:SET", default_value = "1:1")]
    pub(super) ratio: Ratio,

    /// Command to use for writes
    #[arg(
        long,
        value_name = "COMMAND",
        default_value = "set",
        ignore_case = true,
        conflicts_with = "trace"
    )]
    pub(super) write: WriteCommand,

    /// Number of distinct keys
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = bounded(1, KEYS_MAX))]
    pub(super) keys: u64,

    /// How requests are distributed over the keys: uniform, zipf (alpha 0.99) or zipf:ALPHA
    #[arg(long, value_name = "NAME", default_value = "uniform")]
    pub(super) distribution: Distribution,

    /// Size of each key
    #[arg(long, value_name = "BYTES", default_value_t = 16, value_parser = bounded(1, KEY_BYTES_MAX as u64))]
    pub(super) key_size: u64,

    /// Size of each value [default: 100, or as recorded in a CSV trace]
    #[arg(long, value_name = "BYTES", value_parser = bounded(0, VALUE_BYTES_MAX))]
    pub(super) value_size: Option<u64>,

    /// Time to live of each written key [default: none, or as recorded in a CSV trace]
    #[arg(long, value_name = "SECONDS", value_parser = ttl)]
    pub(super) ttl: Option<u64>,

    /// How long to measure, for example 500ms, 10s, 2m [default: 10s unless --requests or --trace]
    #[arg(long, value_name = "TIME", value_parser = run_time)]
    pub(super) duration: Option<Duration>,

    /// Stop after this many requests
    #[arg(long, value_name = "N", value_parser = bounded(1, u64::MAX))]
    pub(super) requests: Option<u64>,

    /// How long to run the load before measuring starts [default: 1s with --duration, else 0s]
    #[arg(long, value_name = "TIME", value_parser = run_time)]
    pub(super) warmup: Option<Duration>,

    /// Send this many requests per second, even if replies are late; latency is then measured from
    /// the time at which each request was due
    #[arg(long, value_name = "N", value_parser = bounded(1, 1_000_000_000))]
    pub(super) rate: Option<u64>,

    /// Let each connection wait at least this long before it sends more requests, as an
    /// application does that works in between
    #[arg(long, value_name = "TIME", value_parser = run_time, conflicts_with = "rate")]
    pub(super) think_time: Option<Duration>,

    /// Replay a file: one key per line, or CSV of Twitter's cache-trace; uncompressed or zstd
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = ["ratio", "keys", "distribution", "key_size", "warmup", "rate", "populate", "no_populate", "cleanup"]
    )]
    pub(super) trace: Option<PathBuf>,

    /// Send `WAIT N 1000` after each write; fewer than N replicas within 1 s count as an error
    #[arg(long, value_name = "N", value_parser = bounded(1, 1000))]
    pub(super) wait: Option<u64>,

    /// Write every key before measuring (the default if --ratio includes reads)
    #[arg(long, conflicts_with = "no_populate")]
    pub(super) populate: bool,

    /// Do not write the keys before measuring: reads of keys that were never written are misses
    #[arg(long)]
    pub(super) no_populate: bool,

    /// Delete the keys afterwards, also those of the same names that existed before
    #[arg(long)]
    pub(super) cleanup: bool,

    /// Seed for the choice of keys: the same seed gives the same requests in the same order
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) seed: u64,

    /// Print one JSON document instead of tables
    #[arg(long)]
    pub(super) json: bool,
}

/// One server, or several that one run spreads its connections over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TargetGroup(pub(super) Vec<Target>);

/// Where a server listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Target {
    /// `HOST:PORT`.
    Tcp(String),
    /// `rediss://HOST:PORT`.
    Tls {
        address: HostPort,
        ca_file: Option<PathBuf>,
    },
    /// The path of a Unix socket.
    Unix(PathBuf),
    /// A cluster, through the native client.
    Native {
        seed: String,
        certs: PathBuf,
        name: String,
    },
}

/// The ratio of reads to writes; at least one of them is not 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ratio {
    pub(super) gets: u32,
    pub(super) sets: u32,
}

/// How requests are distributed over the keys.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Distribution {
    /// All keys with the same frequency.
    Uniform,
    /// The k-th key with a frequency in proportion to 1 / k^alpha.
    Zipf {
        /// Above 0. The larger it is, the more requests go to a few keys.
        alpha: f64,
    },
}

/// Why the value of an argument is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum ArgError {
    #[error("{0}: use HOST:PORT, or the path of a Unix socket (a path has a `/`)")]
    Target(AddressError),
    #[error("`{0}` is not GET:SET, two numbers up to {RATIO_MAX}, for example 9:1")]
    Ratio(String),
    #[error("0:0 gives no requests; use for example 1:1")]
    NoRequests,
    #[error("`{0}` is not uniform, zipf or zipf:ALPHA")]
    Distribution(String),
    #[error("the alpha of `{0}` must be above 0 and at most {ZIPF_ALPHA_MAX}")]
    Alpha(String),
}

impl FromStr for TargetGroup {
    type Err = ArgError;

    fn from_str(text: &str) -> Result<Self, ArgError> {
        text.split(',')
            .map(|target| target.trim().parse())
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

impl FromStr for Target {
    type Err = ArgError;

    fn from_str(text: &str) -> Result<Self, ArgError> {
        if text.contains('/') && !text.contains("://") {
            return Ok(Self::Unix(PathBuf::from(text)));
        }
        if let Some(address) = text.strip_prefix("rediss://") {
            let address = HostPort::parse(address, RESP_PORT).map_err(ArgError::Target)?;
            return Ok(Self::Tls {
                address,
                ca_file: None,
            });
        }
        let address = HostPort::parse(text, RESP_PORT).map_err(ArgError::Target)?;
        Ok(Self::Tcp(address.to_string()))
    }
}

impl FromStr for Ratio {
    type Err = ArgError;

    fn from_str(text: &str) -> Result<Self, ArgError> {
        let parsed = text
            .split_once(':')
            .and_then(|(gets, sets)| Some((gets.trim().parse().ok()?, sets.trim().parse().ok()?)));
        match parsed {
            Some((0, 0)) => Err(ArgError::NoRequests),
            Some((gets, sets)) if gets <= RATIO_MAX && sets <= RATIO_MAX => Ok(Self { gets, sets }),
            _ => Err(ArgError::Ratio(text.to_owned())),
        }
    }
}

impl FromStr for Distribution {
    type Err = ArgError;

    fn from_str(text: &str) -> Result<Self, ArgError> {
        let (name, alpha) = match text.split_once(':') {
            Some((name, alpha)) => (name, Some(alpha)),
            None => (text, None),
        };
        match (
            name.trim().to_ascii_lowercase().as_str(),
            alpha.map(str::trim),
        ) {
            ("uniform", None) => Ok(Self::Uniform),
            ("zipf", alpha) => alpha
                .map_or(Ok(ZIPF_ALPHA), str::parse)
                .ok()
                .filter(|alpha| *alpha > 0.0 && *alpha <= ZIPF_ALPHA_MAX)
                .map(|alpha| Self::Zipf { alpha })
                .ok_or_else(|| ArgError::Alpha(text.to_owned())),
            _ => Err(ArgError::Distribution(text.to_owned())),
        }
    }
}

impl fmt::Display for TargetGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, target) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{target}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => f.write_str(address),
            Self::Tls { address, .. } => write!(f, "rediss://{address}"),
            Self::Native { seed, .. } => write!(f, "native {seed}"),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.gets, self.sets)
    }
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uniform => f.write_str("uniform"),
            Self::Zipf { alpha } => write!(f, "zipf:{alpha}"),
        }
    }
}

fn run_time(text: &str) -> anyhow::Result<Duration> {
    let time = flags::seconds(text)?;
    ensure!(
        time.as_millis() <= DURATION_MS_MAX.into(),
        "it must be at most 30 days"
    );
    Ok(time)
}

fn ttl(text: &str) -> anyhow::Result<u64> {
    let time = flags::seconds(text)?;
    ensure!(
        time.subsec_nanos() == 0 && (1..=TTL_SECONDS_MAX).contains(&time.as_secs()),
        "it must be 1 to {TTL_SECONDS_MAX} whole seconds"
    );
    Ok(time.as_secs())
}

/// Reads a size or a count: `1KiB`, `100k`, `1e6`.
fn bounded(min: u64, max: u64) -> impl Fn(&str) -> anyhow::Result<u64> + Clone {
    move |text| {
        let number = parse_size(text, SizeUnits::Standard)?.0;
        ensure!(
            (min..=max).contains(&number),
            "{number} is not in {min}..={max}"
        );
        Ok(number)
    }
}

/// The default size of a value, in bytes.
pub(super) const VALUE_SIZE: u64 = 100;

/// The largest value that Redis accepts.
pub(super) const VALUE_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// A hundred years: far below where a server's millisecond clock overflows.
pub(super) const TTL_SECONDS_MAX: u64 = 100 * 365 * 24 * 60 * 60;

/// More keys than fit any memory. Their numbers have at most 12 digits.
const KEYS_MAX: u64 = 1_000_000_000_000;

/// Thirty days, so that adding it to a time cannot overflow.
const DURATION_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;

/// The sum of both sides fits 32 bits.
const RATIO_MAX: u32 = 1_000_000;

/// The default of YCSB, which most benchmarks use.
const ZIPF_ALPHA: f64 = 0.99;

/// Beyond this a single key gets 99.9 % of the requests.
const ZIPF_ALPHA_MAX: f64 = 10.0;

const EXAMPLES: &str = "\
If the ratio includes reads, all keys are written before measuring, so that reads find a value; use
--no-populate to skip this. --trace sends a GET for each key of the file, and a SET after each miss;
writes and deletes recorded in a CSV are sent as such. Requests for one key always use the same
connection, so the hit ratio is exact. Start with an empty server. The keys of a run stay on the
server unless --cleanup is given. The password is read from the environment variable
QUORATE_BENCH_PASSWORD.

Examples:
  quorate bench                                     10 s against 127.0.0.1:7379
  quorate bench --keys 1000 --cleanup
  quorate bench --pipeline 16 --ratio 9:1 --distribution zipf
  quorate bench --target 127.0.0.1:7379,127.0.0.1:7380 --rate 20000 --duration 1m
  quorate bench --trace web07.keys.zst --value-size 256 --connections 1
  quorate bench --compare 127.0.0.1:7379 127.0.0.1:6379 --ratio 0:1 --wait 1 --json";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        assert_eq!(run_time("500ms").unwrap(), Duration::from_millis(500));
        assert_eq!(run_time("10s").unwrap(), Duration::from_secs(10));
        assert_eq!(run_time("1h30m").unwrap(), Duration::from_mins(90));
        assert_eq!(bounded(0, 1 << 20)("1KiB").unwrap(), 1_024);
        assert_eq!(run_time("7").unwrap(), Duration::from_secs(7));
        assert_eq!(run_time("2m").unwrap(), Duration::from_secs(120));
        for bad in ["", "s", "31d", "-1s", "99999999h", "18446744073709551615m"] {
            assert!(run_time(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn targets_are_addresses_or_paths() {
        let group: TargetGroup = "localhost:1,[::1]:2,/run/q.sock".parse().unwrap();
        assert_eq!(group.0[1], Target::Tcp("[::1]:2".to_owned()));
        assert_eq!(group.0[2], Target::Unix(PathBuf::from("/run/q.sock")));
        assert_eq!(group.to_string(), "localhost:1,[::1]:2,/run/q.sock");
        for bad in ["", "localhost:", "localhost:70000", "a:1,"] {
            assert!(bad.parse::<TargetGroup>().is_err(), "{bad}");
        }
    }

    #[test]
    fn ratios_and_distributions_are_checked() {
        assert_eq!("0:1".parse(), Ok(Ratio { gets: 0, sets: 1 }));
        for bad in ["0:0", "1", "1:", "-1:1", "1:1:1", "1:9999999"] {
            assert!(bad.parse::<Ratio>().is_err(), "{bad}");
        }
        assert_eq!("zipf".parse(), Ok(Distribution::Zipf { alpha: 0.99 }));
        assert_eq!("zipf:1".parse(), Ok(Distribution::Zipf { alpha: 1.0 }));
        for bad in [
            "zipf:",
            "zipf:0",
            "zipf:-1",
            "zipf:NaN",
            "zipf:11",
            "uniform:1",
            "normal",
        ] {
            assert!(bad.parse::<Distribution>().is_err(), "{bad}");
        }
    }
}
