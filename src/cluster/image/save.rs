//! Saves the records of a node that has stopped: it seals the log, or writes an image.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use tracing::{error, info, warn};

use super::{CopyStanding, OPENED, Restart, SEALED, SavedRecord, UNFINISHED, owner, saved_flushes};
use crate::image_file::format::{ImageWriter, Label, Section};
use crate::membership::Directory;
use quorate_config::Persist;
use quorate_core::model::{CacheRules, HlcTime};
use quorate_core::ring::View;
use quorate_core::wire::Keeping;
use quorate_env::trim_memory;
use quorate_store::Store;

/// The records of a node that acknowledges nothing any more.
#[derive(Debug)]
pub struct Saving {
    restart: Arc<Restart>,
    store: Arc<Store>,
    view: Arc<View>,
    label: Label,
}

impl Saving {
    /// The node must have stopped: a seal promises that the image has all that it has acknowledged.
    #[must_use]
    pub(crate) fn new(
        restart: Arc<Restart>,
        store: Arc<Store>,
        directory: &dyn Directory,
        wait_max: Duration,
    ) -> Self {
        let view = directory.last_view(wait_max).unlent();
        restart.log.identity();
        let label = Label {
            owner: owner(restart.owner.node, &view, directory),
            epoch: view.version(),
            incarnation: directory.incarnation(),
            ..Label::default()
        };
        Self {
            restart,
            store,
            view,
            label,
        }
    }

    /// Saves what the node persists, and logs the outcome. It blocks. `time_max` limits only an image, for which `on_progress`
    /// gets a percentage.
    pub fn persist(&self, time_max: Duration, on_progress: impl Fn(u32)) {
        let restart = &*self.restart;
        if self.view.homes_held(self.label.owner.node) == 0 {
            return;
        }
        let on_group = |group| on_progress(100 * u32::from(group) / u32::from(self.store.groups()));
        match restart.persist() {
            Persist::Off => {}
            Persist::Shutdown => self.write_image(time_max, on_group),
            Persist::Log => {
                restart.await_image();
                let is_unrestored = |partition| {
                    restart.replica.seals.has(partition)
                        && restart.standing(partition) == CopyStanding::Image
                };
                if self.seal_log() && !restart.held().any(is_unrestored) {
                    self.write_cache(time_max, on_group);
                } else {
                    self.write_image(time_max, on_group);
                }
            }
        }
    }

    /// Writes the last changes to the log, for a crash of the process that takes over. It blocks.
    pub fn flush_log(&self) {
        self.restart.log.flush();
    }

    fn seal_log(&self) -> bool {
        let restart = &self.restart;
        let replica = &restart.replica;
        let whole = self.view.params().partitions.all().filter(|&partition| {
            let is_sealed = replica.seals.has(partition)
                && matches!(restart.standing(partition), CopyStanding::Sealed { .. });
            is_sealed || replica.is_complete(partition)
        });
        let is_sealed = restart.log.seal(self.label.epoch, whole.collect());
        if is_sealed {
            info!("sealed the write log");
        } else {
            error!("cannot finish the write log: it lacks the latest changes");
        }
        is_sealed
    }

    fn write_cache(&self, time_max: Duration, on_group: impl Fn(u16)) {
        let rules = self.store.unsaved.rules();
        if rules.keeps_all() {
            return;
        }
        match self
            .restart
            .log
            .write_cache(&mut |out| self.write(out, time_max, Some(&rules), &on_group))
        {
            Ok(()) => info!("saved this node's cache keys"),
            Err(error) => {
                error!(%error, "cannot save this node's cache keys: it will start without them");
            }
        }
    }

    fn write_image(&self, time_max: Duration, on_group: impl Fn(u16)) {
        let Restart { disk, clock, .. } = &*self.restart;
        let begun = clock.monotonic();
        let saved = disk
            .write_long(UNFINISHED, &mut |out| {
                self.write(out, time_max, None, &on_group)
            })
            .and_then(|()| disk.rename_long(UNFINISHED, SEALED));
        match &saved {
            Ok(()) => info!(
                file = SEALED,
                keys = self.store.keys(),
                ms = (clock.monotonic() - begun).as_millis(),
                "saved this node's records"
            ),
            Err(error) => {
                error!(%error, "cannot save this node's records: it will start without them (persist)");
            }
        }
        // A later start would set it aside.
        let _removed = disk.remove_long(if saved.is_ok() { OPENED } else { UNFINISHED });
    }

