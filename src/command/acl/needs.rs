//! Which rights to keys and channels a request needs.
//!
//! As in Redis, this follows from its words alone: a forbidden command is denied even if its options are wrong.

use crate::CommandKind;
use crate::fill::parse::tag_places;
use crate::table::subcommands::SUBCOMMANDS;
use quorate_core::resp::Args;

/// What may be done with a key, or is done with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct KeyAccess {
    /// The key's content is returned or copied. Reading only its length or type does not count.
    pub(super) reads: bool,
    pub(super) writes: bool,
}

impl KeyAccess {
    const ANY: Self = Self::new(false, false);
    pub(super) const READ: Self = Self::new(true, false);
    pub(super) const WRITE: Self = Self::new(false, true);
    pub(super) const BOTH: Self = Self::new(true, true);

    pub(super) const fn new(reads: bool, writes: bool) -> Self {
        Self { reads, writes }
    }

    pub(super) const fn covers(self, needed: Self) -> bool {
        (self.reads || !needed.reads) && (self.writes || !needed.writes)
    }
}

/// The positions of the keys of a request, and what it does with each. Tags count as keys, so that applications with
/// different prefixes cannot invalidate each other's entries.
pub(super) fn keys(kind: CommandKind, args: Args<'_>) -> impl Iterator<Item = (usize, KeyAccess)> {
    let (first, others) = accesses(kind, args);
    // Sharded channels are where other commands have their keys.
    let places = kind
        .key_places(args)
        .take_while(move |_| kind.facts().group != "pubsub");
    let tags = if kind == CommandKind::Quorate {
        tag_places(args)
    } else {
        0..0
    };
    places
        .chain(tags)
        .zip(std::iter::once(first).chain(std::iter::repeat(others)))
}

/// The positions of the channels of a request. Anyone may unsubscribe.
#[expect(clippy::wildcard_enum_match_arm, reason = "few commands have channels")]
pub(super) const fn channels(kind: CommandKind, args: Args<'_>) -> std::ops::Range<usize> {
    match kind {
        CommandKind::Publish | CommandKind::SPublish => 1..2,
        CommandKind::Subscribe | CommandKind::SSubscribe | CommandKind::PSubscribe => 1..args.len(),
        _ => 0..0,
    }
}

/// What a request does with its first key, and with the others.
#[expect(clippy::wildcard_enum_match_arm, reason = "the last arm asks for the most that a command can need")]
#[rustfmt::skip]
pub(super) fn accesses(kind: CommandKind, args: Args<'_>) -> (KeyAccess, KeyAccess) {
    use CommandKind as K;
    use KeyAccess as A;
    let has_word = |from, word: &[u8]| args.from(from).iter().any(|own| own.eq_ignore_ascii_case(word));
    let all = match kind {
        K::BitOp | K::SDiffStore | K::SInterStore | K::SUnionStore | K::ZDiffStore | K::ZInterStore | K::ZRangeStore
        | K::ZUnionStore | K::GeoSearchStore => return (A::WRITE, A::READ),
        K::Copy | K::GeoRadius | K::GeoRadiusByMember | K::Sort => return (A::READ, A::WRITE),
        K::BLMove | K::BRPopLPush | K::LMove | K::Rename | K::RenameNx | K::RPopLPush | K::SMove => return (A::BOTH, A::WRITE),
        K::PfMerge => return (A::BOTH, A::READ),

        K::Exists | K::HExists | K::HLen | K::HStrLen | K::LLen | K::Memory | K::Object | K::SCard | K::SIsMember
        | K::StrLen | K::Touch | K::Type | K::Watch | K::XLen | K::ZCard => A::ANY,
        K::XAck | K::XAdd | K::XAutoClaim | K::XClaim | K::XDel | K::XGroup | K::XSetId | K::XTrim => A::WRITE,
        K::XInfo | K::XReadGroup => A::READ,

        K::Append | K::Del | K::DelEx | K::DelIfEq | K::Expire | K::ExpireAt | K::HDel | K::HExpire | K::HExpireAt
        | K::HMSet | K::HPersist | K::HPExpire | K::HPExpireAt | K::HSet | K::HSetEx | K::HSetNx | K::LInsert | K::LPush
        | K::LPushX | K::LRem | K::LSet | K::LTrim | K::MSet | K::MSetEx | K::MSetNx | K::Persist | K::PExpire
        | K::PExpireAt | K::PfAdd | K::PSetEx | K::RPush | K::RPushX | K::SAdd | K::SetEx | K::SetNx | K::SetRange | K::SRem
        | K::Unlink | K::ZAdd | K::ZRem | K::ZRemRangeByLex | K::ZRemRangeByRank | K::ZRemRangeByScore
        | K::GeoAdd | K::Restore => A::WRITE,

        K::Set => A::new(has_word(3, b"get"), true),
        K::BitField => A::new(true, !only_gets_fields(args)),
        K::Quorate if args.word(1).eq_ignore_ascii_case(b"fetch") => return (A::BOTH, A::ANY),
        K::Quorate => of_subcommand(kind, args),
        _ => A::new(true, !kind.facts().flags.contains(&"readonly")),
    };
    (all, all)
}

fn of_subcommand(kind: CommandKind, args: Args<'_>) -> KeyAccess {
    kind.subcommand(args.word(1))
        .map_or(KeyAccess::BOTH, |place| {
            let categories = SUBCOMMANDS[place].categories;
            KeyAccess::new(categories.contains("read"), categories.contains("write"))
        })
}

/// Whether a `BITFIELD` is certain to change nothing.
fn only_gets_fields(args: Args<'_>) -> bool {
    let mut place = 2;
    while let Some(word) = args.get(place) {
        place += match word {
            _ if word.eq_ignore_ascii_case(b"get") => 3,
            _ if word.eq_ignore_ascii_case(b"overflow") => 2,
            _ => return false,
        };
    }
    place == args.len()
}
