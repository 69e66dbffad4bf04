//! The breakages of images: what a home answers to a node that compares a sealed partition.

use std::sync::Arc;

use quorate::cluster::sync::record_pages::RecordPage;
use quorate::model::Version;
use quorate::net::PeerService;
use quorate::wire::{FrameReader, Operation, RequestHeader, WireRecord, encode};
use serde_bytes::Bytes as ByteSlice;

use super::{Served, encoded};
use crate::breakage::Breakage;

/// `None`: the breakage does not concern this operation.
pub(super) fn serve(
    breakage: Breakage,
    header: &RequestHeader<'_>,
    operation: Operation<'_>,
    service: &Arc<dyn PeerService>,
) -> Option<Served> {
    let is_of_seal =
        matches!(operation, Operation::ScanDiffering(comparison) if comparison.is_sealed);
    if !is_of_seal || !Breakage::OF_IMAGES.contains(&breakage) {
        return None;
    }
    let served = super::serve(service, header, operation);
    let mut page = RecordPage::from_answer(&FrameReader::new(&served.answer).read().ok()?)?
        .open()
        .ok()?;
    if breakage == Breakage::ImageIgnoresFloor {
        page.floor = Version::default();
    } else {
        page.records = as_intact(&page)?;
    }
    Some(Served {
        answer: encoded(&page.answer()),
        ..served
    })
}

/// The content of a page, which now claims to come from a complete copy.
fn as_intact(page: &RecordPage) -> Option<Vec<u8>> {
    let mut reader = FrameReader::new(&page.records);
    let mut out = Vec::new();
    for _ in 0..page.count {
        encode(
            &reader.read::<(&ByteSlice, WireRecord<'_>)>().ok()?,
            &mut out,
        );
    }
    encode(&reader.read_own::<&ByteSlice>().ok()?, &mut out);
    encode(&reader.read_own::<u64>().ok()?, &mut out);
    let (equal, _is_intact): (&ByteSlice, bool) = reader.read_own().ok()?;
    encode(&(equal, true), &mut out);
    Some(out)
}
