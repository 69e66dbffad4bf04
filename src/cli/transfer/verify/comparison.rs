//! Compares batches of keys, looks again at those that differ, and repairs them.

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;
use std::time::Duration;

use tokio::time::Instant;

use super::difference::{Contents, Difference};
use super::report::Report;
use crate::cli::transfer::fingerprint::Precision;
use crate::cli::transfer::key_copy::{BATCH_KEYS, DATABASES, Scanned, SizeLimits, Visit, encoded};
use crate::cli::transfer::progress::TransferProgress;
use crate::cli::transfer::scope::Key;
use crate::cli::transfer::server::{RespClient, ServerRefusal, parsed, with_retries};
use crate::cli::transfer::source::LiveSource;
use crate::cli::transfer::target::ImportTarget;
use crate::cli::transfer::values::ValueReader;
use quorate_env::{Clock, SystemClock};

/// What may be done about a difference.
#[derive(Clone, Copy)]
pub(super) struct Remedies {
    pub(super) copies: bool,
    pub(super) deletes: bool,
}

/// Both servers, and the keys that are not settled yet.
pub(super) struct Comparison<'a, 'out> {
    pub(super) source: &'a mut LiveSource,
    target: ImportTarget<'a>,
    limits: SizeLimits,
    precision: Precision,
    remedies: Remedies,
    report: &'a mut Report<'out>,
    /// In the order in which they are due.
    suspects: VecDeque<(Instant, Suspect)>,
    suspects_bytes: usize,
}

/// A key that has to be read on both sides.
struct Suspect {
    key: Key,
    looks: u8,
    /// What the source and the cluster held at the last look.
    seen: Option<[Contents; 2]>,
    /// What was wrong with it, if it was repaired since.
    repaired: Option<Difference>,
}

impl<'a, 'out> Comparison<'a, 'out> {
    /// `unused`: the target lists nothing by itself.
    pub(super) fn new(
        source: &'a mut LiveSource,
        node: RespClient,
        remedies: Remedies,
        report: &'a mut Report<'out>,
        unused: &'a mut dyn Write,
    ) -> anyhow::Result<Self> {
        let mut progress = TransferProgress::new(unused);
        progress.refused = Some(Vec::new());
        Ok(Self {
            precision: source.precision()?,
            source,
            limits: node.size_limits(),
            target: ImportTarget::new(node, progress),
            remedies,
            report,
            suspects: VecDeque::new(),
            suspects_bytes: 0,
        })
    }

    /// Takes what the cluster holds under some keys of one database.
    pub(super) fn on_cluster_keys(&mut self, batch: Vec<(Key, Contents)>) -> anyhow::Result<()> {
        self.report.on_compared(batch.len());
        let (keys, found): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let suspects = Vec::from_iter(keys.into_iter().map(Suspect::new));
        self.look(suspects, found)?;
        self.settle_due()
    }

    /// Takes some names of the source's keys. Those that the cluster has were compared already.
    pub(super) fn on_source_keys(
        &mut self,
        database: u32,
        names: Vec<Vec<u8>>,
    ) -> anyhow::Result<()> {
        let mut missing = Vec::new();
        for (name, absence) in self.absent(database, names)? {
            self.report.on_compared(1);
            let suspect = Suspect::new(Key { database, name });
            match absence {
                Difference::Skipped(_) => self.report.on_left(&suspect.key, &absence)?,
                _ => missing.push(suspect),
            }
        }
        let nothing = vec![Contents::Nothing; missing.len()];
        self.look(missing, nothing)?;
        self.settle_due()
    }

    /// `meanwhile` is called between batches.
    pub(super) fn settle_all(&mut self, meanwhile: &mut dyn FnMut()) -> anyhow::Result<()> {
        while !self.suspects.is_empty() {
            self.settle_batch()?;
            meanwhile();
        }
        Ok(())
    }

    /// Also waits for those that are not due, while there are too many.
    fn settle_due(&mut self) -> anyhow::Result<()> {
        let now = SystemClock.monotonic();
        while self.suspects_bytes > SUSPECTS_BYTES_MAX
            || self.suspects.front().is_some_and(|(due, _)| *due <= now)
        {
            self.settle_batch()?;
        }
        Ok(())
    }

    fn settle_batch(&mut self) -> anyhow::Result<()> {
        let mut batch = Vec::<Suspect>::new();
        let fits = |batch: &[Suspect], next: &Suspect| {
            let first = batch.first();
            batch.len() < BATCH_KEYS
                && first.is_none_or(|first| first.key.database == next.key.database)
        };
        while let Some((due, suspect)) = self.suspects.pop_front_if(|(_, next)| fits(&batch, next))
        {
            while let Some(wait) = due.checked_duration_since(SystemClock.monotonic()) {
                std::thread::sleep(wait);
            }
            self.suspects_bytes -= suspect.bytes();
            batch.push(suspect);
        }
        let found = self.read_cluster(&batch)?;
        self.look(batch, found)
    }

