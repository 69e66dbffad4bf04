//! What a command does with its keys, in the words of `COMMAND GETKEYSANDFLAGS`.

use super::needs::accesses;
use crate::CommandKind;
use quorate_core::resp::Args;

/// The flags of a request's first key, and those of each further one, separated by spaces.
#[expect(clippy::wildcard_enum_match_arm, reason = "for other commands, the flags follow from the rights that they need")]
#[must_use]
#[rustfmt::skip]
pub fn key_flags(kind: CommandKind, args: Args<'_>) -> [&'static str; 2] {
    use CommandKind as K;
    let all = match kind {
        K::BitOp | K::SDiffStore | K::SInterStore | K::SUnionStore | K::ZDiffStore | K::ZInterStore | K::ZRangeStore
        | K::ZUnionStore | K::GeoSearchStore => return ["OW update", "RO access"],
        K::BLMove | K::BRPopLPush | K::LMove | K::RPopLPush | K::SMove => return ["RW access delete", "RW insert"],
        K::Copy | K::GeoRadius | K::GeoRadiusByMember | K::Sort => return ["RO access", "OW update"],
        K::PfMerge => return ["RW access insert", "RO access"],
        K::Rename => return ["RW access delete", "OW update"],
        K::RenameNx => return ["RW access delete", "OW insert"],

        K::Del | K::DelIfEq | K::Unlink => "RM delete",
        K::DelEx | K::HDel | K::LRem | K::LTrim | K::SRem | K::ZRem | K::ZRemRangeByLex | K::ZRemRangeByRank
        | K::ZRemRangeByScore | K::XAutoClaim | K::XDel | K::XTrim => "RW delete",
        K::XGroup if args.word(1).to_ascii_lowercase().starts_with(b"create") => "RW insert",
        K::XGroup if !args.word(1).eq_ignore_ascii_case(b"setid") => "RW delete",
        K::BLMPop | K::BLPop | K::BRPop | K::BZMPop | K::BZPopMax | K::BZPopMin | K::GetDel | K::HGetDel | K::LMPop | K::LPop
        | K::RPop | K::SPop | K::ZMPop | K::ZPopMax | K::ZPopMin => "RW access delete",
        K::Append | K::HSetNx | K::LInsert | K::LPush | K::LPushX | K::PfAdd | K::RPush | K::RPushX | K::SAdd => "RW insert",
        K::MSetNx | K::SetNx => "OW insert",
        K::MSet | K::MSetEx | K::PSetEx | K::Restore | K::SetEx => "OW update",
        K::Set if !accesses(kind, args).0.reads => "OW update",
        K::PfCount => "RW access",
        _ => {
            let (access, _) = accesses(kind, args);
            match (access.reads, access.writes) {
                (false, false) => "RO",
                (true, false) => "RO access",
                (false, true) => "RW update",
                (true, true) => "RW access update",
            }
        }
    };
    [all; 2]
}
