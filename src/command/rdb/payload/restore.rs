//! From a payload to a value.

use bytes::Bytes;

use super::entry_buffer::EntryBuffer;
use super::error::{PayloadError, check_size, require};
use super::footer::without_footer;
use super::restore_stream::RestoredStream;
use super::source::PayloadSource;
use super::terms::RestoreTerms;
use crate::Held;
use crate::rdb::codes::{KEY_META, types};
use crate::rdb::{Dialect, Piece, RdbInput, ValueEnd, ValueType};
use quorate_core::model::{
    Collected, Collection, FieldExpiries, Fields, Form, Kind, Millis, Ranking, Score,
};

/// The value in a payload, without an expiry of the key. `None`: it is a hash whose fields have all expired.
///
/// A hash with fields that expire has the kind [`Kind::TimedHash`], which repeats the key's expiry in its bytes. So give the
/// result its expiry and put it into a [`State`](crate::State), which makes the record.
///
/// The payload is untrusted. With n for the lesser of the value's limit and 88 times the payload's length, this takes
/// O(n log n) time besides one pass over the payload, and O(n) memory.
pub fn restore(payload: &[u8], terms: RestoreTerms) -> Result<Option<Held>, PayloadError> {
    let (value, dialect) = without_footer(payload)?;
    let mut input = RdbInput::new(PayloadSource::new(value), dialect);
    let mut code = input.byte()?;
    if code == KEY_META && dialect == Dialect::Redis {
        input.skip_metadata()?;
        code = input.byte()?;
    }
    let value_type = ValueType::of(code, dialect).ok_or(PayloadError::BadData)?;
    let kind = value_type.kind().ok_or(PayloadError::BadData)?;
    let mut value = RestoredValue::new(kind, code, terms);
    let bytes_max = value.bytes_max;
    let mut source = input.into_source();
    source.bytes_max = bytes_max;
    let mut input = RdbInput::new(source, dialect);
    match input.value(value_type, bytes_max, &mut |piece| value.take(piece))? {
        ValueEnd::Whole => require(input.into_source().rest.is_empty())?,
        ValueEnd::TooLarge => return Err(PayloadError::TooLarge { bytes_max }),
        ValueEnd::Foreign(_) => return Err(PayloadError::BadData),
    }
    value.finish()
}

/// A value that is being read. Only the parts that its kind needs are filled.
struct RestoredValue {
    kind: Kind,
    terms: RestoreTerms,
    bytes_max: usize,
    string: Vec<u8>,
    entries: EntryBuffer,
    expiries: EntryBuffer,
    stream: RestoredStream,
}

impl RestoredValue {
    fn new(kind: Kind, code: u8, terms: RestoreTerms) -> Self {
        let (form, bytes_max) = if kind == Kind::String {
            (Form::Names, terms.string_bytes_max)
        } else if kind == Kind::Stream {
            (Form::Pairs, terms.stream_bytes_max)
        } else if kind == Kind::Hash {
            (Fields::FORM, terms.collection_bytes_max)
        } else if kind == Kind::SortedSet {
            (Ranking::FORM, terms.collection_bytes_max)
        } else {
            (Form::Names, terms.collection_bytes_max)
        };
        Self {
            kind,
            terms,
            bytes_max,
            string: Vec::new(),
            entries: EntryBuffer::new(form),
            expiries: EntryBuffer::new(Form::Times),
            stream: RestoredStream::new(terms, code >= types::STREAM_LIST_PACKS_5),
        }
    }

    fn take(&mut self, piece: Piece<'_>) -> Result<(), PayloadError> {
        match piece {
            Piece::String(string) => self.string = string,
            Piece::Element(name) | Piece::Member(name) => self.entries.push((name, &[]))?,
            Piece::Scored { member, score } => {
                require(!score.is_nan())?;
                // As it is stored, so that it counts as much.
                let bytes = size_of::<f64>() - score.to_bits().trailing_zeros() as usize / 8;
                self.entries.push((member, &score.to_be_bytes()[..bytes]))?;
            }
            Piece::Field {
                name,
                value,
                expires_at,
            } => {
                self.entries.push((name, value))?;
                if let Some(at) = expires_at {
                    let at = self.terms.lead.to_ring(Millis(at));
                    self.expiries.push((name, &at.0.to_le_bytes()))?;
                }
            }
            Piece::Stream(piece) => self.stream.take(piece)?,
        }
        check_size(self.entries.bytes() + self.expiries.bytes(), self.bytes_max)
    }

    fn finish(mut self) -> Result<Option<Held>, PayloadError> {
        let bytes_max = self.bytes_max;
        let mut kind = self.kind;
        let value = if kind == Kind::String {
            self.string.into()
        } else if kind == Kind::Stream {
            self.stream.finish()?
        } else if self.entries.count() == 0 {
            return Err(PayloadError::BadData);
        } else if kind == Kind::List {
            self.entries.into_bytes()
        } else if kind == Kind::Set {
            self.entries.into_sorted()?
        } else if kind == Kind::SortedSet {
            let members = self.entries.by_name()?;
            let members = members.filter_map(|(name, score)| Some((name, Score::decode(score)?)));
            Collection::from(Ranking::of_members(members)).encode()
        } else {
            let Some(hash) = self.hash()? else {
                return Ok(None);
            };
            kind = hash.0;
            hash.1
        };
        check_size(value.len(), bytes_max)?;
        Ok(Some(Held {
            value,
            kind,
            expires_at: None,
        }))
    }

    /// The kind and the bytes of a hash, without the fields that have expired. `None`: all have.
    fn hash(mut self) -> Result<Option<(Kind, Bytes)>, PayloadError> {
        drop(self.entries.by_name()?);
        let fields = Fields::decode(&self.entries.into_bytes());
        let mut fields = fields.map_err(|_| PayloadError::BadData)?;
        let mut expiries = field_expiries(self.expiries)?;
        let now = self.terms.now;
        if expiries.count_passed(now) > 0 {
            fields = fields.retained(|name| expiries.get(name).is_none_or(|at| at > now));
            expiries = expiries.later_than(now);
        }
        if fields.is_empty() {
            return Ok(None);
        }
        let fields = Collection::from(fields).encode();
        if expiries.is_empty() {
            return Ok(Some((Kind::Hash, fields)));
        }
        let parts = [
            vec![expiries.head(None).into()],
            expiries.parts(),
            vec![fields],
        ];
        Ok(Some((Kind::TimedHash, parts.concat().concat().into())))
    }
}

/// Decodes all expiries at once, behind a [head](FieldExpiries::head) with their number.
fn field_expiries(expiries: EntryBuffer) -> Result<FieldExpiries, PayloadError> {
    let count = expiries.count() as u32;
    let sorted = expiries.into_sorted()?;
    let value = [&u64::MAX.to_le_bytes()[..], &count.to_le_bytes(), &sorted].concat();
    let (expiries, _no_fields) =
        FieldExpiries::split(&value.into()).ok_or(PayloadError::BadData)?;
    Ok(expiries)
}
