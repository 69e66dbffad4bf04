//! The classes of keyspace notifications, as Redis writes them.

use std::fmt;

/// Which messages are wanted: the value of `notify-keyspace-events`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventClasses(u16);

impl EventClasses {
    /// Reads the letters; `None`: one of them is unknown.
    #[must_use]
    pub fn from_letters(letters: &[u8]) -> Option<Self> {
        let mut classes = 0;
        for letter in letters {
            classes |= match letter {
                b'A' => ALL,
                letter => Self::bit(*letter)?,
            };
        }
        Some(Self(classes))
    }

    /// The classes with these bits.
    #[must_use]
    pub const fn of_bits(bits: u16) -> Self {
        Self(bits)
    }

    /// One bit for each class.
    #[must_use]
    pub const fn bits(self) -> u16 {
        self.0
    }

    fn bit(letter: u8) -> Option<u16> {
        let place = LETTERS.iter().position(|known| *known == letter)?;
        Some(1 << place)
    }

    /// Whether the class with this letter of `notify-keyspace-events` is included.
    pub fn has(self, letter: u8) -> bool {
        Self::bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }
}

impl fmt::Display for EventClasses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = self.0 & ALL == ALL;
        if has_all {
            f.write_str("A")?;
        }
        let shown = LETTERS.iter().enumerate().filter(|(place, letter)| {
            let is_in_all = ALL & (1 << place) != 0 || **letter == b'n';
            self.has(**letter) && !(has_all && is_in_all)
        });
        for (_, letter) in shown {
            write!(f, "{}", char::from(*letter))?;
        }
        Ok(())
    }
}

/// The letters of Redis, in the order in which it shows them.
const LETTERS: &[u8; 14] = b"g$lshzxetdnKEm";
/// What `A` stands for.
const ALL: u16 = (1 << 10) - 1;
