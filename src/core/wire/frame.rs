//! Frames: finding their end in a stream of bytes, and decoding their content.

use bytes::{Buf, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes as ByteSlice;
use thiserror::Error;

use super::{RequestHeader, ResponseHeader};
use crate::msgpack::{Decode, DecodeError, Decoder, encode};

/// The size of the length field at the start of a frame.
pub const LENGTH_BYTES: usize = 4;

/// Why bytes from a peer are not a valid frame.
#[derive(Debug, Error)]
pub enum FrameError {
    /// The announced length exceeds the limit. Nothing was allocated for it.
    #[error("frame of {bytes} bytes announced, the limit is {limit}")]
    TooLong {
        /// The announced length.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The content of the frame is not the expected `MessagePack`.
    #[error("malformed frame: {0}")]
    Malformed(#[from] DecodeError),
    /// A frame announces more operations than a request thread may carry out at once.
    #[error("frame of {count} operations announced, the limit is {limit}")]
    TooMany {
        /// The announced number.
        count: u32,
        /// The limit.
        limit: u32,
    },
    /// Hints are sent in frames of their own, with valid keys.
    #[error(
        "a frame mixes operations that are answered separately, or has a hint with an invalid key"
    )]
    Mixed,
    /// A native client has sent an operation of nodes.
    #[error("only nodes may send this operation")]
    Forbidden,
    /// A record has a key that no client can have written.
    #[error("malformed frame: {0}")]
    Key(#[from] crate::model::KeyError),
    /// The flushes in its header are malformed.
    #[error("malformed frame: {0}")]
    Flushes(#[from] crate::model::NotFlushes),
    /// The response does not have one answer for each operation of the request.
    #[error("response has {got} answers, but the request had {want} operations")]
    Count {
        /// How many there are.
        got: u32,
        /// How many there should be.
        want: u32,
    },
}

/// Starts a frame at the end of `out`. Returns its start, for [`finish_frame`].
#[must_use]
pub fn start_frame(header: &impl Serialize, out: &mut Vec<u8>) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    encode(header, out);
    start
}

/// Finishes the frame that starts at `start`, by writing its length there.
pub fn finish_frame(start: usize, out: &mut [u8]) {
    let bytes = out.len() - start - LENGTH_BYTES;
    let length = u32::try_from(bytes).expect("frames are limited to far less than 4 GiB");
    out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
}

/// A response frame that is being written.
#[derive(Debug, Clone, Copy)]
pub struct ResponseFrame {
    start: usize,
    /// The last two fields of the header are known only at the end: the flushes, and a boolean, which
    /// is one byte in `MessagePack`.
    flushes_at: usize,
    is_complete_at: usize,
}

impl ResponseFrame {
    /// Starts one at the end of `out`.
    #[must_use]
    pub fn start(header: &ResponseHeader<'_>, out: &mut Vec<u8>) -> Self {
        let start = start_frame(header, out);
        let is_complete_at = out.len() - 1;
        Self {
            start,
            flushes_at: is_complete_at - encoded_bytes(header.flushes),
            is_complete_at,
        }
    }

    /// Bytes written since it was started.
    #[must_use]
    pub const fn bytes(self, out: &[u8]) -> usize {
        out.len() - self.start
    }

    /// Removes what was written.
    pub fn cancel(self, out: &mut Vec<u8>) {
        out.truncate(self.start);
    }

    /// Finishes it. Only now is it known whether the replica is complete, and which flushes the answers
    /// take into account: another flush may have arrived while they were written.
    pub fn finish(self, is_complete: bool, flushes: Option<&[u8]>, out: &mut Vec<u8>) {
        const FALSE: u8 = 0xc2;
        const TRUE: u8 = 0xc3;
        out[self.is_complete_at] = if is_complete { TRUE } else { FALSE };
        let written = &out[self.flushes_at..self.is_complete_at];
        let flushes = flushes.map(ByteSlice::new);
        let is_same = written.len() == encoded_bytes(flushes)
            && flushes.is_none_or(|flushes| written.ends_with(flushes));
        if !is_same {
            let mut encoded = Vec::new();
            encode(&flushes, &mut encoded);
            out.splice(self.flushes_at..self.is_complete_at, encoded);
        }
        finish_frame(self.start, out);
    }
}

/// The number of bytes that [`encode`] needs for them.
fn encoded_bytes(flushes: Option<&ByteSlice>) -> usize {
    match flushes.map(|flushes| flushes.len()) {
        None => 1,
        Some(bytes @ ..256) => 2 + bytes,
        // They have at most 272 bytes.
        Some(bytes) => 3 + bytes,
    }
}

/// Removes the next whole frame from `input` and returns it without its length. `None`: more bytes are
/// needed.
pub fn split_frame(
    input: &mut BytesMut,
    frame_bytes_max: usize,
) -> Result<Option<Bytes>, FrameError> {
    let Some(length) = input.first_chunk::<LENGTH_BYTES>() else {
        return Ok(None);
    };
    let bytes = u32::from_le_bytes(*length) as usize;
    if bytes > frame_bytes_max {
        return Err(FrameError::TooLong {
            bytes,
            limit: frame_bytes_max,
        });
    }
    if input.len() < LENGTH_BYTES + bytes {
        return Ok(None);
    }
    input.advance(LENGTH_BYTES);
    Ok(Some(input.split_to(bytes).freeze()))
}

/// Reads the header and the operations of a frame, in order.
#[derive(Debug)]
pub struct FrameReader<'a> {
    decoder: Decoder<'a>,
}

impl<'a> FrameReader<'a> {
    /// A reader of a frame without its length.
    #[must_use]
    pub fn new(frame: &'a [u8]) -> Self {
        let decoder = Decoder::new(frame);
        Self { decoder }
    }

    /// The header of a request.
    ///
    /// # Errors
    /// If it is malformed, or announces more than [`OPERATIONS_MAX`] operations.
    pub fn read_request(&mut self) -> Result<RequestHeader<'a>, FrameError> {
        let header: RequestHeader<'a> = self.read()?;
        let count = header.count;
        let limit = OPERATIONS_MAX;
        match count {
            ..=OPERATIONS_MAX => Ok(header),
            _ => Err(FrameError::TooMany { count, limit }),
        }
    }

    /// The next header or operation.
    #[inline]
    pub fn read<T: Decode<'a>>(&mut self) -> Result<T, FrameError> {
        Ok(T::decode(&mut self.decoder)?)
    }

    /// Like [`Self::read`], for a type that only the calling crate decodes, such as a tuple.
    #[inline(never)]
    pub fn read_own<T: Deserialize<'a>>(&mut self) -> Result<T, FrameError> {
        Ok(self.decoder.read()?)
    }
}

