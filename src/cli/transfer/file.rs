//! The file of an export: RESP commands between a header with the version and a trailer with a checksum.
//! docs/coming-from-redis.md describes the format, which later releases must keep reading.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, bail, ensure};
use xxhash_rust::xxh3::Xxh3;

use super::key_copy::{KeyCopy, Verb, encoded};

/// Writes `NAME.partial`, which is renamed when it is complete and otherwise removed.
pub(super) struct ExportWriter {
    file: BufWriter<File>,
    path: PathBuf,
    partial: PathBuf,
    is_renamed: bool,
    checksum: Xxh3,
    database: Option<u32>,
}

impl ExportWriter {
    pub(super) fn create(path: &Path) -> anyhow::Result<Self> {
        let is_special = |path: &Path| fs::symlink_metadata(path).is_ok_and(|it| !it.is_file());
        ensure!(
            path != Path::new("-") && !is_special(path),
            "it must be a regular file"
        );
        let partial = path.with_added_extension("partial");
        ensure!(!is_special(&partial), "{} is in the way", partial.display());
        // A killed export leaves its file behind, but not its lock.
        if let Ok(left) = File::open(&partial) {
            left.try_lock().context("another export is writing it")?;
            fs::remove_file(&partial)?;
        }
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&partial)?;
        file.try_lock().context("cannot lock it")?;
        let mut writer = Self {
            file: BufWriter::new(file),
            path: path.to_owned(),
            partial,
            is_renamed: false,
            checksum: Xxh3::new(),
            database: None,
        };
        writer.write(&encoded(&[
            b"ECHO",
            format!("{HEADER}{VERSION}").as_bytes(),
        ]))?;
        Ok(writer)
    }

    pub(super) fn add(&mut self, copy: &KeyCopy) -> anyhow::Result<()> {
        if self.database.replace(copy.database) != Some(copy.database) {
            self.write(&encoded(&[b"SELECT", copy.database.to_string().as_bytes()]))?;
        }
        copy.commands
            .iter()
            .try_for_each(|(_, command)| self.write(command))
    }

    pub(super) fn finish(mut self) -> anyhow::Result<()> {
        self.write(&trailer(&self.checksum))?;
        self.file.flush()?;
        self.file.get_ref().sync_all()?;
        fs::rename(&self.partial, &self.path)?;
        self.is_renamed = true;
        Ok(File::open(self.path.with_file_name("."))?.sync_all()?)
    }

    fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.checksum.update(bytes);
        Ok(self.file.write_all(bytes)?)
    }
}

impl Drop for ExportWriter {
    fn drop(&mut self) {
        if !self.is_renamed {
            drop(fs::remove_file(&self.partial));
        }
    }
}

/// An export whose version and checksum are right.
pub(super) struct ExportReader {
    file: File,
    /// Where the header ends.
    start: u64,
    /// Where the trailer begins.
    end: u64,
}

