//! What can be wrong with a configuration, with messages that say how to correct it.

use std::fmt;
use std::path::PathBuf;

use thiserror::Error;

use quorate_core::model::QuorumError;
use quorate_core::text::escaped;

/// Everything that is wrong with a configuration: at least one problem. Ordered by place: first the
/// file, then the environment, then the command line. Displayed one per line.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{}", lines(.0))]
pub struct ConfigErrors(pub Vec<Problem>);

impl ConfigErrors {
    /// Whether the errors may go away by themselves: the only fault is that DNS has failed.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        self.0
            .iter()
            .all(|problem| matches!(problem.fault, Fault::Unresolved { .. }))
    }
}

/// One problem and its place.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{place}: {fault}")]
pub struct Problem {
    /// Where the faulty setting was written.
    pub place: Place,
    /// What is wrong, and what to write instead.
    pub fault: Fault,
}

/// Something that is allowed but probably a mistake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// Where the doubtful setting was written.
    pub place: Place,
    /// What effect the setting has, and what to write instead.
    pub text: String,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.text)
    }
}

/// Where a setting comes from.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// A line of the file.
    Line {
        /// The file.
        path: PathBuf,
        /// From 1.
        line: usize,
        /// From 1, in characters; only for syntax errors.
        column: Option<usize>,
    },
    /// The file as a whole: the key is missing in it.
    File {
        /// The file.
        path: PathBuf,
    },
    /// The environment.
    Environment,
    /// `--set`.
    CommandLine,
    /// The key is not set anywhere, and there is no file.
    Nowhere,
}

/// What is wrong. The texts `given` and `write` are assignments in the form of their place:
/// `n = 3` in a file, `QUORATE_N=3` in the environment, `--set n=3` on the command line.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Fault {
    /// The file cannot be read.
    #[error("cannot read the configuration: {reason}; `quorate config default` prints one")]
    Unreadable {
        /// The error of the operating system.
        reason: String,
    },
    /// The file is not TOML, or has a key twice.
    #[error("{reason}{context}")]
    Syntax {
        /// The error of the parser.
        reason: String,
        /// The line if it has no secret, or which format it seems to have.
        context: String,
    },
    /// The host name of a listener cannot be looked up.
    #[error("{given}: cannot look up the host name ({reason}); correct it, or write an IP address")]
    Unresolved {
        /// As given.
        given: String,
        /// The error of the resolver.
        reason: String,
    },
    /// A TOML table; configuration keys are never in tables.
    #[error("`{name}` is a section; write every key on a line of its own, outside any section")]
    Section {
        /// The name of the TOML table.
        name: String,
    },
    /// A `--set` without `=`.
    #[error("`--set {argument}` has no value; write --set KEY=VALUE")]
    NotAssignment {
        /// As given.
        argument: String,
    },
    /// A key that does not exist.
    #[error("there is no key `{name}`; {}", instead_of_unknown(.nearest))]
    UnknownKey {
        /// As given.
        name: String,
        /// The name of the most similar known key, if there is one.
        nearest: Option<String>,
    },
    /// A key that must be given.
    #[error("{key} is not set; write {form}, for example {write}")]
    Missing {
        /// The name of the missing key.
        key: &'static str,
        /// What to write.
        form: &'static str,
        /// An example.
        write: String,
    },
    /// A value of another type.
    #[error("{given}: expected {form}; write for example {write}")]
    WrongType {
        /// As given.
        given: String,
        /// What to write.
        form: &'static str,
        /// An example.
        write: String,
    },
    /// A value outside the limits of its key.
    #[error("{given}: out of range, it must be {least} to {most}; write for example {write}")]
    OutOfRange {
        /// As given.
        given: String,
        /// The least allowed.
        least: &'static str,
        /// The most allowed.
        most: &'static str,
        /// An example.
        write: String,
    },
    /// A value that is invalid, by itself or in combination with others.
    #[error("{given}: {reason}; write {write}")]
    BadValue {
        /// As given.
        given: String,
        /// Why the value is invalid.
        reason: String,
        /// What to write instead.
        write: String,
    },
    /// Values of n, r and w that do not fit together.
    #[error("{error}; write {write}")]
    Quorum {
        /// Which number is wrong, and why.
        error: QuorumError,
        /// What to write instead.
        write: String,
    },
}

impl Place {
    /// The name of a key at this place.
    pub(super) fn key_name(&self, key: &str) -> String {
        match self {
            Self::Line { .. } | Self::File { .. } | Self::Nowhere | Self::CommandLine => {
                key.to_owned()
            }
            Self::Environment => variable(key),
        }
    }

    /// An assignment in the syntax of its place.
    pub(super) fn assignment(&self, key: &str, value: &str) -> String {
        match self {
            Self::Line { .. } | Self::File { .. } | Self::Nowhere => format!("{key} = {value}"),
            Self::Environment => format!("{}={value}", variable(key)),
            Self::CommandLine => format!("--set {key}={value}"),
        }
    }

    /// How to write a value, given as TOML, at this place: quotes and brackets are needed only in a
    /// file.
    pub(super) fn advice(&self, key: &str, toml: &str) -> String {
        match self {
            Self::Line { .. } | Self::File { .. } | Self::Nowhere => self.assignment(key, toml),
            Self::Environment | Self::CommandLine => {
                self.assignment(key, &toml.replace(['"', '[', ']', ' '], ""))
            }
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line { path, line, column } => {
                write!(f, "{}:{line}", path.display())?;
                match column {
                    Some(column) => write!(f, ":{column}"),
                    None => Ok(()),
                }
            }
            Self::File { path } => write!(f, "{}", path.display()),
            Self::Environment => f.write_str("environment"),
            Self::CommandLine => f.write_str("command line"),
            Self::Nowhere => f.write_str("configuration"),
        }
    }
}

/// The environment variable of a key.
pub(super) fn variable(key: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", key.to_ascii_uppercase())
}

/// The prefix of all our environment variables.
pub(super) const VARIABLE_PREFIX: &str = "QUORATE_";

fn instead_of_unknown(nearest: &Option<String>) -> String {
    match nearest {
        Some(nearest) => format!("did you mean `{nearest}`?"),
        None => "`quorate config default` lists all keys".to_owned(),
    }
}

fn lines(problems: &[Problem]) -> String {
    let lines: Vec<_> = problems
        .iter()
        .map(|problem| escaped(&problem.to_string()).into_owned())
        .collect();
    lines.join("\n")
}
