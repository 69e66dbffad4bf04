//! `quorate init`: one bundle per machine, with all that its node needs.

mod files;
mod inventory;
mod machine;
mod zones;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use clap::Args;

use self::files::ClusterDir;
use self::inventory::BundlePlan;
use self::machine::{Machine, MachineArg};
use super::dev::shell_word;
use super::flags;
use super::sockets::CLUSTER_DIR;
use quorate_core::model::{Millis, NodeId};
use quorate_net::utc_text;

/// Arguments of `init`.
#[derive(Debug, Args)]
#[command(
    after_help = "A bundle is a directory with the configuration and the certificate of one node. Copy it to its \
    machine, and start it there with `quorate run NAME`. To add machines later, run this command again with the same \
    --dir.\n\nExamples:\n  \
    quorate init cache-1=10.0.0.5 cache-2=10.0.0.6 cache-3=10.0.0.7\n  \
    quorate init cache-4=10.0.0.8\n  \
    quorate init cache-1=10.0.0.5,zone=a cache-2=10.0.0.6,zone=b cache-3=10.0.0.7,zone=c\n  \
    quorate init --proxy app-1=10.0.1.5 --proxy app-2=10.0.1.6\n  \
    quorate init --replace cache-3=10.0.0.9\n  \
    quorate init --remove cache-2\n  \
    quorate init --cluster blue --set max_memory=4GiB a=fd00::5 b=fd00::6 'c=[fd00::7]:7480'"
)]
pub struct InitArgs {
    /// The name of each node, and the IP address or host name at which the others reach it, with its UDP port if that is
    /// not 7479. To give it a zone, write NAME=ADDRESS,zone=ZONE, also for --proxy and --replace
    #[arg(value_name = "NAME=ADDRESS", required_unless_present_any = ["proxy", "replace", "remove"])]
    machines: Vec<MachineArg>,
    /// A machine whose node is a proxy, which serves its application but holds no data; can be repeated
    #[arg(long, value_name = "NAME=ADDRESS")]
    proxy: Vec<MachineArg>,
    /// Write a new bundle for a machine that the cluster has, at its new address; can be repeated. It keeps its zone
    #[arg(long, value_name = "NAME=ADDRESS")]
    replace: Vec<MachineArg>,
    /// Forget a machine, so that later bundles do not name it; can be repeated. The ring itself does not change
    #[arg(long, value_name = "NAME")]
    remove: Vec<NodeId>,
    /// Directory for the bundles and the certificate authority
    #[arg(long, value_name = "DIR", default_value = CLUSTER_DIR)]
    dir: PathBuf,
    /// Name of a new cluster [default: quorate]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// The databases that hold only a cache, such as `1,2` or `all`. Keys of the others are never evicted
    #[arg(long, value_name = "DATABASES")]
    cache: Option<String>,
    /// Set a key in each new bundle; can be repeated. Those of the first call, and ring-wide ones like `persist`, also apply to
    /// machines that are added later
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Days until the certificates of the nodes expire [default: 365; for a cluster of one machine, 3650]
    #[arg(long, value_parser = flags::days)]
    days: Option<u32>,
}

/// Runs the subcommand.
pub fn run(args: &InitArgs, now: Millis, out: &mut dyn Write) -> anyhow::Result<()> {
    let mut cluster = ClusterDir::open(&args.dir, args.cluster.as_deref(), now)?;
    let replaced = Vec::from_iter(args.replace.iter().map(|arg| arg.machine.name.clone()));
    cluster
        .inventory
        .remove(&[&args.remove[..], &replaced].concat())?;
    cluster.inventory.forget(&args.remove);
    cluster.inventory.mark_proxies(&args.proxy);
    let machines = [&args.replace[..], &args.machines, &args.proxy].concat();
    let set = flags::with_cache(&args.set, args.cache.as_deref());
    let plans = if machines.is_empty() {
        ensure!(args.set.is_empty(), "--set applies only to new bundles");
        ensure!(set.is_empty(), "--cache applies only to new bundles");
        ensure!(
            !cluster.inventory.is_empty(),
            "a cluster needs a machine: to end it, delete its directory"
        );
        Vec::new()
    } else {
        cluster.inventory.add(&machines, &set)?
    };
    let written = cluster.write(&plans, &replaced, args.days, now)?;
    if !plans.is_empty() {
        print_bundles(&cluster, &args.dir, &plans, written.until, out)?;
    }
    let certs = args.dir.join(AUTHORITY_DIR);
    let revoke = |file: &Path| {
        format!(
            "quorate certs revoke --dir {} {}",
            shell_word(&certs),
            shell_word(file)
        )
    };
    for (name, old) in replaced.iter().zip(&written.old_certificates) {
        writeln!(
            out,
            "\nThe new {name} takes the place of the old one, which must not run any more. If that machine is out of your \
             hands:\n  {}",
            revoke(old)
        )?;
    }
    for name in &args.remove {
        writeln!(
            out,
            "Removed {name} from the list of machines. If it is still in the ring, run `quorate ring leave` on it, or \
             `quorate ring remove {name}` on another one. Then:\n  {}",
            revoke(&certs.join(format!("{name}.pem")))
        )?;
    }
    Ok(())
}

