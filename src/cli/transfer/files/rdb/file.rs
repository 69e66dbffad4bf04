//! The header and the checksum of an RDB file.

use std::io::BufRead;

use crc::{CRC_64_REDIS, Crc, Digest, Table};

use crate::cli::transfer::files::input::{CheckedInput, Checksum, damaged};
use quorate_command::rdb::{Dialect, RdbError, RdbInput, RdbSource};

/// A file whose header was read.
pub(super) struct RdbFile<'a> {
    pub(super) input: FileInput<'a>,
    /// Whether the file's RDB version may have records that this reader does not know.
    pub(super) is_newer: bool,
    has_checksum: bool,
}

pub(super) type FileInput<'a> = RdbInput<CheckedInput<'a, Crc64>>;
type Crc64 = Digest<'static, u64, Table<16>>;

impl<'a> RdbFile<'a> {
    pub(super) fn open(input: &'a mut dyn BufRead) -> anyhow::Result<Self> {
        static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
        let mut input = CheckedInput::new(input, CRC.digest());
        let header: [u8; 9] = input.array()?;
        let (dialect, digits) = match header.strip_prefix(b"VALKEY") {
            Some(digits) => (Dialect::Valkey, digits),
            None => (Dialect::Redis, &header[5..]),
        };
        let version: u32 = String::from_utf8_lossy(digits)
            .parse()
            .map_err(|_| damaged("its header is wrong"))?;
        Ok(Self {
            input: RdbInput::new(input, dialect),
            is_newer: version > dialect.newest_version().into(),
            has_checksum: version >= CHECKSUM_SINCE,
        })
    }

    /// Checks the checksum, which is 0 with `rdbchecksum no`. Returns the beginning of what follows it.
    pub(super) fn finish(self) -> anyhow::Result<Vec<u8>> {
        let mut input = self.input.into_source();
        if self.has_checksum {
            let computed = input.checksum.clone().finalize();
            if ![0, computed].contains(&u64::from_le_bytes(input.array()?)) {
                return Err(damaged("its checksum is wrong"));
            }
        }
        input.rest()
    }
}

impl RdbSource for CheckedInput<'_, Crc64> {
    type Error = anyhow::Error;

    fn read_array<const N: usize>(&mut self) -> anyhow::Result<[u8; N]> {
        self.array()
    }

    fn read_bytes(&mut self, count: u64) -> anyhow::Result<Vec<u8>> {
        self.bytes(count)
    }

    fn skip_bytes(&mut self, count: u64) -> anyhow::Result<()> {
        self.skip(count)
    }

    fn damaged(why: RdbError) -> anyhow::Error {
        damaged(why)
    }
}

impl Checksum for Crc64 {
    fn add(&mut self, bytes: &[u8]) {
        self.update(bytes);
    }
}

const CHECKSUM_SINCE: u32 = 5;
