//! The directory that `quorate init` writes. Everything is written under a temporary name, and then moved into place.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};

use super::AUTHORITY_DIR;
use super::inventory::{BundlePlan, Inventory};
use crate::app::bundle::{CONFIG_FILE, CRL_FILE};
use crate::cli::private_dir::PrivateDir;
use quorate_config::Sources;
use quorate_core::model::{Millis, NodeId};
use quorate_core::text::read_text;
use quorate_net::{CertificateAuthority, Identity, Role};

/// A directory with the authority of a cluster and its bundles. It need not exist yet.
#[derive(Debug)]
pub(super) struct ClusterDir {
    dir: PathBuf,
    pub(super) authority: CertificateAuthority,
    pub(super) inventory: Inventory,
    /// Keeps other calls out. `None`: the cluster is new, and only one call can move its authority into place.
    lock: Option<File>,
}

/// The result of [`ClusterDir::write`].
pub(super) struct WrittenBundles {
    /// When the certificates in the bundles expire.
    pub(super) until: Millis,
    /// The new paths of the certificates of the replaced machines.
    pub(super) old_certificates: Vec<PathBuf>,
}

impl ClusterDir {
    /// Writes nothing.
    pub(super) fn open(dir: &Path, cluster: Option<&str>, now: Millis) -> anyhow::Result<Self> {
        let certs = dir.join(AUTHORITY_DIR);
        let cannot = || format!("cannot use {}", certs.display());
        if !certs.try_exists().with_context(cannot)? {
            let authority =
                CertificateAuthority::create(cluster.unwrap_or("quorate"), AUTHORITY_DAYS, now)?;
            return Ok(Self {
                dir: dir.to_owned(),
                authority,
                inventory: Inventory::default(),
                lock: None,
            });
        }
        let lock = File::open(&certs).with_context(cannot)?;
        ensure!(
            lock.try_lock().is_ok(),
            "another `quorate init` is writing to {}: try again",
            dir.display()
        );
        let file = certs.join(INVENTORY_FILE);
        ensure!(
            file.exists(),
            "{} was not written by `quorate init`: choose another --dir",
            certs.display()
        );
        let mut inventory: Inventory = serde_json::from_str(&read(&file)?)
            .with_context(|| format!("cannot read {}", file.display()))?;
        inventory.read_zones(|name| config_in(&dir.join(name.as_str())));
        let authority = CertificateAuthority::load(&certs)?;
        ensure!(
            cluster.is_none_or(|name| name == authority.cluster()),
            "{} holds the cluster `{}`: choose another --dir for a new one",
            dir.display(),
            authority.cluster()
        );
        Ok(Self {
            dir: dir.to_owned(),
            authority,
            inventory,
            lock: Some(lock),
        })
    }

    pub(super) const fn is_new(&self) -> bool {
        self.lock.is_none()
    }