fn print_bundles(
    cluster: &ClusterDir,
    dir: &Path,
    plans: &[BundlePlan],
    until: Millis,
    out: &mut dyn Write,
) -> io::Result<()> {
    let done = if cluster.is_new() {
        "Created"
    } else {
        "Added to"
    };
    writeln!(
        out,
        "{done} the cluster `{}`. One bundle per machine, valid until {}:",
        cluster.authority.cluster(),
        utc_text(until)
    )?;
    for BundlePlan {
        machine, checked, ..
    } in plans
    {
        let shown = |addresses: &[SocketAddr]| match addresses {
            [] => "off".to_owned(),
            _ => Vec::from_iter(addresses.iter().map(ToString::to_string)).join(" and "),
        };
        let resp = shown(checked.settings.resp_listen.all());
        let http = shown(checked.settings.http_listen.as_slice());
        let zone = match checked.settings.zone.as_str() {
            "" => String::new(),
            zone => format!(", zone {zone}"),
        };
        writeln!(
            out,
            "  {}  peers {} (UDP), Redis clients {resp}, ring page {http}{zone}",
            machine.name, machine.address
        )?;
    }
    print_steps(dir, plans, out)?;

    let checked = &plans[0].checked;
    for warning in &checked.warnings {
        writeln!(out, "warning: {warning}")?;
    }
    for warning in cluster.inventory.zone_warnings(plans) {
        writeln!(out, "warning: {warning}")?;
    }
    let quorum = checked.settings.quorum();
    let need = quorum.r().max(quorum.w());
    if cluster.is_new() && cluster.inventory.members().count() < need.into() {
        writeln!(
            out,
            "warning: with n = {}, requests fail until {need} machines run",
            quorum.n()
        )?;
    }
    Ok(())
}

fn print_steps(dir: &Path, plans: &[BundlePlan], out: &mut dyn Write) -> io::Result<()> {
    let machines = || plans.iter().map(|plan| &plan.machine);
    let bundle = |machine: &Machine| shell_word(&dir.join(machine.name.as_str()));
    let first = &plans[0].machine;
    if first.loopback().is_some() {
        writeln!(out, "\nNext, start each node in a terminal of its own:")?;
        for machine in machines() {
            writeln!(out, "  quorate run {}", bundle(machine))?;
        }
        writeln!(
            out,
            "Then check the cluster:\n  quorate doctor --config {}",
            bundle(first)
        )?;
    } else {
        writeln!(out, "\nNext, copy each bundle to its machine:")?;
        for machine in machines() {
            let host = &machine.address.host;
            let target = if host.contains(':') {
                format!("'[{host}]:'")
            } else {
                format!("{host}:")
            };
            writeln!(out, "  scp -rp {} {target}", bundle(machine))?;
        }
        let name = &first.name;
        writeln!(
            out,
            "Start each one there, for example:\n  quorate run {name}\n\
             Or as a service, with the Debian package:\n  \
             sudo install -o quorate -m 600 {name}/*.* /etc/quorate/ && sudo systemctl enable --now quorate\n\
             Then check the cluster, on any of the machines:\n  quorate doctor"
        )?;
    }
    if machines().any(|machine| machine.ip().is_none()) {
        writeln!(
            out,
            "\nA host name must resolve to the same address on its own machine: check that /etc/hosts has no 127.0.1.1 for it."
        )?;
    }
    let option = if dir == Path::new(CLUSTER_DIR) {
        String::new()
    } else {
        format!(" --dir {}", shell_word(dir))
    };
    writeln!(
        out,
        "\nKeep {} secret: anyone who has it can join the cluster.\n\
         You need it to renew certificates, and to add a machine: quorate init{option} NAME=ADDRESS",
        shell_word(&dir.join(AUTHORITY_DIR))
    )
}

/// Beside the bundles. It is the default directory of `quorate certs`.
const AUTHORITY_DIR: &str = "certs";
