//! Replaces the segments of a log by an image, removes the files that are no longer needed, and seals the log at a stop.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout_at};
use tracing::{debug, info, warn};

use super::format::{Content, FileName, remove_files, remove_runs, set_aside};
use super::writer::{LogStatus, WriteLog};
use crate::image_file::format::{ImageWriter, Label, Section};
use quorate_core::model::{Backoff, HlcTime, PartitionId, lock};
use quorate_env::{DiskError, give_way};

impl WriteLog {
    pub(super) async fn keep_compacting(self: &Arc<Self>) {
        let unsaved = &self.store.unsaved;
        let mut changes = self.status.subscribe();
        let mut backoff = BACKOFF;
        let mut daily = self.env.clock.monotonic() + AGE_MAX;
        let mut was_on = unsaved.is_on();
        loop {
            let has_work = changes.wait_for(|status| {
                unsaved.is_on() != was_on
                    || (was_on && self.needs_image(status))
                    || status.ends_earlier.is_some()
            });
            if timeout_at(daily, has_work).await.is_err() {
                daily += AGE_MAX;
                // So that deleted values leave the disk.
                self.status
                    .send_modify(|status| status.wants_image |= status.has_changes);
            }
            if std::mem::replace(&mut was_on, unsaved.is_on()) && !was_on {
                self.aside(Self::remove_own).await;
            }
            let status = self.status.borrow().clone();
            let is_done = if was_on && self.needs_image(&status) {
                self.compact().await == Some(true)
            } else if let Some(has_flaw) = status.ends_earlier {
                self.end_earlier(has_flaw).await
            } else {
                true
            };
            if is_done {
                backoff = BACKOFF;
            } else {
                sleep(backoff.take()).await;
            }
        }
    }

    fn needs_image(&self, status: &LogStatus) -> bool {
        // The first segment begins with all that was restored, as an image would.
        let worth = status.image_bytes.unwrap_or_else(|| 2 * self.store.bytes());
        status.has_gap
            || status.wants_image
            || status.bytes > worth.max(self.compacted_from.load(Ordering::Relaxed))
    }

    /// Returns whether there is a new image.
    async fn compact(self: &Arc<Self>) -> Option<bool> {
        let Some((segment, before)) = self.aside(Self::begin_compaction).await? else {
            return Some(false);
        };
        let this = Arc::clone(self);
        let is_closed = |log: &Self| log.is_closed.load(Ordering::Relaxed);
        let written = self
            .env
            .tasks
            .offload_background(move || this.write_image(segment, is_closed));
        let written = written.await.ok()?;
        // The image may have records that a cut would void.
        let is_safe = written.is_ok() && self.outlast_cuts().await;
        self.aside(move |log| log.end_compaction(segment, &before, written, is_safe))
            .await
    }

    /// Begins the segment of the next image. Returns its name, and the status before it.
    fn begin_compaction(&self) -> Option<(FileName, LogStatus)> {
        let files = &mut *lock(&self.files);
        self.write_frame(files, None);
        self.begin_segment(files);
        files.seed?;
        let before = self.status.borrow().clone();
        self.status.send_modify(|status| {
            status.is_compacting = true;
            status.wants_image = false;
            status.has_changes = false;
        });
        // The first frame has the rules, which tell what the image holds.
        self.write_frame(files, None);
        Some((self.segment(files), before))
    }

    /// Returns the length of its records.
    fn write_image(
        &self,
        segment: FileName,
        must_end: impl Fn(&Self) -> bool,
    ) -> Result<u64, DiskError> {
        let rules = self.store.unsaved.rules();
        let mut bytes = 0;
        let mut fill = |out: &mut dyn Write| {
            let mut writer = ImageWriter::begin(
                BufWriter::with_capacity(WRITTEN_BYTES, out),
                &Label::default(),
            )?;
            for partitions in (0..self.store.groups()).flat_map(|group| self.store.parts_of(group))
            {
                if must_end(self) {
                    return Err(io::Error::other("the node has stopped"));
                }
                let copies = self.store.copy_out(&partitions, |key| rules.keeps(key));
                for (&partition, records) in partitions.iter().zip(copies) {
                    let floor = self.replica.eviction_floor(partition);
                    bytes += records.iter().map(|part| part.len() as u64).sum::<u64>();
                    writer.add(
                        Section {
                            partition,
                            sealed_at: None,
                            floor,
                            lost_until: HlcTime(0),
                        },
                        &records,
                    )?;
                }
                give_way();
            }
            writer.finish()
        };
        self.env.disk.write_long(
            &segment.with(Content::UnfinishedImage).to_string(),
            &mut fill,
        )?;
        Ok(bytes)
    }

