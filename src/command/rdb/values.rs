//! Reads values in each of their encodings. Each element takes bytes of the input, so a wrong count ends with it.

use super::error::RdbError;
use super::packed::{PackedItem, Packing};
use super::piece::{Piece, PieceSink, ValueEnd};
use super::primitives::{RdbInput, RdbSource, score};
use super::reader::ValueReader;
use super::streams;
use super::value_type::{Layout, PackedElement, PlainElement, ValueType};

impl<S: RdbSource> RdbInput<S> {
    /// Reads a value, and hands its pieces to the sink until their size exceeds `bytes_max`.
    ///
    /// Time is proportional to the input, unpacked. Memory is that of one string or block, which is not read if it is more
    /// than a megabyte over the limit.
    pub fn value(
        &mut self,
        value_type: ValueType,
        bytes_max: usize,
        sink: &mut PieceSink<'_, S::Error>,
    ) -> Result<ValueEnd, S::Error> {
        let reader = &mut ValueReader::new(self, bytes_max, sink);
        match value_type.0 {
            Layout::String => {
                let string = reader.string()?;
                reader.emit(string.len(), Piece::String(string))?;
            }
            Layout::Plain(element) => {
                (0..reader.input.length()?).try_for_each(|_| plain(reader, element))?;
            }
            Layout::Packed(element, packing) => packed(reader, element, packing)?,
            Layout::Quicklist => (0..reader.input.length()?)
                .try_for_each(|_| packed(reader, PackedElement::OfList, Packing::Ziplist))?,
            Layout::Quicklist2 => (0..reader.input.length()?).try_for_each(|_| node(reader))?,
            Layout::TimedHash => timed_hash(reader)?,
            Layout::TimedListpack => {
                let _earliest = reader.input.time()?;
                packed(reader, PackedElement::TimedField, Packing::Listpack)?;
            }
            Layout::Stream(code) => streams::read(reader, code)?,
            Layout::Array => {
                reader.input.skip_array()?;
                return Ok(ValueEnd::Foreign("array"));
            }
            Layout::Module => {
                reader.input.skip_module()?;
                return Ok(ValueEnd::Foreign("of a module"));
            }
        }
        Ok(reader.end())
    }
}

fn plain<S: RdbSource>(
    reader: &mut ValueReader<'_, S>,
    element: PlainElement,
) -> Result<(), S::Error> {
    let mut expires_at = None;
    if matches!(element, PlainElement::FieldAfterExpiry) {
        expires_at = Some(reader.input.length()?).filter(|at| *at > 0);
    }
    let name = &reader.string()?;
    let piece = match element {
        PlainElement::OfList => Piece::Element(name),
        PlainElement::Member => Piece::Member(name),
        PlainElement::TextScored => Piece::Scored {
            member: name,
            score: reader.input.text_score()?,
        },
        PlainElement::BinaryScored => Piece::Scored {
            member: name,
            score: f64::from_le_bytes(reader.input.array()?),
        },
        PlainElement::Field | PlainElement::FieldAfterExpiry | PlainElement::FieldBeforeExpiry => {
            let value = reader.string()?;
            if matches!(element, PlainElement::FieldBeforeExpiry) {
                expires_at = reader.input.time()?;
            }
            return field(reader, name, &value, expires_at);
        }
    };
    reader.emit(name.len() + 1, piece)
}

fn packed<S: RdbSource>(
    reader: &mut ValueReader<'_, S>,
    element: PackedElement,
    packing: Packing,
) -> Result<(), S::Error> {
    let Some(block) = reader.block(PACKED_SLACK_BYTES)? else {
        return Ok(());
    };
    let mut items = packing.unpack(&block).map_err(S::damaged)?;
    while let Some(name) = items.next().map(PackedItem::text) {
        let mut next = || {
            let item = items.next();
            item.ok_or_else(|| S::damaged(RdbError::IncompleteElement))
        };
        match element {
            PackedElement::OfList => reader.emit(name.len() + 1, Piece::Element(&name))?,
            PackedElement::Member => reader.emit(name.len() + 1, Piece::Member(&name))?,
            PackedElement::Scored => {
                let score = score(&next()?.text()).map_err(S::damaged)?;
                let member = &name;
                reader.emit(name.len() + 1, Piece::Scored { member, score })?;
            }
            PackedElement::Field => field(reader, &name, &next()?.text(), None)?,
            PackedElement::TimedField => {
                let value = next()?.text();
                let at = next()?.number().and_then(|at| u64::try_from(at).ok());
                let at = at.ok_or_else(|| S::damaged(RdbError::NotANumber))?;
                field(reader, &name, &value, (at > 0).then_some(at))?;
            }
        }
    }
    Ok(())
}

/// Reads a node of a list.
fn node<S: RdbSource>(reader: &mut ValueReader<'_, S>) -> Result<(), S::Error> {
    match reader.input.length()? {
        PLAIN_NODE => plain(reader, PlainElement::OfList),
        PACKED_NODE => packed(reader, PackedElement::OfList, Packing::Listpack),
        _ => Err(S::damaged(RdbError::UnknownKind("a list has a node"))),
    }
}

fn timed_hash<S: RdbSource>(reader: &mut ValueReader<'_, S>) -> Result<(), S::Error> {
    let earliest = reader.input.time()?.unwrap_or(0);
    for _ in 0..reader.input.length()? {
        let distance = reader.input.length()?.checked_sub(1);
        let expires_at = distance.map(|distance| earliest.saturating_add(distance));
        let name = reader.string()?;
        let value = reader.string()?;
        field(reader, &name, &value, expires_at)?;
    }
    Ok(())
}

fn field<S: RdbSource>(
    reader: &mut ValueReader<'_, S>,
    name: &[u8],
    value: &[u8],
    expires_at: Option<u64>,
) -> Result<(), S::Error> {
    let piece = Piece::Field {
        name,
        value,
        expires_at,
    };
    reader.emit(name.len() + value.len() + 2, piece)
}

const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;
/// The packed encodings have more overhead than ours.
const PACKED_SLACK_BYTES: usize = 256 << 10;