    /// Writes all of these bundles, or none. The files of replaced machines are kept under other names.
    pub(super) fn write(
        &self,
        plans: &[BundlePlan],
        replaced: &[NodeId],
        days: Option<u32>,
        now: Millis,
    ) -> anyhow::Result<WrittenBundles> {
        fs::create_dir_all(&self.dir)
            .with_context(|| format!("cannot create {}", self.dir.display()))?;
        let certs = self.dir.join(AUTHORITY_DIR);
        let new_certs = PrivateDir::create(&self.dir, UNFINISHED)?;
        let mut revocations = certs.join(CRL_FILE);
        if self.is_new() {
            self.authority.save(new_certs.path())?;
            // Empty. Nodes watch it from their start, so a revocation needs no change of their configuration.
            revocations = self
                .authority
                .revoke(&[], new_certs.path(), AUTHORITY_DAYS, now)?;
        }
        let revocations = read(&revocations)?;
        new_certs.write(
            INVENTORY_FILE,
            &(serde_json::to_string_pretty(&self.inventory)? + "\n"),
        )?;

        let mut bundles = Vec::new();
        let mut moves = Vec::new();
        let mut until = now;
        for plan in plans {
            let machine = &plan.machine;
            let days = days.unwrap_or_else(|| default_days(plan));
            let identity =
                Identity::new(self.authority.cluster(), Role::Node, machine.name.clone())?;
            let issued = self.authority.issue(&identity, &[], days, now)?;
            until = issued.not_after;
            let bundle = PrivateDir::create(&self.dir, UNFINISHED)?;
            bundle.write_certificates(&self.authority, &issued)?;
            bundle.write(CRL_FILE, &revocations)?;
            bundle.write(CONFIG_FILE, &plan.config)?;
            moves.push((
                bundle.path().to_owned(),
                self.dir.join(machine.name.as_str()),
            ));
            bundles.push(bundle);
            // For `quorate certs revoke --node`.
            let copy = format!("{}.pem", machine.name);
            new_certs.write(&copy, &issued.cert_pem)?;
            if !self.is_new() {
                moves.push((new_certs.path().join(&copy), certs.join(copy)));
            }
        }
        let (aside, old_certificates) = self.moves_aside(replaced)?;
        let is_taken = |to: &PathBuf| exists(to) && aside.iter().all(|(from, _)| from != to);
        if let Some((_, taken)) = moves.iter().find(|(_, to)| is_taken(to)) {
            bail!("{} exists already and is not overwritten", taken.display());
        }
        moves.push(if self.is_new() {
            (new_certs.path().to_owned(), certs)
        } else {
            (
                new_certs.path().join(INVENTORY_FILE),
                certs.join(INVENTORY_FILE),
            )
        });
        move_all(&[aside, moves].concat())?;
        drop(bundles);
        Ok(WrittenBundles {
            until,
            old_certificates,
        })
    }

    /// How the bundles and certificates of these machines are renamed, and the new names of the certificates.
    fn moves_aside(&self, names: &[NodeId]) -> anyhow::Result<(Vec<Move>, Vec<PathBuf>)> {
        let files = |name: &str| {
            let certificate = self.dir.join(AUTHORITY_DIR).join(format!("{name}.pem"));
            [self.dir.join(name), certificate]
        };
        let mut moves = Vec::new();
        let mut certificates = Vec::new();
        for name in names {
            let old = (1..=REPLACEMENTS_MAX)
                .map(|number| files(&format!("{name}.old-{number}")))
                .find(|old| !old.iter().any(|path| exists(path)))
                .with_context(|| format!("delete the files named {name}.old-* first"))?;
            certificates.push(old[1].clone());
            let all = files(name.as_str()).into_iter().zip(old);
            moves.extend(all.filter(|(from, _)| exists(from)));
        }
        Ok((moves, certificates))
    }
}

/// How long the certificate in a bundle lasts. A solitary node has no peers that would check it.
fn default_days(plan: &BundlePlan) -> u32 {
    if plan.checked.settings.is_solitary() {
        AUTHORITY_DAYS
    } else {
        NODE_DAYS
    }
}

/// A rename of a file: the old path and the new one.
type Move = (PathBuf, PathBuf);

/// The configuration file of a bundle, without the environment: that is not the one of its machine.
fn config_in(bundle: &Path) -> Option<Sources> {
    let path = bundle.join(CONFIG_FILE);
    let text = read(&path).ok()?;
    Some(Sources {
        file: Some((path, text)),
        ..Sources::default()
    })
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Renames all files, or undoes the renames so far if one fails.
fn move_all(moves: &[Move]) -> anyhow::Result<()> {
    for (done, (from, to)) in moves.iter().enumerate() {
        if let Err(error) = fs::rename(from, to) {
            for (from, to) in moves[..done].iter().rev() {
                drop(fs::rename(to, from));
            }
            return Err(error).with_context(|| format!("cannot create {}", to.display()));
        }
    }
    Ok(())
}

fn read(path: &Path) -> anyhow::Result<String> {
    let read = || anyhow::Ok(read_text(File::open(path)?, FILE_BYTES_MAX)?);
    read().with_context(|| format!("cannot read {}", path.display()))
}

const INVENTORY_FILE: &str = "machines.json";
const UNFINISHED: &str = ".unfinished-";
const REPLACEMENTS_MAX: u32 = 1_000;
const AUTHORITY_DAYS: u32 = 3650;
const NODE_DAYS: u32 = 365;
const FILE_BYTES_MAX: u64 = 1 << 20;
