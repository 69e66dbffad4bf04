//! The header, lengths, strings and checksum of an RDB file.

use std::io::BufRead;

use crc::{CRC_64_REDIS, Crc, Digest, Table};

use super::codes::encoding;
use crate::cli::transfer::files::input::{CheckedInput, Checksum, damaged};

/// Whose RDB format a file has. Redis and Valkey have given the same numbers to different things.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    /// The format of Redis, and of Valkey up to version 8.
    Redis,
    Valkey,
}

/// A file whose header was read.
pub(super) struct RdbInput<'a> {
    input: CheckedInput<'a, Crc64>,
    pub(super) dialect: Dialect,
    /// Whether the file's RDB version may have records that this reader does not know.
    pub(super) is_newer: bool,
    has_checksum: bool,
}

type Crc64 = Digest<'static, u64, Table<16>>;

/// What stands before a string.
enum Prefix {
    Length(u64),
    Encoding(u64),
}

impl<'a> RdbInput<'a> {
    pub(super) fn open(input: &'a mut dyn BufRead) -> anyhow::Result<Self> {
        static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
        let mut input = CheckedInput::new(input, CRC.digest());
        let header: [u8; 9] = input.array()?;
        let (dialect, digits, newest) = match header.strip_prefix(b"VALKEY") {
            Some(digits) => (Dialect::Valkey, digits, VALKEY_VERSION),
            None => (Dialect::Redis, &header[5..], REDIS_VERSION),
        };
        let version: u32 = String::from_utf8_lossy(digits)
            .parse()
            .map_err(|_no_number| damaged("its header is wrong"))?;
        Ok(Self {
            input,
            dialect,
            is_newer: version > newest,
            has_checksum: version >= CHECKSUM_SINCE,
        })
    }

    /// Checks the checksum, which is 0 with `rdbchecksum no`. Returns the beginning of what follows it.
    pub(super) fn finish(mut self) -> anyhow::Result<Vec<u8>> {
        if self.has_checksum {
            let computed = self.input.checksum.clone().finalize();
            if ![0, computed].contains(&u64::from_le_bytes(self.input.array()?)) {
                return Err(damaged("its checksum is wrong"));
            }
        }
        self.input.rest()
    }

    pub(super) fn byte(&mut self) -> anyhow::Result<u8> {
        self.input.byte()
    }

    /// Unix time in milliseconds. `None`: it is negative.
    pub(super) fn time(&mut self) -> anyhow::Result<Option<u64>> {
        Ok(i64::from_le_bytes(self.input.array()?).try_into().ok())
    }

    pub(super) fn seconds(&mut self) -> anyhow::Result<u64> {
        Ok(u32::from_le_bytes(self.input.array()?).into())
    }

    /// A binary score, as text.
    pub(super) fn score(&mut self) -> anyhow::Result<Vec<u8>> {
        Ok(format!("{:?}", f64::from_le_bytes(self.input.array()?)).into_bytes())
    }

    /// A score as Redis 3 has saved it.
    pub(super) fn text_score(&mut self) -> anyhow::Result<Vec<u8>> {
        Ok(match self.byte()? {
            253 => b"nan".to_vec(),
            254 => b"inf".to_vec(),
            255 => b"-inf".to_vec(),
            length => self.input.bytes(length.into())?,
        })
    }

    pub(super) fn length(&mut self) -> anyhow::Result<u64> {
        match self.prefix()? {
            Prefix::Length(length) => Ok(length),
            Prefix::Encoding(_) => Err(damaged("a length is missing")),
        }
    }

    /// `None`: it is longer than this, and was skipped.
    pub(super) fn string(&mut self, bytes_max: usize) -> anyhow::Result<Option<Vec<u8>>> {
        let number = match self.prefix()? {
            Prefix::Length(length) if length > bytes_max as u64 => {
                return self.skip(length).map(|()| None);
            }
            Prefix::Length(length) => return self.input.bytes(length).map(Some),
            Prefix::Encoding(encoding::LZF) => return self.compressed(bytes_max),
            Prefix::Encoding(encoding::INT8) => i8::from_le_bytes(self.input.array()?).into(),
            Prefix::Encoding(encoding::INT16) => i16::from_le_bytes(self.input.array()?).into(),
            Prefix::Encoding(encoding::INT32) => i32::from_le_bytes(self.input.array()?),
            Prefix::Encoding(_) => return Err(damaged("a string has an unknown encoding")),
        };
        Ok(Some(number.to_string().into_bytes()))
    }

    pub(super) fn skip(&mut self, bytes: u64) -> anyhow::Result<()> {
        self.input.skip(bytes)
    }

    pub(super) fn skip_string(&mut self) -> anyhow::Result<()> {
        self.string(0).map(drop)
    }

    pub(super) fn skip_lengths(&mut self, count: u8) -> anyhow::Result<()> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    fn prefix(&mut self) -> anyhow::Result<Prefix> {
        let first = self.byte()?;
        let low = u64::from(first & 0x3f);
        Ok(match first {
            ..0x40 => Prefix::Length(low),
            0x40..0x80 => Prefix::Length(low << 8 | u64::from(self.byte()?)),
            0x80 => Prefix::Length(u32::from_be_bytes(self.input.array()?).into()),
            0x81 => Prefix::Length(u64::from_be_bytes(self.input.array()?)),
            0x82..0xc0 => return Err(damaged("a length has an unknown encoding")),
            0xc0.. => Prefix::Encoding(low),
        })
    }

    fn compressed(&mut self, bytes_max: usize) -> anyhow::Result<Option<Vec<u8>>> {
        let stored = self.length()?;
        let length = self.length()?;
        if length.max(stored) > bytes_max as u64 {
            return self.skip(stored).map(|()| None);
        }
        let packed = self.input.bytes(stored)?;
        let value = usize::try_from(length)
            .ok()
            .filter(|_| length <= stored * LZF_RATIO_MAX);
        match value.map(|length| lzf::decompress(&packed, length)) {
            Some(Ok(value)) if value.len() as u64 == length => Ok(Some(value)),
            _ => Err(damaged("a compressed string has a wrong length")),
        }
    }
}

impl Checksum for Crc64 {
    fn add(&mut self, bytes: &[u8]) {
        self.update(bytes);
    }
}

/// The newest known RDB version of Redis, that of Redis 8.8. `VALKEY_VERSION` is that of Valkey 9.1.
const REDIS_VERSION: u32 = 14;
const VALKEY_VERSION: u32 = 80;
const CHECKSUM_SINCE: u32 = 5;
/// Three bytes of LZF stand for at most 264.
const LZF_RATIO_MAX: u64 = 88;
