//! The settings of `cjson`, and the functions with which scripts read and change them.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{IntoLua, Lua, MultiValue, Result, Table, Value};

use super::library::Args;

/// The settings of one table `cjson`.
#[derive(Debug)]
pub(super) struct JsonSettings([Cell<u32>; SETTINGS.len()]);

/// A setting. Its number is the place of its row in [`SETTINGS`].
#[derive(Debug, Clone, Copy)]
pub(super) enum JsonSetting {
    /// Whether an array with too many gaps becomes an object, and not an error.
    SparseConvert,
    /// An array has too many gaps if it is this many times as long as its items. 0: it never has.
    SparseRatio,
    /// The length up to which an array may have any gaps.
    SparseSafe,
    Precision,
    EncodeDepth,
    DecodeDepth,
    /// What NaN and infinity become: 0 an error, 1 their names, 2 `null`.
    InvalidNumbers,
}

/// The values that a setting takes.
#[derive(Clone, Copy)]
enum Values {
    /// The place of one of these words. The first two are also written as booleans.
    Words(&'static [&'static str]),
    Between(u32, u32),
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self(SETTINGS.map(|(_, _, default)| Cell::new(default)))
    }
}

impl JsonSettings {
    /// Goes back to the defaults.
    pub(super) fn reset(&self) {
        for (setting, (_, _, default)) in self.0.iter().zip(*SETTINGS) {
            setting.set(default);
        }
    }

    /// Adds the functions for these settings to a table `cjson`.
    pub(super) fn install(self: &Rc<Self>, lua: &Lua, library: &Table) -> Result<()> {
        let mut first = 0;
        for rows in SETTINGS.chunk_by(|one, next| one.0 == next.0) {
            let own = Rc::clone(self);
            let name = rows[0].0;
            let function = move |lua: &Lua, args: MultiValue| {
                let checked = Args::new(lua, &args, name);
                if args.len() > rows.len() {
                    return Err(checked.wrong(rows.len(), "found too many arguments".to_owned()));
                }
                let mut results = MultiValue::new();
                for (place, (_, values, _)) in rows.iter().enumerate() {
                    let setting = &own.0[first + place];
                    if let Some(given) = args.get(place).filter(|given| !given.is_nil()) {
                        setting.set(values.parse(given, &checked, place)?);
                    }
                    results.push_back(values.show(lua, setting.get())?);
                }
                Ok(results)
            };
            library.raw_set(name, lua.create_function(function)?)?;
            first += rows.len();
        }
        Ok(())
    }

    pub(super) const fn of(&self, setting: JsonSetting) -> usize {
        self.0[setting as usize].get() as usize
    }
}

impl Values {
    fn parse(self, given: &Value, args: &Args<'_>, place: usize) -> Result<u32> {
        match (self, given) {
            (Self::Words(_), Value::Boolean(is_on)) => Ok(u32::from(*is_on)),
            (Self::Words(words), _) => {
                let text = args.text(place)?;
                let found = (0..).zip(words).find(|(_, word)| text == **word);
                let wrong = || args.wrong(place, format!("invalid option '{}'", text.display()));
                found.map(|(number, _)| number).ok_or_else(wrong)
            }
            (Self::Between(least, most), _) => {
                let number = u32::try_from(args.number(place)? as i64).ok();
                let number = number.filter(|number| (least..=most).contains(number));
                // Redis names the first argument, whichever is wrong.
                let wrong =
                    || args.wrong(0, format!("expected integer between {least} and {most}"));
                number.ok_or_else(wrong)
            }
        }
    }

    fn show(self, lua: &Lua, value: u32) -> Result<Value> {
        match self {
            Self::Words(_) if value < 2 => Ok(Value::Boolean(value == 1)),
            Self::Words(words) => words[value as usize].into_lua(lua),
            Self::Between(..) => value.into_lua(lua),
        }
    }
}

const SWITCH: Values = Values::Words(&["off", "on"]);
const INT_MAX: u32 = i32::MAX.cast_unsigned();

/// The function that has a setting as its next argument, the setting's values, and its default.
#[rustfmt::skip]
const SETTINGS: &[(&str, Values, u32); 9] = &[
    ("encode_sparse_array", SWITCH, 0),
    ("encode_sparse_array", Values::Between(0, INT_MAX), 2),
    ("encode_sparse_array", Values::Between(0, INT_MAX), 10),
    ("encode_number_precision", Values::Between(1, 14), 14),
    ("encode_max_depth", Values::Between(1, INT_MAX), 1_000),
    ("decode_max_depth", Values::Between(1, INT_MAX), 1_000),
    ("encode_invalid_numbers", Values::Words(&["off", "on", "null"]), 0),
    // These two have no effect.
    ("encode_keep_buffer", SWITCH, 1),
    ("decode_invalid_numbers", SWITCH, 1),
];