impl ExportReader {
    /// Reads the whole file, in constant memory.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        ensure!(
            fs::metadata(path)?.is_file(),
            "it must be a regular file, because it is checked before it is loaded"
        );
        let file = File::open(path)?;
        let mut input = BufReader::new(&file);
        check_header(&mut input)?;
        let start = input.stream_position()?;
        let mut checksum = Xxh3::new();
        let end = file
            .metadata()?
            .len()
            .saturating_sub(trailer(&checksum).len() as u64);
        input.rewind()?;
        let mut body = input.take(end);
        while let bytes @ [_, ..] = body.fill_buf()? {
            checksum.update(bytes);
            let length = bytes.len();
            body.consume(length);
        }
        let mut found = Vec::new();
        body.into_inner()
            .take(LINE_BYTES_MAX)
            .read_to_end(&mut found)?;
        ensure!(
            start <= end && found == trailer(&checksum),
            "the export is truncated or damaged: its checksum is missing or wrong"
        );
        Ok(Self { file, start, end })
    }

    /// Visits all keys, and holds one at a time.
    pub(super) fn read(
        &self,
        visit: &mut dyn FnMut(KeyCopy) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut input = BufReader::new(&self.file);
        input.seek(std::io::SeekFrom::Start(self.start))?;
        let mut input = input.take(self.end - self.start);
        let (mut database, mut current) = (0, None::<KeyCopy>);
        while input.limit() > 0 {
            let words = command(&mut input)?;
            let words = Vec::from_iter(words.iter().map(Vec::as_slice));
            let (verb, key, args) = match &words[..] {
                [b"SELECT", index] => {
                    database = number(index)?;
                    continue;
                }
                [name, key, args @ ..] => (Verb::parse(name).context(MALFORMED)?, *key, args),
                _ => bail!(MALFORMED),
            };
            ensure!(verb != Verb::Delete || args.is_empty(), MALFORMED);
            let is_complete = |copy: &mut KeyCopy| {
                verb == Verb::Delete || copy.key != key || copy.database != database
            };
            current.take_if(is_complete).map_or(Ok(()), &mut *visit)?;
            let copy = current.get_or_insert_with(|| KeyCopy::new(database, key));
            if let (Verb::Expire, [at]) | (Verb::Set, [_, b"PXAT", at]) = (verb, args) {
                copy.expires_at = Some(number(at)?);
            }
            copy.push(verb, args);
        }
        current.map_or(Ok(()), visit)
    }
}

fn check_header(input: &mut impl BufRead) -> anyhow::Result<()> {
    let head = input.fill_buf()?;
    ensure!(
        !head.starts_with(b"REDIS") && !head.starts_with(b"VALKEY"),
        "it is an RDB file: start a Redis server with it, and import from redis://HOST:PORT"
    );
    let words = command(&mut input.take(LINE_BYTES_MAX)).unwrap_or_default();
    let version = words
        .get(1)
        .and_then(|text| text.strip_prefix(HEADER.as_bytes()));
    let version: u32 =
        number(version.context("it is not from `quorate export`, or it is truncated or damaged")?)?;
    ensure!(
        version == VERSION,
        "the export has format {version}, but this release reads only format {VERSION}"
    );
    Ok(())
}

fn trailer(checksum: &Xxh3) -> Vec<u8> {
    encoded(&[
        b"ECHO",
        format!("{HEADER}end {:016x}", checksum.digest()).as_bytes(),
    ])
}

/// Memory grows with the bytes that are there, not with the lengths that they claim.
fn command(input: &mut impl BufRead) -> anyhow::Result<Vec<Vec<u8>>> {
    let count = length(input, b'*')?;
    ensure!(count <= WORDS_MAX, MALFORMED);
    let word = |_| {
        let bytes = u64::from(length(input, b'$')?) + 2;
        let mut word = Vec::new();
        input.by_ref().take(bytes).read_to_end(&mut word)?;
        ensure!(
            word.len() as u64 == bytes && word.ends_with(b"\r\n"),
            MALFORMED
        );
        word.truncate(word.len() - 2);
        Ok(word)
    };
    (0..count).map(word).collect()
}

fn length(input: &mut impl BufRead, marker: u8) -> anyhow::Result<u32> {
    let mut line = Vec::new();
    input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    let digits = line
        .strip_prefix(&[marker])
        .and_then(|rest| rest.strip_suffix(b"\r\n"));
    number(digits.context(MALFORMED)?)
}

fn number<T: FromStr>(digits: &[u8]) -> anyhow::Result<T> {
    str::from_utf8(digits)
        .ok()
        .and_then(|text| text.parse().ok())
        .context(MALFORMED)
}

const HEADER: &str = "quorate-export ";
const VERSION: u32 = 1;
const MALFORMED: &str =
    "the export is damaged: it has a command that `quorate export` does not write";
/// Enough for the header, the trailer or a length.
const LINE_BYTES_MAX: u64 = 128;
const WORDS_MAX: u32 = 1 << 20;