    /// Lets an image replace the earlier files, or else removes it. Returns whether it did the former.
    fn end_compaction(
        &self,
        segment: FileName,
        before: &LogStatus,
        written: Result<u64, DiskError>,
        is_safe: bool,
    ) -> bool {
        let disk = &*self.env.disk;
        let mut files = lock(&self.files);
        let unfinished = segment.with(Content::UnfinishedImage);
        let is_safe =
            is_safe && self.status.borrow().gaps == before.gaps && self.segment(&files) == segment;
        let named = written.and_then(|bytes| {
            if is_safe {
                disk.rename_long(
                    &unfinished.to_string(),
                    &segment.with(Content::Image).to_string(),
                )?;
            }
            Ok(bytes)
        });
        let image_bytes = named.as_ref().ok().copied().filter(|_| is_safe);
        self.status.send_modify(|status| {
            status.is_compacting = false;
            status.has_failed_image = named.is_err();
            status.wants_image |= image_bytes.is_none();
            if image_bytes.is_some() {
                status.has_gap = false;
                status.bytes -= before.bytes.min(status.bytes);
                status.image_bytes = image_bytes;
                self.store.unsaved.on_saved(status.saved_until());
            }
        });
        if image_bytes.is_some() {
            debug!(image_bytes, "compacted the write log");
            self.set_error(None);
            // To remove a long file takes longer than a frame may wait.
            drop(files);
            remove_files(disk, |name| {
                name.run == self.run && name.number < segment.number
            });
            return true;
        }
        if before.has_gap && self.segment(&files) == segment {
            // Without its image, this segment is of no use.
            files.seed = None;
            self.on_gap(named.as_ref().err());
        } else if let Err(error) = named {
            warn!(%error, "cannot compact the write log, which goes on growing");
        }
        remove_files(disk, |name| {
            name == unfinished || (before.has_gap && name == segment)
        });
        false
    }

    /// Removes the files of earlier runs, as soon as no crash would need them. Returns whether it did.
    async fn end_earlier(self: &Arc<Self>, has_flaw: bool) -> bool {
        if self.store.unsaved.is_on() && !self.outlast_cuts().await {
            return false;
        }
        let end = move |log: &Self| {
            let mut files = lock(&log.files);
            if log.store.unsaved.is_on() {
                // First, so that a crash in between does not find half of them.
                files.stands_alone = !log.status.borrow().has_gap;
                log.write_frame(&mut files, None);
                if log.status.borrow().has_gap {
                    return false;
                }
            }
            if has_flaw {
                set_aside(&*log.env.disk, log.run);
            } else {
                drop(files);
                remove_runs(&*log.env.disk, log.run);
            }
            log.status.send_modify(|status| status.ends_earlier = None);
            true
        };
        self.aside(end).await == Some(true)
    }

    /// The log was turned off, so what it holds would be outdated.
    fn remove_own(&self) {
        lock(&self.files).seed = None;
        remove_files(&*self.env.disk, |name| name.run == self.run);
        self.set_error(None);
    }

    /// Saves the last changes of a node that acknowledges nothing any more, however long that takes. The log then has all that
    /// the node has acknowledged in these partitions. Returns whether it does.
    pub(crate) fn seal(&self, epoch: u64, partitions: BTreeSet<PartitionId>) -> bool {
        self.is_closed.store(true, Ordering::Relaxed);
        self.write_frame(&mut lock(&self.files), None);
        let status = self.status.borrow().clone();
        if (status.has_gap || status.wants_image || status.is_compacting)
            && let Some((segment, before)) = self.begin_compaction()
        {
            info!("writing an image of the kept keys");
            self.end_compaction(segment, &before, self.write_image(segment, |_| false), true);
        }
        let files = &mut *lock(&self.files);
        // In a frame of its own, which shows that all others were synced.
        self.write_frame(files, Some((epoch, partitions)));
        files.seed = None;
        !self.status.borrow().has_gap
    }

    /// Writes the image of the cache keys, after the seal.
    pub(crate) fn write_cache(
        &self,
        fill: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), DiskError> {
        let name = self.segment(&lock(&self.files)).with(Content::Cache);
        self.write_file(name, fill)
    }
}

/// After this time, a log with changes is compacted however short it is.
const AGE_MAX: Duration = Duration::from_hours(24);
/// An attempt on a full disk may write much before it fails.
const BACKOFF: Backoff = Backoff::millis(500, 10_000);
const WRITTEN_BYTES: usize = 256 * 1024;