    /// Compares keys of one database with the source. `in_cluster`: what the cluster holds under each.
    fn look(&mut self, suspects: Vec<Suspect>, in_cluster: Vec<Contents>) -> anyhow::Result<()> {
        let limits = self.limits;
        let in_source = read(&suspects, |database, names, visit| {
            self.source.read_keys(database, &names, limits, visit)
        })?;
        let now = SystemClock.wall().0;
        let mut repairs = Vec::new();
        for (mut suspect, (source, cluster)) in suspects
            .into_iter()
            .zip(in_source.into_iter().zip(in_cluster))
        {
            suspect.looks += 1;
            let Some(difference) = Difference::between(&source, &cluster, self.precision, now)
            else {
                if let Some(former) = &suspect.repaired {
                    self.report.on_repaired(&suspect.key, former)?;
                }
                continue;
            };
            let is_unchanged = suspect
                .seen
                .as_ref()
                .is_some_and(|[in_source, in_cluster]| {
                    in_source.is_same(&source, self.precision)
                        && in_cluster.is_same(&cluster, self.precision)
                });
            suspect.seen = Some([source, cluster]);
            if is_unchanged || matches!(difference, Difference::Skipped(_)) {
                self.report.on_left(&suspect.key, &difference)?;
            } else if suspect.looks >= LOOKS_MAX {
                self.report.on_left(&suspect.key, &Difference::Changing)?;
            } else if self.remedies.allow(&difference) {
                repairs.push((suspect, difference));
            } else {
                self.look_again(suspect);
            }
        }
        self.repair(repairs)
    }

    /// Repairs keys of one database, and compares them again at once.
    fn repair(&mut self, repairs: Vec<(Suspect, Difference)>) -> anyhow::Result<()> {
        let Some(database) = repairs.first().map(|(first, _)| first.key.database) else {
            return Ok(());
        };
        let (extra, others): (Vec<_>, Vec<_>) = repairs
            .iter()
            .partition(|(_, difference)| *difference == Difference::Extra);
        let names = Vec::from_iter(others.iter().map(|(suspect, _)| suspect.key.name.clone()));
        self.source
            .read_keys(database, &names, self.limits, &mut |scanned| {
                self.target.add(scanned)
            })?;
        self.target.delete(
            extra
                .iter()
                .map(|(suspect, _)| suspect.key.clone())
                .collect(),
        )?;
        let refused = self.target.progress.refused.replace(Vec::new());
        let refused = refused.into_iter().flatten();
        let mut refused = BTreeMap::from_iter(refused.map(|(_, name, reason)| (name, reason)));
        let mut repaired = Vec::new();
        for (mut suspect, difference) in repairs {
            if let Some(reason) = refused.remove(&suspect.key.name) {
                self.report
                    .on_left(&suspect.key, &Difference::Skipped(reason))?;
            } else {
                suspect.repaired.get_or_insert(difference);
                repaired.push(suspect);
            }
        }
        let found = self.read_cluster(&repaired)?;
        self.look(repaired, found)
    }

    fn look_again(&mut self, suspect: Suspect) {
        self.suspects_bytes += suspect.bytes();
        self.suspects
            .push_back((SystemClock.monotonic() + PAUSE, suspect));
    }

    fn read_cluster(&mut self, suspects: &[Suspect]) -> anyhow::Result<Vec<Contents>> {
        read(suspects, |database, names, visit| {
            ValueReader::new(&mut self.target.node, SizeLimits::equal(usize::MAX))?
                .read_keys(database, names, visit)
        })
    }

    /// Finds the keys that the cluster lacks, or cannot have.
    fn absent(
        &mut self,
        database: u32,
        names: Vec<Vec<u8>>,
    ) -> anyhow::Result<Vec<(Vec<u8>, Difference)>> {
        if database >= DATABASES {
            let reason = Difference::Skipped(format!("there are only {DATABASES} databases"));
            return Ok(names
                .into_iter()
                .map(|name| (name, reason.clone()))
                .collect());
        }
        let node = &mut self.target.node;
        node.select(database)?;
        let words = [&b"EXISTS"[..]].into_iter();
        let words = Vec::from_iter(words.chain(names.iter().map(Vec::as_slice)));
        if names.is_empty() || parsed::<usize>(node.call(&words)?).ok() == Some(names.len()) {
            return Ok(Vec::new());
        }
        let each = Vec::from_iter(names.iter().map(|name| encoded(&[b"EXISTS", name])));
        with_retries(|| {
            let mut absent = Vec::new();
            for (name, reply) in names.iter().zip(node.pipeline(&each)?) {
                let difference = match ServerRefusal::of(&reply) {
                    Some(refusal) if refusal.is_temporary() => return Err(refusal.into()),
                    Some(refusal) => Difference::Skipped(refusal.to_string()),
                    None if parsed(reply)? => continue,
                    None => Difference::Missing,
                };
                absent.push((name.clone(), difference));
            }
            Ok(absent)
        })
    }
}

impl Remedies {
    fn allow(self, difference: &Difference) -> bool {
        if *difference == Difference::Extra {
            self.deletes
        } else {
            self.copies
        }
    }
}

impl Suspect {
    const fn new(key: Key) -> Self {
        Self {
            key,
            looks: 0,
            seen: None,
            repaired: None,
        }
    }

    /// About how much memory it takes.
    const fn bytes(&self) -> usize {
        self.key.name.len() + 512
    }
}

/// What one server holds under each of these keys, which are in one database.
fn read(
    suspects: &[Suspect],
    read_keys: impl FnOnce(u32, Vec<Vec<u8>>, &mut Visit<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<Contents>> {
    let Some(first) = suspects.first() else {
        return Ok(Vec::new());
    };
    let names = suspects.iter().map(|suspect| suspect.key.name.clone());
    let mut found = BTreeMap::new();
    read_keys(
        first.key.database,
        names.collect(),
        &mut |scanned: Scanned| {
            found.extend(Contents::of(scanned)?);
            Ok(())
        },
    )?;
    let each = suspects.iter().map(|suspect| found.get(&suspect.key));
    Ok(each
        .map(|found| found.cloned().unwrap_or_default())
        .collect())
}

/// Between two looks at a key. A write that `import --follow` passes on has arrived by then.
const PAUSE: Duration = Duration::from_secs(1);
const LOOKS_MAX: u8 = 5;
const SUSPECTS_BYTES_MAX: usize = 16 << 20;
