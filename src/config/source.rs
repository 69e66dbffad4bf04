//! The sources of settings, and which source takes precedence.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};

use toml::de::{DeTable, DeValue};

use super::addresses::host_port;
use super::key::{Key, Section, counterpart};
use super::problem::{ConfigErrors, Fault, Place, Problem, VARIABLE_PREFIX, Warning, variable};
use super::secret::Secret;
use quorate_core::text::{self, FileError, QUIC_PORT, excerpt, is_word};

use super::value::Raw;

/// The sources of a configuration. `set` overrides `env`, and `env` overrides `file`.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The configuration file: its path, for messages, and its text.
    pub file: Option<(PathBuf, String)>,
    /// Environment variables, name and value. Those without our prefix are ignored.
    pub env: Vec<(String, String)>,
    /// `KEY=VALUE`, as given with `--set`. If a key is given twice, the later value is used.
    pub set: Vec<String>,
}

impl Sources {
    /// Reads the file, if any, and the environment of this process.
    pub fn read(file: Option<&Path>, set: Vec<String>) -> Result<Self, ConfigErrors> {
        let file = match file {
            Some(path) => Some((path.to_owned(), read_text(path)?)),
            None => None,
        };
        // Text that is not UTF-8 is converted with losses: if it is the value of a key, the check
        // of that key reports the error.
        let env = env::vars_os()
            .map(|(name, value)| {
                let text = |os: OsString| os.to_string_lossy().into_owned();
                (text(name), text(value))
            })
            .collect();
        Ok(Self { file, env, set })
    }
}

/// The value in effect for each key that was given.
#[derive(Debug)]
pub(super) struct Given {
    sections: &'static [Section],
    entries: BTreeMap<&'static str, Entry>,
    file: Option<PathBuf>,
    /// Unknown environment variables, each with the key that it resembles.
    pub(super) misspelled: Vec<(String, &'static str)>,
    /// What was ignored.
    pub(super) warnings: Vec<Warning>,
}

#[derive(Debug)]
struct Entry {
    raw: Raw,
    /// As written, shortened and made printable for messages.
    text: String,
    place: Place,
}

impl Given {
    /// Reads all sources. Records keys that do not exist; fails at once if the file is not TOML.
    pub(super) fn gather(
        sources: &Sources,
        sections: &'static [Section],
        problems: &mut Vec<Problem>,
    ) -> Result<Self, ConfigErrors> {
        let mut given = Self {
            sections,
            entries: BTreeMap::new(),
            file: sources.file.as_ref().map(|(path, _)| path.clone()),
            misspelled: Vec::new(),
            warnings: Vec::new(),
        };
        // In ascending order of precedence: a later value for a key replaces an earlier one.
        if let Some((path, text)) = &sources.file {
            given.add_file(path, text, problems)?;
        }
        given.add_environment(&sources.env);
        given.add_command_line(&sources.set, problems);
        Ok(given)
    }

    /// All keys of the table.
    pub(super) fn keys(&self) -> impl Iterator<Item = &'static Key> + use<> {
        self.sections.iter().flat_map(|section| section.keys)
    }

