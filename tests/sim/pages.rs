//! Pages of a copy that lose their records on the way: only the digest of their range shows it.

use bytes::Bytes;
use quorate::cluster::sync::record_pages::{RecordPage, range_digest};
use quorate::model::Digest;
use quorate::store::ScanSlice;
use quorate::wire::{Answer, FrameReader, Operation, ResponseHeader, WireRecord, encode};
use serde_bytes::Bytes as ByteSlice;

/// The response without the records of some pages, if it has pages. Unless `is_checked`, they get the digest of an
/// empty range, so that the receiver's check finds nothing.
pub(crate) fn emptied(
    request: &Bytes,
    response: &Bytes,
    is_checked: bool,
    is_hit: impl Fn() -> bool,
) -> Bytes {
    let mut slices = crate::broken::parse(request).1.into_iter().map(slice_of);
    let (mut answers, mut out) = (FrameReader::new(response), Vec::new());
    let header: ResponseHeader<'_> = answers.read().expect("a well-formed response");
    encode(&header, &mut out);
    for _ in 0..header.count {
        let answer: Answer<'_> = answers.read().expect("a well-formed answer");
        let page = RecordPage::from_answer(&answer).filter(|_| is_hit());
        let page = page.zip(slices.next().flatten());
        match page.and_then(|(page, slice)| without_records(page, slice, is_checked)) {
            Some(page) => encode(&page.answer(), &mut out),
            None => encode(&answer, &mut out),
        }
    }
    out.into()
}

fn slice_of(operation: Operation<'_>) -> Option<ScanSlice> {
    let (partition, after) = match operation {
        Operation::Scan(scan) => (scan.partition, scan.after),
        Operation::ScanDiffering(scan) => (scan.partition, scan.after),
        _ => return None,
    };
    Some(ScanSlice { partition, after })
}

/// `None` if it has no digest: then it belongs to a repair.
fn without_records(page: RecordPage, slice: ScanSlice, is_checked: bool) -> Option<RecordPage> {
    let page = page.open().expect("an intact page");
    let (mut sent, mut records) = (FrameReader::new(&page.records), Vec::new());
    for _ in 0..page.count {
        let _lost: (&ByteSlice, WireRecord<'_>) = sent.read().expect("a record");
    }
    let _uses: &ByteSlice = sent.read_own().ok()?;
    let digest: u64 = sent.read_own().ok()?;
    let digest = match is_checked {
        true => digest,
        false => range_digest(slice, page.next, Digest::default()),
    };
    encode(&ByteSlice::new(&[]), &mut records);
    encode(&digest, &mut records);
    Some(RecordPage {
        count: 0,
        records,
        ..page
    })
}
