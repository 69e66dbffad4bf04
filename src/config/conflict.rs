//! The values of `keyspace_conflict`.

use std::fmt;

use super::value::{Raw, Value, ValueRefusal, list, list_to_toml};
use crate::model::Kind;

/// What becomes of concurrent writes of the keys with a prefix: `cart:=siblings`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConflictKeyspace {
    /// What the keys begin with.
    pub prefix: String,
    /// Their mergeable type. `None`: the newest write wins.
    pub kind: Option<Kind>,
}

impl fmt::Display for ConflictKeyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rule = RULES.iter().find(|(_, kind)| *kind == self.kind);
        write!(f, "{}={}", self.prefix, rule.unwrap_or(&RULES[0]).0)
    }
}

impl Value for Vec<ConflictKeyspace> {
    const FORM: &'static str = "a list of \"PREFIX=RULE\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        list(raw, |text| {
            conflict_keyspace(text).ok_or_else(|| {
                ValueRefusal::Bad(format!(
                    "`{text}` is not PREFIX=siblings, PREFIX=counter, PREFIX=set or PREFIX=newest"
                ))
            })
        })
    }

    fn to_toml(&self) -> String {
        list_to_toml(self)
    }
}

fn conflict_keyspace(text: &str) -> Option<ConflictKeyspace> {
    let (prefix, rule) = text.rsplit_once('=')?;
    let (_, kind) = RULES.into_iter().find(|(name, _)| *name == rule)?;
    (!prefix.is_empty()).then(|| ConflictKeyspace {
        prefix: prefix.to_owned(),
        kind,
    })
}

const RULES: [(&str, Option<Kind>); 4] = [
    ("newest", None),
    ("siblings", Some(Kind::Siblings)),
    ("counter", Some(Kind::Counter)),
    ("set", Some(Kind::MergeableSet)),
];