    /// The key of this name.
    pub(super) fn key(&self, name: &str) -> Option<&'static Key> {
        self.keys().find(|key| is_word(name, key.name))
    }

    /// The port of a key's address if none is given: that of its default, or else that of `quic_listen`.
    pub(super) fn default_port(&self, key: &Key) -> u16 {
        let address = match self.entries.get("quic_listen") {
            Some(listen) if key.name == "quic_advertise" => listen.raw.clone(),
            _ if key.name == "sentinel_listen" || key.name.ends_with("_announce") => {
                Raw::from_toml(key.example)
            }
            _ => Raw::from_toml(key.default),
        };
        host_port(&address, QUIC_PORT).map_or(QUIC_PORT, |address| address.port)
    }

    /// The value is left out of the message: text that was mistaken for a key may be a password.
    fn unknown_key(&self, name: &str, like: &str, place: Place) -> Problem {
        Problem {
            fault: Fault::UnknownKey {
                name: excerpt(name),
                nearest: self.nearest_key(like).map(|key| place.key_name(key.name)),
            },
            place,
        }
    }

    /// The known key that is most similar to a wrong one, if it is similar enough for a typing
    /// error.
    fn nearest_key(&self, name: &str) -> Option<&'static Key> {
        // A much longer name is no typing error, and the cost of the comparison is the product of
        // the lengths.
        if name.len() > 2 * LIKENESS_LENGTH_MAX {
            return None;
        }
        if let Some(key) = self.key(counterpart(name).unwrap_or(name)) {
            return Some(key);
        }
        self.keys()
            .map(|key| (strsim::normalized_damerau_levenshtein(name, key.name), key))
            .filter(|(likeness, _)| *likeness >= LIKENESS_MIN)
            .max_by(|(a, _), (b, _)| a.total_cmp(b))
            .map(|(_, key)| key)
    }

    /// The given value of a key, or its default.
    pub(super) fn raw(&self, key: &Key) -> Raw {
        let entry = self.entries.get(key.name);
        entry.map_or_else(|| Raw::from_toml(key.default), |entry| entry.raw.clone())
    }

    /// The given value of a key. One that is no text is returned as it was written.
    pub(super) fn text(&self, key: &str) -> Option<&str> {
        let entry = self.entries.get(key)?;
        Some(entry.raw.text().unwrap_or(&entry.text))
    }

    /// Where a key was given.
    pub(super) fn place(&self, key: &str) -> Place {
        match (self.entries.get(key), &self.file) {
            (Some(entry), _) => entry.place.clone(),
            (None, Some(path)) => Place::File { path: path.clone() },
            (None, None) => Place::Nowhere,
        }
    }

    /// The assignment of a key as it was written.
    pub(super) fn assignment(&self, key: &Key) -> String {
        let text = self.entries.get(key.name).map(|entry| entry.text.as_str());
        let text = text.unwrap_or(key.default);
        self.place(key.name).assignment(key.name, text)
    }

    fn add_file(
        &mut self,
        path: &Path,
        text: &str,
        problems: &mut Vec<Problem>,
    ) -> Result<(), ConfigErrors> {
        let (table, errors) = DeTable::parse_recoverable(text);
        if !errors.is_empty() {
            let mut found: Vec<_> = errors
                .iter()
                .take(PROBLEMS_MAX)
                .map(|error| self.syntax_problem(path, text, error))
                .collect();
            found.dedup_by(|a, b| a.fault == b.fault);
            return Err(ConfigErrors(found));
        }
        for (name, value) in table.get_ref() {
            if problems.len() >= PROBLEMS_MAX {
                break;
            }
            let place = Place::Line {
                path: path.to_owned(),
                line: position(text, name.span().start).0,
                column: None,
            };
            match (self.key(name.get_ref()), value.get_ref()) {
                (_, DeValue::Table(_)) => problems.push(Problem {
                    place,
                    fault: Fault::Section {
                        name: excerpt(name.get_ref()),
                    },
                }),
                (Some(key), _) if self.entries.contains_key(key.name) => problems.push(Problem {
                    place,
                    fault: Fault::Syntax {
                        reason: "duplicate key".to_owned(),
                        context: format!(": {} is set in two spellings", key.name),
                    },
                }),
                (Some(key), raw) => {
                    let as_written = text.get(value.span()).unwrap_or_default();
                    self.put(key, raw.into(), as_written, place);
                }
                (None, _) => problems.push(self.unknown_key(name.get_ref(), name.get_ref(), place)),
            }
        }
        Ok(())
    }

    /// Unknown variables in the environment are ignored, because other programs may have set them.
    /// There is a warning, unless they are known to belong to other programs.
    fn add_environment(&mut self, env: &[(String, String)]) {
        for (name, value) in env {
            let Some(suffix) = name.strip_prefix(VARIABLE_PREFIX) else {
                continue;
            };
            if let Some(key) = self.keys().find(|key| variable(key.name) == *name) {
                self.put(key, Raw::word(value), value, Place::Environment);
                continue;
            }
            if is_for_node(name, value) {
                let like = suffix.to_ascii_lowercase();
                let nearest = self.nearest_key(&like);
                self.misspelled
                    .extend(nearest.map(|key| (excerpt(name), key.name)));
                let Problem { place, fault } = self.unknown_key(name, &like, Place::Environment);
                let text = format!("{fault} (ignored)");
                self.warnings.push(Warning { place, text });
            }
        }
    }

    fn add_command_line(&mut self, set: &[String], problems: &mut Vec<Problem>) {
        for argument in set {
            let Some((name, value)) = argument.split_once('=') else {
                let argument = excerpt(argument);
                problems.push(Problem {
                    place: Place::CommandLine,
                    fault: Fault::NotAssignment { argument },
                });
                continue;
            };
            let name = name.trim();
            let value = value.trim();
            let raw = Raw::word(value);
            match self.key(name) {
                Some(key) => self.put(key, raw, value, Place::CommandLine),
                None => problems.push(self.unknown_key(name, name, Place::CommandLine)),
            }
        }
    }

    fn syntax_problem(&self, path: &Path, text: &str, error: &toml::de::Error) -> Problem {
        // An error without a position is at the end of the file.
        let start = error.span().map_or(text.len(), |span| span.start);
        let (line, column) = position(text, start);
        let line_text = text.lines().nth(line - 1).unwrap_or_default();
        Problem {
            place: Place::Line {
                path: path.to_owned(),
                line,
                column: Some(column),
            },
            fault: Fault::Syntax {
                reason: error.message().to_owned(),
                context: self.syntax_context(line_text.trim()),
            },
        }
    }

    /// Only the line of a known key is quoted: any other may hold a secret.
    fn syntax_context(&self, line: &str) -> String {
        let (name, rest) = line.split_at(line.find([' ', '\t', '=', ':']).unwrap_or(line.len()));
        let format = match rest.trim_start().chars().next() {
            Some('=') if self.key(name).is_some_and(|key| key.name != Secret::KEY) => {
                return format!(", in `{}`", excerpt(line));
            }
            _ if line.starts_with(['{', '"']) => "JSON",
            _ if line.contains(VARIABLE_PREFIX) => "a list of environment variables",
            Some(':') => "YAML",
            Some('=') | None => return String::new(),
            Some(_) => "redis.conf",
        };
        format!("; this looks like {format}, but the file must be TOML: key = \"value\"")
    }

    fn put(&mut self, key: &Key, raw: Raw, as_written: &str, place: Place) {
        let text = match key.name {
            Secret::KEY => "...".to_owned(),
            _ => excerpt(as_written),
        };
        self.entries.insert(key.name, Entry { raw, text, place });
    }
}

