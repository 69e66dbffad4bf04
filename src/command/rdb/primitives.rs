//! The lengths, numbers and strings of the RDB format.

use super::codes::encoding;
use super::error::RdbError;

/// Whose RDB format is read. Redis and Valkey have given the same numbers to different things.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// The format of Redis, and of Valkey up to version 8.
    Redis,
    /// The format of Valkey since version 9.
    Valkey,
}

impl Dialect {
    /// The newest known RDB version: that of Redis 8.8, or of Valkey 9.1.
    #[must_use]
    pub const fn newest_version(self) -> u16 {
        match self {
            Self::Redis => 14,
            Self::Valkey => 80,
        }
    }
}

/// Where the bytes come from. Each method fails if too few are left.
pub trait RdbSource {
    /// A failure of the source, of the format or of a sink.
    type Error;

    /// The next few bytes.
    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], Self::Error>;

    /// The next bytes. Memory must grow with the bytes that are there, not with `count`.
    fn read_bytes(&mut self, count: u64) -> Result<Vec<u8>, Self::Error>;

    /// Passes over the next bytes.
    fn skip_bytes(&mut self, count: u64) -> Result<(), Self::Error>;

    /// Called before a compressed string is unpacked to so many bytes. A source can limit their sum.
    fn admit_unpacking(&mut self, _bytes: usize) -> Result<(), Self::Error> {
        Ok(())
    }

    /// The error for bytes that break the format.
    fn damaged(why: RdbError) -> Self::Error;
}

/// A source of bytes in the RDB format.
#[derive(Debug)]
pub struct RdbInput<S> {
    source: S,
    dialect: Dialect,
}

/// What stands before a string.
enum Prefix {
    Length(u64),
    Encoding(u64),
}

impl<S: RdbSource> RdbInput<S> {
    /// Reads from where the source stands.
    pub const fn new(source: S, dialect: Dialect) -> Self {
        Self { source, dialect }
    }

    /// The source, which stands behind what was read.
    pub fn into_source(self) -> S {
        self.source
    }

    /// Whose format is read.
    pub const fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// A type or an op code.
    pub fn byte(&mut self) -> Result<u8, S::Error> {
        self.array().map(|[byte]| byte)
    }

    /// Unix time in milliseconds. `None`: it is negative.
    pub fn time(&mut self) -> Result<Option<u64>, S::Error> {
        Ok(i64::from_le_bytes(self.array()?).try_into().ok())
    }

    /// Unix time in seconds.
    pub fn seconds(&mut self) -> Result<u64, S::Error> {
        Ok(u32::from_le_bytes(self.array()?).into())
    }

    /// A length, a count or another number without a sign.
    pub fn length(&mut self) -> Result<u64, S::Error> {
        match self.prefix()? {
            Prefix::Length(length) => Ok(length),
            Prefix::Encoding(_) => Err(S::damaged(RdbError::MissingLength)),
        }
    }

    /// A string in any encoding. `None`: it is longer than `bytes_max`, and was skipped.
    pub fn string(&mut self, bytes_max: usize) -> Result<Option<Vec<u8>>, S::Error> {
        let number = match self.prefix()? {
            Prefix::Length(length) if length > bytes_max as u64 => {
                return self.skip(length).map(|()| None);
            }
            Prefix::Length(length) => return self.source.read_bytes(length).map(Some),
            Prefix::Encoding(encoding::LZF) => return self.compressed(bytes_max),
            Prefix::Encoding(encoding::INT8) => i8::from_le_bytes(self.array()?).into(),
            Prefix::Encoding(encoding::INT16) => i16::from_le_bytes(self.array()?).into(),
            Prefix::Encoding(encoding::INT32) => i32::from_le_bytes(self.array()?),
            Prefix::Encoding(_) => return Err(S::damaged(RdbError::UnknownEncoding("a string"))),
        };
        Ok(Some(number.to_string().into_bytes()))
    }

    /// Passes over so many bytes.
    pub fn skip(&mut self, bytes: u64) -> Result<(), S::Error> {
        self.source.skip_bytes(bytes)
    }

    /// Passes over a string.
    pub fn skip_string(&mut self) -> Result<(), S::Error> {
        self.string(0).map(drop)
    }

    /// Passes over so many lengths.
    pub fn skip_lengths(&mut self, count: u8) -> Result<(), S::Error> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], S::Error> {
        self.source.read_array()
    }

    /// A score as Redis 3 has saved it.
    pub(super) fn text_score(&mut self) -> Result<f64, S::Error> {
        match self.byte()? {
            253 => Ok(f64::NAN),
            254 => Ok(f64::INFINITY),
            255 => Ok(f64::NEG_INFINITY),
            length => score(&self.source.read_bytes(length.into())?).map_err(S::damaged),
        }
    }

    fn prefix(&mut self) -> Result<Prefix, S::Error> {
        let first = self.byte()?;
        let low = u64::from(first & 0x3f);
        Ok(match first {
            ..0x40 => Prefix::Length(low),
            0x40..0x80 => Prefix::Length(low << 8 | u64::from(self.byte()?)),
            0x80 => Prefix::Length(u32::from_be_bytes(self.array()?).into()),
            0x81 => Prefix::Length(u64::from_be_bytes(self.array()?)),
            0x82..0xc0 => return Err(S::damaged(RdbError::UnknownEncoding("a length"))),
            0xc0.. => Prefix::Encoding(low),
        })
    }

    fn compressed(&mut self, bytes_max: usize) -> Result<Option<Vec<u8>>, S::Error> {
        let stored = self.length()?;
        let length = self.length()?;
        if length.max(stored) > bytes_max as u64 {
            return self.skip(stored).map(|()| None);
        }
        let packed = self.source.read_bytes(stored)?;
        let wrong = || S::damaged(RdbError::CompressedLength);
        let is_possible = length <= stored * LZF_RATIO_MAX;
        let length = usize::try_from(length).ok().filter(|_| is_possible);
        let length = length.ok_or_else(wrong)?;
        self.source.admit_unpacking(length)?;
        let value = lzf::decompress(&packed, length).ok();
        let value = value.filter(|value| value.len() == length);
        value.map(Some).ok_or_else(wrong)
    }
}

/// A score that was saved as text.
pub(super) fn score(text: &[u8]) -> Result<f64, RdbError> {
    let score = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    score.ok_or(RdbError::NotANumber)
}

/// Three bytes of LZF stand for at most 264.
const LZF_RATIO_MAX: u64 = 88;
