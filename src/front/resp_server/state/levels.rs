//! The consistency level of each request.

use quorate_command::DataCommand;
use quorate_core::model::{Keyspaces, Level, Levels};

/// The configured levels.
#[derive(Debug, Clone, Default)]
pub struct LevelRules {
    /// The levels for clients over TCP.
    pub tcp: Levels,
    /// The levels for clients over the Unix socket.
    pub socket: Levels,
    /// The levels for keys that begin with a prefix.
    pub keyspaces: Keyspaces<Levels>,
    /// Whether other nodes may stand in for home nodes (sloppy quorum).
    pub sloppy: bool,
    /// Overrides `sloppy` for keys that begin with a prefix.
    pub sloppy_keyspaces: Keyspaces<bool>,
}

/// The listener that a client connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Door {
    Tcp,
    Socket,
}

impl LevelRules {
    /// The levels of a listener.
    pub(crate) const fn of_door(&self, door: Door) -> Levels {
        match door {
            Door::Tcp => self.tcp,
            Door::Socket => self.socket,
        }
    }

    /// The levels of a key's keyspace, which is the longest prefix that matches.
    pub(super) fn of_keyspace(&self, key: &[u8]) -> Option<Levels> {
        self.keyspaces.of(key)
    }

    /// Whether some requests of clients over TCP are at level `one` without asking for it.
    pub(crate) fn has_level_one(&self) -> bool {
        let all = self.keyspaces.iter().map(|(_, levels)| levels);
        all.chain([self.tcp])
            .any(|levels| levels.read == Level::One || levels.write == Level::One)
    }

    /// Whether other nodes may stand in for the home nodes of a key.
    pub(crate) fn is_sloppy(&self, key: &[u8]) -> bool {
        self.sloppy_keyspaces.of(key).unwrap_or(self.sloppy)
    }
}

/// The levels of one connection: those that the client has requested, or else those of the key's keyspace, or else
/// those of the listener.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectionLevels {
    door: Levels,
    read: Option<Level>,
    write: Option<Level>,
}

impl ConnectionLevels {
    pub(crate) const fn of_door(door: Levels) -> Self {
        Self {
            door,
            read: None,
            write: None,
        }
    }

    /// Changes the levels of the listener.
    pub(super) const fn set_door(&mut self, door: Levels) {
        self.door = door;
    }

    /// Sets the requested levels; `None`: unchanged.
    pub(crate) fn request(&mut self, read: Option<Level>, write: Option<Level>) {
        self.read = read.or(self.read);
        self.write = write.or(self.write);
    }

    /// The levels that the client has requested, for reads and for writes.
    pub(super) const fn requested(&self) -> (Option<Level>, Option<Level>) {
        (self.read, self.write)
    }

    /// Removes the requested levels.
    pub(crate) const fn reset(&mut self) {
        self.read = None;
        self.write = None;
    }

    /// The levels for keys without a keyspace.
    pub(crate) fn shown(&self) -> Levels {
        Levels {
            read: self.read.unwrap_or(self.door.read),
            write: self.write.unwrap_or(self.door.write),
        }
    }

    /// Whether reads of any key are at this level.
    pub(crate) fn may_read_at(&self, level: Level, rules: &LevelRules) -> bool {
        let mut all = rules
            .keyspaces
            .iter()
            .map(|(_, levels)| levels)
            .chain([self.door]);
        all.any(|levels| self.read.unwrap_or(levels.read) == level)
    }

    /// The levels for requests on `key`.
    pub(crate) fn of(&self, key: &[u8], rules: &LevelRules) -> Levels {
        let levels = rules.of_keyspace(key).unwrap_or(self.door);
        Levels {
            read: self.read.unwrap_or(levels.read),
            write: self.write.unwrap_or(levels.write),
        }
    }
}

/// The level of a command that runs on this node only.
pub(crate) const fn level_of(command: &DataCommand<'_>, levels: Levels) -> Level {
    if command.is_read() {
        levels.read
    } else {
        levels.write
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_requested_level_goes_before_the_keyspace_and_that_before_the_listener() {
        let levels = |text: &str| text.parse::<Levels>().unwrap();
        let rules = LevelRules {
            keyspaces: Keyspaces::from_iter([
                (b"a".to_vec(), levels("one")),
                (b"a:b".to_vec(), levels("linearizable")),
            ]),
            ..LevelRules::default()
        };
        let mut connection = ConnectionLevels::of_door(levels("all"));
        assert_eq!(connection.of(b"x", &rules), levels("all"));
        assert_eq!(connection.of(b"a:c", &rules), levels("one"));
        assert_eq!(connection.of(b"a:b:c", &rules), levels("linearizable"));
        connection.request(Some(Level::Quorum), None);
        assert_eq!(connection.of(b"a:c", &rules), levels("quorum/one"));
        assert_eq!(connection.shown(), levels("quorum/all"));
        connection.reset();
        assert_eq!(connection.shown(), levels("all"));
    }

    #[test]
    fn the_longest_prefix_decides_whether_others_may_stand_in() {
        let rules = LevelRules {
            sloppy: true,
            sloppy_keyspaces: Keyspaces::from_iter([
                (b"lock:".to_vec(), false),
                (b"lock:soft:".to_vec(), true),
            ]),
            ..LevelRules::default()
        };
        let keys: [&[u8]; 3] = [b"a", b"lock:a", b"lock:soft:a"];
        assert_eq!(keys.map(|key| rules.is_sloppy(key)), [true, false, true]);
    }
}
