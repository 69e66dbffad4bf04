//! A value that no message shows.

use std::fmt;

use super::value::{Raw, Value, ValueRefusal, quote};

/// A password, or its hash.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Secret(String);

impl Secret {
    /// The key that has such a value.
    pub(super) const KEY: &str = "resp_password";

    /// The text as it was given.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Value for Option<Secret> {
    const FORM: &'static str = "text";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        let text = raw.text()?;
        Ok((!text.is_empty()).then(|| Secret(text.to_owned())))
    }

    fn to_toml(&self) -> String {
        quote(self.as_ref().map_or("", Secret::expose))
    }
}