    /// Writes the image for the process that takes over, and frees each group of records that is written.
    pub fn hand_over(&self, out: &mut dyn Write, time_max: Duration) {
        let free = |group| {
            self.store.abandon(group);
            if group % GROUPS_PER_TRIM == 0 {
                trim_memory();
            }
        };
        if let Err(error) = self.write(out, time_max, None, free) {
            warn!(%error, "cannot hand over the records: the new process copies them from other nodes");
        }
    }

    /// `logged`: the keys that these rules keep are left out.
    fn write(
        &self,
        out: &mut dyn Write,
        time_max: Duration,
        logged: Option<&CacheRules>,
        on_group: impl Fn(u16),
    ) -> io::Result<()> {
        self.restart.await_image();
        let Restart { replica, clock, .. } = &*self.restart;

        let label = Label {
            clock: replica.newest_time(clock.wall()),
            flushes: saved_flushes(replica),
            exemptions: replica.exemptions(),
            ..self.label.clone()
        };
        let mut writer = ImageWriter::begin(BufWriter::new(out), &label)?;
        let deadline = clock.monotonic() + time_max;
        for group in 0..self.store.groups() {
            if clock.monotonic() > deadline {
                warn!(
                    "only {group} of {} groups of partitions were saved in time: raise shutdown_timeout",
                    self.store.groups()
                );
                break;
            }
            self.write_group(group, logged, &mut writer)?;
            on_group(group);
        }
        writer.finish()
    }

    fn write_group(
        &self,
        group: u16,
        logged: Option<&CacheRules>,
        writer: &mut ImageWriter<impl Write>,
    ) -> io::Result<()> {
        let restart = &self.restart;
        let replica = &self.restart.replica;
        let view = &self.view;
        let held = Store::partitions_of(group).filter(|partition| {
            u32::from(partition.0) < self.label.owner.partitions
                && (view.writers(*partition).contains(&self.label.owner.node)
                    || replica
                        .lending
                        .of(*partition)
                        .is_some_and(|lent| lent.keeping >= Some(Keeping::Saved)))
        });
        // Before the records: work on other threads may outlive the node.
        let states = BTreeMap::from_iter(held.map(|partition| {
            (
                partition,
                (
                    replica.seals.has(partition)
                        && view.homes(partition) == restart.view.homes(partition),
                    replica.is_complete(partition),
                ),
            )
        }));
        let mut records = Vec::new();
        self.store.dump(group, |dump| {
            let partition = dump.partition;
            let Some(&(is_sealed, was_complete)) = states.get(&partition) else {
                return Ok(());
            };
            let mut section = Section {
                partition,
                sealed_at: None,
                floor: dump.floor,
                lost_until: HlcTime::default(),
            };
            records.clear();
            dump.show(|key, record, uses| {
                if !logged.is_some_and(|rules| rules.keeps(key)) {
                    SavedRecord { key, record, uses }.write(&mut records);
                }
            });
            if was_complete && replica.is_complete(partition) {
                section.sealed_at = Some(restart.clock.wall());
            } else if is_sealed
                && let Some((image, sealed)) = restart
                    .image_with(partition)
                    .and_then(|image| Some((image, restart.read(partition)?)))
            {
                // The node is stopped before it has restored this. The seal keeps its age.
                restart.carry_over(&sealed, dump.floor, &mut records);
                section.floor = dump.floor.max(sealed.floor);
                section.sealed_at = image.sections[&partition].section.sealed_at;
            }
            section.sealed_at.take_if(|_| dump.has_gaps);
            writer.add(section, &[&records])
        })
    }
}

const GROUPS_PER_TRIM: u16 = 16;
