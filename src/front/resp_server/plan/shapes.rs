//! Properties of commands that matter for planning them.

use quorate_command::{Command, DataCommand, Keys, Pairs, SessionCommand};

/// How many updates whose replies may contain a value run together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ValuesMax(usize);

impl Default for ValuesMax {
    fn default() -> Self {
        Self(VALUES_MAX)
    }
}

impl ValuesMax {
    pub(crate) const fn count(self) -> usize {
        self.0
    }

    /// The limit after a plan whose replies were long, or were not.
    pub(crate) fn after(self, were_long: bool) -> Self {
        Self(match were_long {
            true => (self.0 / 4).max(1),
            false => (2 * self.0).min(VALUES_MAX),
        })
    }
}

/// A command with so many keys that planning it must yield to other connections.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Wide<'a> {
    Get(Keys<'a>),
    Set(Pairs<'a>),
    Delete(Keys<'a>),
    Exists(Keys<'a>),
}

impl<'a> Wide<'a> {
    /// The command as a wide one. `None`: it has few keys, or is of another kind.
    pub(crate) fn of(command: &DataCommand<'a>) -> Option<Self> {
        use DataCommand as D;
        let (wide, is_wide) = match *command {
            D::MGet { keys } => (Self::Get(keys), keys.len() > KEYS_MAX),
            D::Del { keys } => (Self::Delete(keys), keys.len() > KEYS_MAX),
            D::Exists { keys } => (Self::Exists(keys), keys.len() > KEYS_MAX),
            D::MSet { pairs } => (Self::Set(pairs), pairs.len() > PAIRS_MAX),
            D::Get { .. } | D::Set { .. } | D::Update { .. } => return None,
            D::Script { .. } | D::NamedScript { .. } | D::MultiKey(_) => return None,
        };
        is_wide.then_some(wide)
    }

    /// The keys of the command, each with its value. The value is empty unless the command sets one.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + Send + use<'a> {
        let (keys, pairs) = match *self {
            Self::Get(keys) | Self::Delete(keys) | Self::Exists(keys) => (Some(keys), None),
            Self::Set(pairs) => (None, Some(pairs)),
        };
        let keys = keys.into_iter().flat_map(|keys| keys.iter());
        let pairs = pairs.into_iter().flat_map(|pairs| pairs.iter());
        keys.map(|key| (key, &b""[..])).chain(pairs)
    }
}

/// Keys of one command that are planned without a pause: less than a tenth of a millisecond.
const KEYS_MAX: usize = 1_024;
/// Pairs of one `MSET` that are planned without a pause: fewer than [`KEYS_MAX`], because their values may be long.
const PAIRS_MAX: usize = 16;
/// The most updates in one plan whose replies may contain a value. These replies arrive together, and their lengths are
/// not known in advance.
const VALUES_MAX: usize = 16;

/// Whether a command also runs during `CLIENT PAUSE`: it may be the one that ends the pause.
pub(crate) const fn is_never_paused(command: &Command<'_>) -> bool {
    use SessionCommand as C;
    matches!(
        command,
        Command::Session(
            _,
            C::Client(_) | C::Auth { .. } | C::Hello { .. } | C::Quit | C::Reset
        )
    )
}

/// About how long a connection command takes, in short commands.
pub(crate) const fn work_of(command: &SessionCommand<'_>) -> usize {
    use SessionCommand as C;
    match command {
        C::Ping(_) | C::Echo(_) | C::Select(_) => 3,
        // Some of them look at all clients or channels.
        C::Hello { .. } | C::Auth { .. } | C::Quit | C::Reset | C::Client(_) => WORK_OF_OTHERS,
        C::Multi | C::Exec | C::Discard | C::Watch(_) | C::Unwatch => WORK_OF_OTHERS,
        C::Subscribe(..) | C::Unsubscribe(..) | C::Monitor => WORK_OF_OTHERS,
        C::Acl(_) | C::Topology(_) | C::Level { .. } | C::Last => WORK_OF_OTHERS,
    }
}

/// The work of most commands without keys, in short commands. Some of them look at all clients, channels or settings.
pub(crate) const WORK_OF_OTHERS: usize = 31;
