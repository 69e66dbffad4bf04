//! The macro for the table of keys, and how a value is read for one row.

use super::key::Key;
use super::problem::{Fault, Problem};
use super::rules::BrokenRule;
use super::source::Given;
use super::value::{Raw, Value, ValueRefusal};

/// An additional check of a value that has the right type and is within its limits.
pub(super) type Check<T> = fn(&T) -> Result<(), BrokenRule>;

/// Generates from one table the `Settings`, the `SECTIONS` that describe them, and the `Draft` that
/// reads them. A row is
///
/// ```text
/// /// What the key does.
/// pub key: Type = default, like example, within least to most, check function;
/// ```
///
/// with values as in TOML. The last two parts are optional. For the function see [`Check`].
macro_rules! settings {
    ($(#[doc = $about:literal])+ struct Settings;
     $( $title:literal { $(
        $(#[doc = $doc:literal])+
        $vis:vis $key:ident: $type:ty = $default:tt, like $like:tt
            $(, within $least:tt to $most:tt)? $(, check $check:expr)?;
     )+ } )+) => {
        $(#[doc = $about])+
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct Settings {
            $( $( $(#[doc = $doc])+ $vis $key: $type, )+ )+
            /// n, r and w, validated together.
            quorum: Quorum,
        }

        /// The whole table.
        pub(super) const SECTIONS: &[Section] = &[ $( Section {
            title: $title,
            keys: &[ $(
                settings!(@row $(#[doc = $doc])+ $key: $type = $default, $like $(, $least, $most)?)
            ),+ ],
        } ),+ ];

        /// Settings while they are loaded: a key that is `None` was refused, and the problem was
        /// recorded.
        #[derive(Debug)]
        pub(super) struct Draft {
            $( $( pub(super) $key: Option<$type>, )+ )+
        }

        impl Draft {
            /// Reads every key, from its source or from its default.
            pub(super) fn read(given: &Given, problems: &mut Vec<Problem>) -> Self {
                Self { $( $( $key: {
                    const ROW: Key = settings!(
                        @row $(#[doc = $doc])+ $key: $type = $default, $like $(, $least, $most)?
                    );
                    let checks: &[Check<$type>] = &[ $( $check )? ];
                    read(&ROW, checks, given, problems)
                }, )+ )+ }
            }

            /// The settings, unless any key was refused.
            pub(super) fn finish(self, quorum: Quorum) -> Option<Settings> {
                Some(Settings { $( $( $key: self.$key?, )+ )+ quorum })
            }
        }

        impl Settings {
            /// Every key that does not have its default, with its value as TOML.
            pub fn chosen(&self) -> Vec<(&'static str, String)> {
                let mut chosen = Vec::new();
                $( $( if !is_default(&self.$key, stringify!($default)) {
                    chosen.push((stringify!($key), self.$key.to_toml()));
                } )+ )+
                chosen
            }

            /// How the sizes, durations, addresses and prefix rules were read that are not the defaults.
            #[must_use]
            pub fn explain(&self) -> Vec<(&'static str, String)> {
                let mut lines = Vec::new();
                $( $( lines.extend(explain(stringify!($key), &self.$key)); )+ )+
                let chosen = self.chosen();
                lines.retain(|(key, _)| chosen.iter().any(|(name, _)| name == key));
                lines
            }

            /// Every key with its value as TOML.
            pub fn all(&self) -> Vec<(&'static str, String)> {
                vec![ $( $( (stringify!($key), self.$key.to_toml()) ),+ ),+ ]
            }

            /// Copies the keys that can change while a node runs.
            pub(super) fn take_reloadable(&mut self, from: &Self) {
                $( $( if is_reloadable(stringify!($key)) {
                    self.$key = from.$key.clone();
                } )+ )+
            }
        }
    };
    (@row $(#[doc = $doc:literal])+ $key:ident: $type:ty = $default:tt, $like:tt
        $(, $least:tt, $most:tt)?) => {
        Key {
            name: stringify!($key),
            form: <$type as Value>::FORM,
            default: stringify!($default),
            example: stringify!($like),
            limits: settings!(@limits $($least, $most)?),
            doc: &[ $( $doc ),+ ],
        }
    };
    (@limits) => { None };
    (@limits $least:tt, $most:tt) => { Some((stringify!($least), stringify!($most))) };
}
pub(super) use settings;

/// Reads one key, from its source or from its default.
pub(super) fn read<T: Value>(
    key: &Key,
    checks: &[Check<T>],
    given: &Given,
    problems: &mut Vec<Problem>,
) -> Option<T> {
    match parse(key, checks, given) {
        Ok(value) => Some(value),
        Err(refusal) => {
            problems.push(Problem {
                place: given.place(key.name),
                fault: fault(key, given, refusal),
            });
            None
        }
    }
}

pub(super) fn explain(key: &'static str, value: &impl Value) -> Vec<(&'static str, String)> {
    value
        .explain()
        .into_iter()
        .map(|line| (key, line))
        .collect()
}

/// Whether a value is the default in the table.
pub(super) fn is_default<T: Value>(value: &T, default: &str) -> bool {
    T::parse(&Raw::from_toml(default)).is_ok_and(|default| default == *value)
}

fn parse<T: Value>(key: &Key, checks: &[Check<T>], given: &Given) -> Result<T, ValueRefusal> {
    let value = T::parse_with_port(&given.raw(key), given.default_port(key))?;
    if let Some((least, most)) = key.limits {
        let limit = |toml| T::parse(&Raw::from_toml(toml));
        if value < limit(least)? || value > limit(most)? {
            return Err(ValueRefusal::OutOfRange);
        }
    }
    for check in checks {
        check(&value).map_err(|rule| ValueRefusal::Bad(rule.to_string()))?;
    }
    Ok(value)
}

fn fault(key: &Key, given: &Given, refusal: ValueRefusal) -> Fault {
    let write = given.place(key.name).advice(key.name, key.example);
    let text = given.assignment(key);
    match (refusal, key.limits) {
        (ValueRefusal::Missing, _) => Fault::Missing {
            key: key.name,
            form: key.form,
            write,
        },
        (ValueRefusal::WrongType, _) => Fault::WrongType {
            given: text,
            form: key.form,
            write,
        },
        (ValueRefusal::OutOfRange, Some((least, most))) => Fault::OutOfRange {
            given: text,
            least: least.trim_matches('"'),
            most: most.trim_matches('"'),
            write,
        },
        (ValueRefusal::OutOfRange, None) => Fault::BadValue {
            given: text,
            reason: "the number is too large".to_owned(),
            write: format!("for example {write}"),
        },
        (ValueRefusal::Unresolved(reason), _) => Fault::Unresolved {
            given: text,
            reason,
        },
        (ValueRefusal::Bad(reason), _) => Fault::BadValue {
            given: text,
            reason,
            write: format!("for example {write}"),
        },
    }
}