/// The maximum number of operations in one request frame. It is a few milliseconds of work for a
/// replica, and several times as many as any node sends together.
pub const OPERATIONS_MAX: u32 = 16_384;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_bytes::Bytes as ByteSlice;

    use super::*;
    use crate::model::{
        ChannelKind, DotRange, Epoch, Expiry, HlcTime, KeyUsage, Kind, Mark, Millis, NodeTag,
        PartitionId, Prior, Record, RecordRef, Stamp, Summary, Version,
    };
    use crate::wire::{
        Answer, DotsWanted, LogPosition, Operation, PageCheck, Refusal, StatePart, StateWanted,
        WireEviction, WireProposal, WireRelay, WireUpdates, call,
    };

    fn version(hlc: u64, node: u64) -> Version {
        Version {
            hlc: HlcTime(hlc),
            node: NodeTag(node),
        }
    }

    proptest! {

    #[test]
        fn operations_survive_the_wire(
            key in prop::collection::vec(any::<u8>(), 1..80),
            value in prop::option::of(prop::collection::vec(any::<u8>(), 0..80)),
            numbers in any::<[u64; 4]>(),
            at in prop::option::of(any::<u64>()),
        ) {
            let expiry = Expiry { version: version(numbers[2], numbers[3]), at: at.map(Millis) };
            let record = RecordRef {
                version: version(numbers[0], numbers[1]),
                expiry,
                value: value.as_deref(),
                kind: Kind::Hash,
                covers: at.is_some(),
            };
            let key = ByteSlice::new(&key);
            let sent = [
                Operation::Read(call::Read { key }),
                Operation::Summary(call::Summary { key }),
                Operation::Write(call::Write { key, record: record.into() }),
                Operation::Expire(call::Expire { key, expiry: expiry.into(), of: at.map(|at| (at, 2)) }),
                Operation::Members,
                Operation::Scan(call::Scan { partition: PartitionId(7), after: at, ring: numbers[3] }),
                Operation::Hint(call::Hint { home: NodeTag(numbers[0]), key, record: record.into() }),
                Operation::HintExpiry(call::HintExpiry { home: NodeTag(numbers[1]), key, expiry: expiry.into(), of: at.map(|at| (at, 1)) }),
                Operation::HintedRead(call::HintedRead { key }),
                Operation::HintedSummary(call::HintedSummary { key }),
            ];
            let header = RequestHeader {
                id: numbers[0],
                budget_ms: 7,
                count: 10,
                clock: HlcTime(numbers[1]),
                flushes: value.as_deref().map(ByteSlice::new),
                ring: at,
            };
            let mut out = Vec::new();
            let start = start_frame(&header, &mut out);
            sent.iter().for_each(|operation| encode(operation, &mut out));
            finish_frame(start, &mut out);

            let mut input = BytesMut::from(&out[..out.len() - 1]);
            prop_assert!(split_frame(&mut input, 10_000).unwrap().is_none());
            input.extend_from_slice(&out[out.len() - 1..]);
            let frame = split_frame(&mut input, 10_000).unwrap().unwrap();
            prop_assert!(input.is_empty());
            let mut reader = FrameReader::new(&frame);
            prop_assert_eq!(reader.read::<RequestHeader<'_>>().unwrap(), header);
            for operation in sent {
                prop_assert_eq!(reader.read::<Operation<'_>>().unwrap(), operation);
            }
            let Operation::Write(call::Write { record: written, .. }) = sent[2] else { unreachable!() };
            prop_assert_eq!(RecordRef::from(written), record);
        }

        #[test]
        fn any_bytes_are_an_error_or_an_operation_but_never_a_panic(
            bytes in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            let mut reader = FrameReader::new(&bytes);
            while reader.read::<Operation<'_>>().is_ok() {}
            let mut reader = FrameReader::new(&bytes);
            while reader.read::<Answer<'_>>().is_ok() {}
            let mut input = BytesMut::from(&bytes[..]);
            while let Ok(Some(_)) = split_frame(&mut input, 1_000) {}
        }
    }

    /// The name of a variant, and its bytes.
    fn line<T: std::fmt::Debug + Serialize>(item: &T) -> String {
        let mut out = Vec::new();
        encode(item, &mut out);
        let name = format!("{item:?}");
        let name = name.split('(').next().unwrap();
        let bytes: String = out.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{name} {bytes}\n")
    }

    /// Nodes of two versions read each other's frames during an upgrade.
    #[test]
    #[expect(clippy::too_many_lines, reason = "a table")]
    fn frames_stay_the_same() {
        let at = version(0x1234, 5);
        let expiry = Expiry {
            version: at,
            at: Some(Millis(7)),
        };
        let record = RecordRef {
            version: at,
            expiry,
            value: Some(b"value"),
            kind: Kind::Hash,
            covers: true,
        };
        let key = ByteSlice::new(b"key");
        let ballot = (0x99, 3);
        let proposal = || WireProposal::new(record, b"lineage");
        let operations = [
            Operation::Read(call::Read { key }),
            Operation::Summary(call::Summary { key }),
            Operation::Write(call::Write {
                key,
                record: record.into(),
            }),
            Operation::Expire(call::Expire {
                key,
                expiry: expiry.into(),
                of: Some((1, 2)),
            }),
            Operation::Restore(call::Restore {
                key,
                record: record.into(),
                floor: ballot,
            }),
            Operation::Hint(call::Hint {
                home: NodeTag(8),
                key,
                record: record.into(),
            }),
            Operation::HintedRead(call::HintedRead { key }),
            Operation::Scan(call::Scan {
                partition: PartitionId(7),
                after: Some(1),
                ring: 2,
            }),
            Operation::Accept(call::Accept {
                key,
                proposal: proposal(),
                ring: 4,
            }),
            Operation::Release(call::Release { key, ballot }),
            Operation::Members,
            Operation::Ring(call::Ring { news: None }),
            Operation::RingPromise(call::RingPromise { epoch: 4, ballot }),
            Operation::RingAccept(call::RingAccept {
                epoch: 4,
                proposal: proposal(),
            }),
        ];
        let stamp = Stamp {
            value: at,
            expiry: at,
        };
        let answers = [
            Answer::Record(Some(record.into())),
            Answer::Applied(Prior::default()),
            Answer::Superseded(Prior {
                stamp: Some(stamp),
                live: true,
            }),
            Answer::Promise(
                Some(record.into()),
                Some(ByteSlice::new(b"lineage")),
                ballot,
            ),
            Answer::Accepted(true),
            Answer::Preempted(ballot),
            Answer::Page(1, ByteSlice::new(b"records"), Some(7)),
            Answer::PageOfRest(1, ByteSlice::new(b"records"), None, ballot),
            Answer::Ring(1, 2, 3, 4),
            Answer::Refused(Refusal::OtherRing),
        ];
        let text: String = operations
            .iter()
            .map(line)
            .chain(answers.iter().map(line))
            .collect();
        assert_eq!(text, include_str!("frames-9.txt"), "{text}");
    }

    /// The rest of what nodes of version 11 send.
    #[test]
    #[expect(clippy::too_many_lines, reason = "a table")]
    fn later_frames_stay_the_same() {
        let key = ByteSlice::new(b"key");
        let ballot = (0x99, 3);
        let partition = PartitionId(7);
        let stamp = Stamp::fresh(version(0x1234, 5));
        let record = Record::tombstone(stamp.value);
        let proposal = WireProposal::new((&record).into(), b"lineage");
        let epoch = Epoch(6);
        let kind = ChannelKind::Pattern;
        let operations = [
            Operation::ReadLarge(call::ReadLarge { key }),
            Operation::Clock,
            Operation::HintedSummary(call::HintedSummary { key }),
            Operation::Compare(call::Compare {
                partition,
                session: (1, 2),
                epoch,
                count: 3,
            }),
            Operation::Symbols(call::Symbols {
                session: (1, 2),
                from: 3,
                count: 4,
            }),
            Operation::States(call::States {
                partition,
                epoch,
                after: Some((1, 2)),
            }),
            Operation::Fetch(call::Fetch {
                partition,
                hash: 1,
                than: Some(stamp),
            }),
            Operation::AcceptChange(call::AcceptChange {
                key,
                proposal,
                base: stamp,
                ring: 4,
            }),
            Operation::Hold(call::Hold {
                databases: 1,
                flush: (2, 3),
            }),
            Operation::Flush(call::Flush {
                databases: 1,
                up_to: ballot,
                flush: (2, 3),
            }),
            Operation::Count(call::Count { database: 1 }),
            Operation::Channels(call::Channels {
                kind,
                pattern: key,
                after: None,
            }),
            Operation::Subscribers(call::Subscribers { kind, names: key }),
            Operation::Update(call::Update {
                key,
                updates: WireUpdates {
                    is_near: false,
                    coordinator: NodeTag(1),
                    sequence: 2,
                    begun: HlcTime(3),
                    until: HlcTime(4),
                    is_open: true,
                    value_bytes: 5,
                    changes: key,
                },
            }),
            Operation::Evict(WireEviction {
                group: 1,
                epoch,
                up_to: ballot,
                memory: 2,
                keys: key,
                all_but: Some((3, 4, 5)),
                is_filter: false,
            }),
        ];
        let answers = [
            Answer::Summary(Some(record.summary())),
            Answer::Clock(Millis(1), Millis(2)),
            Answer::Symbols(1, key),
            Answer::Promised(ballot),
            Answer::Held(HlcTime(1), key),
            Answer::Channels(key, None),
            Answer::Updated(key),
            Answer::Evicted(ballot),
        ];
        let text: String = operations
            .iter()
            .map(line)
            .chain(answers.iter().map(line))
            .collect();
        assert_eq!(text, include_str!("frames-11.txt"), "{text}");
    }

    /// What version 12 has added.
    #[test]
    fn frames_of_version_12_stay_the_same() {
        let key = ByteSlice::new(b"key");
        let ballot = (0x99, 3);
        let summary = Record::tombstone(version(0x1234, 5)).summary();
        let state = |part| {
            let wanted = StateWanted {
                part,
                is_hinted: true,
                takes_large: false,
            };
            Operation::State(call::State { key, wanted })
        };
        let dots = DotsWanted {
            count: 1,
            amount: Some(-2),
            floor: HlcTime(3),
            after: HlcTime(4),
        };
        let position = LogPosition { log: 1, changes: 2 };
        let relay = WireRelay {
            to: NodeTag(1),
            is_large: true,
            count: 2,
            operations: key,
        };
        let operations = [
            state(StatePart::Whole),
            state(StatePart::Lengths),
            state(StatePart::Members(key)),
            Operation::Issue(call::Issue { key, wanted: dots }),
            Operation::Describe(call::Describe { known: 1 }),
            Operation::Changes(call::Changes {
                since: Some(position),
                partitions: key,
            }),
            Operation::Relay(relay),
            Operation::Usage(call::Usage { key }),
        ];
        let check = PageCheck {
            digest: 2,
            unpacked_bytes: Some(3),
        };
        let mark = |time, total| Mark {
            time: HlcTime(time),
            total,
        };
        let range = DotRange {
            actor: NodeTag(1),
            born: HlcTime(2),
            after: mark(3, 4),
            last: mark(5, 6),
        };
        let usage = KeyUsage {
            summary,
            is_used: true,
            is_main: false,
        };
        let answers = [
            Answer::CheckedPage(1, key, None, ballot, check),
            Answer::State(key, summary),
            Answer::Issued(range),
            Answer::Usage(Some(usage)),
            Answer::Described(key, Millis(1)),
            Answer::Changes(position, Some(key)),
            Answer::Relayed(Some(key)),
        ];
        let kinds = [Kind::Siblings, Kind::Counter, Kind::MergeableSet];
        let lines = operations.iter().map(line).chain(answers.iter().map(line));
        let text: String = lines.chain(kinds.iter().map(line)).collect();
        assert_eq!(text, include_str!("frames-12.txt"), "{text}");
    }

    /// What version 13 has added.
    #[test]
    fn frames_of_version_13_stay_the_same() {
        let key = ByteSlice::new(b"key");
        let ballot = (0x99, 3);
        let tombstone = Record::tombstone(version(0x1234, 6));
        let record = RecordRef::from(&tombstone).into();
        let scope = crate::model::LineageScope {
            ballot: Some(version(1, 3)),
            newest: version(2, 3),
            has_rival: true,
        };
        let lineage = crate::wire::WireLineage {
            encoded: key,
            scope,
        };
        let operations = [
            Operation::Interest,
            Operation::RecallInterest,
            Operation::WriteOnce(call::WriteOnce { key, record }),
            Operation::Prepare(call::Prepare {
                key,
                ballot,
                ring: 4,
            }),
            Operation::Lease(call::Lease { request: key }),
            Operation::AwaitRecalls(call::AwaitRecalls { hashes: key }),
            Operation::Touch(call::Touch { hashes: key }),
            Operation::Permit(call::Permit { epoch: 4, disk: 5 }),
            Operation::Census,
            Operation::Survey(call::Survey {
                topic: crate::wire::SurveyTopic::Keyspace,
            }),
        ];
        let answers = [
            Answer::Stored,
            Answer::Interest(key),
            Answer::Prepared(Some(record), lineage, ballot),
            Answer::PreparedLarge(tombstone.summary(), lineage),
            Answer::Renewed(key),
            Answer::Census(key),
            Answer::Survey(key),
        ];
        let text: String = operations
            .iter()
            .map(line)
            .chain(answers.iter().map(line))
            .collect();
        assert_eq!(text, include_str!("frames-13.txt"), "{text}");
    }

    #[test]
    fn answers_survive_the_wire() {
        let stamp = Stamp {
            value: version(1, 2),
            expiry: version(u64::MAX, 4),
        };
        let summary = Summary {
            stamp,
            expires_at: Some(Millis(9)),
            value_bytes: None,
            kind: Kind::String,
        };
        let answers = [
            Answer::Record(None),
            Answer::Summary(Some(summary)),
            Answer::Applied(Prior::default()),
            Answer::Superseded(Prior {
                stamp: Some(stamp),
                live: true,
            }),
            Answer::Expiry(Some(summary), Some(Millis(3))),
            Answer::ExpirySuperseded(stamp),
            Answer::Members(ByteSlice::new(b"table")),
            Answer::Page(1, ByteSlice::new(b"records"), Some(7)),
            Answer::Refused(Refusal::ClockDrift),
        ];
        let mut out = Vec::new();
        answers.iter().for_each(|answer| encode(answer, &mut out));
        let mut reader = FrameReader::new(&out);
        for answer in answers {
            assert_eq!(reader.read::<Answer<'_>>().unwrap(), answer);
        }
        assert!(reader.read::<Answer<'_>>().is_err());
    }

    #[test]
    fn completeness_and_flushes_are_set_when_a_response_is_finished() {
        let lengths = [0, 17, 34, 16 * 17];
        let flushes = lengths.map(|length| vec![3; length]);
        let flushes = || flushes.iter().map(|f| (!f.is_empty()).then_some(&f[..]));
        for (before, after) in flushes().flat_map(|a| flushes().map(move |b| (a, b))) {
            for is_complete in [true, false] {
                let header = ResponseHeader {
                    id: 300,
                    count: 1,
                    clock: HlcTime(u64::MAX),
                    flushes: before.map(ByteSlice::new),
                    is_complete: !is_complete,
                    leases: None,
                };
                let mut out = vec![7];
                let frame = ResponseFrame::start(&header, &mut out);
                encode(&Answer::Record(None), &mut out);
                frame.finish(is_complete, after, &mut out);
                let mut input = BytesMut::from(&out[1..]);
                let frame = split_frame(&mut input, 10_000).unwrap().unwrap();
                assert!(input.is_empty());
                let mut reader = FrameReader::new(&frame);
                let read: ResponseHeader<'_> = reader.read().unwrap();
                let flushes = after.map(ByteSlice::new);
                let want = ResponseHeader {
                    is_complete,
                    flushes,
                    ..header
                };
                assert_eq!(read, want);
                assert_eq!(reader.read::<Answer<'_>>().unwrap(), Answer::Record(None));
            }
        }
    }

    /// A frame has room for a million short operations: half a second in which the node would not serve
    /// others.
    #[test]
    fn a_frame_with_too_many_operations_is_refused() {
        let announce = |count| {
            let header = RequestHeader {
                id: 1,
                budget_ms: 1_000,
                count,
                clock: HlcTime(1),
                flushes: None,
                ring: None,
            };
            let mut frame = Vec::new();
            encode(&header, &mut frame);
            let read = FrameReader::new(&frame)
                .read_request()
                .map(|read| read.count);
            read.map_err(|error| error.to_string())
        };
        assert_eq!(announce(OPERATIONS_MAX), Ok(OPERATIONS_MAX));
        assert_eq!(
            announce(OPERATIONS_MAX + 1),
            Err("frame of 16385 operations announced, the limit is 16384".to_owned())
        );
    }

    #[test]
    fn an_announced_length_over_the_limit_is_refused_before_it_arrives() {
        let mut input = BytesMut::from(&u32::MAX.to_le_bytes()[..]);
        std::assert_matches!(
            split_frame(&mut input, 1_000),
            Err(FrameError::TooLong { limit: 1_000, .. })
        );
    }

    #[test]
    fn deep_nesting_is_refused() {
        // 0x91: an array of one element, nested again and again.
        let brackets = vec![0x91; 100_000];
        assert!(FrameReader::new(&brackets).read::<Operation<'_>>().is_err());
    }

    #[test]
    fn repeated_reads_of_nested_input_do_not_exhaust_the_stack() {
        let brackets = vec![0x81; 100_000];
        let mut reader = FrameReader::new(&brackets);
        for _ in 0..1_000 {
            assert!(reader.read::<Operation<'_>>().is_err());
        }
    }
}