/// Whether a variable has our prefix, and is not known to belong to another program.
fn is_for_node(name: &str, value: &str) -> bool {
    name.strip_prefix(VARIABLE_PREFIX).is_some_and(|suffix| {
        !OTHER_VARIABLES.contains(&suffix)
            && !suffix.starts_with(SIMULATOR_VARIABLES)
            && !is_service_link(name, value)
    })
}

/// Whether Kubernetes sets a variable for a Service whose name begins with `quorate`, as Docker did
/// for links: `QUORATE_SERVICE_HOST`, `QUORATE_PORT=tcp://10.0.0.1:7379`,
/// `QUORATE_PORT_7379_TCP_ADDR`.
fn is_service_link(name: &str, value: &str) -> bool {
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.contains("_PORT_")
        || (name.ends_with("_PORT") && value.contains("://"))
}

/// Line and column of a byte, both from 1.
fn position(text: &str, byte: usize) -> (usize, usize) {
    let before = text.get(..byte).unwrap_or(text);
    let line_start = before.rfind('\n').map_or_default(|newline| newline + 1);
    let line = before.matches('\n').count() + 1;
    let column =
        before.chars().count() - text.get(..line_start).map_or_default(|s| s.chars().count());
    (line, column + 1)
}

fn read_text(path: &Path) -> Result<String, ConfigErrors> {
    let read =
        || -> Result<String, FileError> { text::read_text(File::open(path)?, FILE_BYTES_MAX) };
    read().map_err(|error| {
        let place = Place::File {
            path: path.to_owned(),
        };
        let fault = Fault::Unreadable {
            reason: error.to_string(),
        };
        ConfigErrors(vec![Problem { place, fault }])
    })
}

/// About a hundred times the size of a file with all keys and comments.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Variables of our own programs that are not keys, without the prefix.
const OTHER_VARIABLES: [&str; 3] = ["BENCH_PASSWORD", "CONTAINER", "SOCKET"];
/// The additional prefix of the simulator's variables.
const SIMULATOR_VARIABLES: &str = "SIM_";

/// Allows two typing errors in a name of six letters.
const LIKENESS_MIN: f64 = 0.6;
/// No key is longer.
const LIKENESS_LENGTH_MAX: usize = 32;

/// A file with more problems is not a configuration.
const PROBLEMS_MAX: usize = 30;
