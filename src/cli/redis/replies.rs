//! Converts replies to the types that their commands return.

use std::collections::BTreeMap;

use quorate_core::resp::Reply;

/// A type that a reply can stand for.
pub(in crate::cli) trait FromReply: Sized {
    /// `None`: the reply has another form.
    fn of(reply: Reply) -> Option<Self>;
}

impl FromReply for Reply {
    fn of(reply: Reply) -> Option<Self> {
        Some(reply)
    }
}

impl FromReply for () {
    fn of(_: Reply) -> Option<Self> {
        Some(())
    }
}

impl FromReply for Vec<u8> {
    fn of(reply: Reply) -> Option<Self> {
        match reply {
            Reply::Bulk(bytes) => Some(bytes),
            Reply::Simple(text) => Some(text.into_bytes()),
            Reply::Integer(number) => Some(number.to_string().into_bytes()),
            _ => None,
        }
    }
}

impl FromReply for String {
    fn of(reply: Reply) -> Option<Self> {
        Self::from_utf8(FromReply::of(reply)?).ok()
    }
}

impl FromReply for bool {
    fn of(reply: Reply) -> Option<Self> {
        Some(i64::of(reply)? != 0)
    }
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl FromReply for $number {
            fn of(reply: Reply) -> Option<Self> {
                match reply {
                    Reply::Integer(number) => number.try_into().ok(),
                    text => String::of(text)?.parse().ok(),
                }
            }
        }
    )*};
}

numbers!(u16, u32, u64, usize, i64);

impl<T: FromReply> FromReply for Option<T> {
    fn of(reply: Reply) -> Option<Self> {
        match reply {
            Reply::Null => Some(None),
            reply => T::of(reply).map(Some),
        }
    }
}

/// Nothing counts as an empty list.
impl<T: FromReply> FromReply for Vec<T> {
    fn of(reply: Reply) -> Option<Self> {
        match reply {
            Reply::Array(items) => items.into_iter().map(T::of).collect(),
            Reply::Null => Some(Self::new()),
            _ => None,
        }
    }
}

/// Names and values in turn.
impl<T: FromReply> FromReply for BTreeMap<String, T> {
    fn of(reply: Reply) -> Option<Self> {
        let mut items = Vec::<Reply>::of(reply)?.into_iter();
        let mut map = Self::new();
        while let Some(name) = items.next() {
            map.insert(String::of(name)?, T::of(items.next()?)?);
        }
        Some(map)
    }
}

impl<A: FromReply, B: FromReply> FromReply for (A, B) {
    fn of(reply: Reply) -> Option<Self> {
        let [a, b] = Vec::<Reply>::of(reply)?.try_into().ok()?;
        Some((A::of(a)?, B::of(b)?))
    }
}

impl<A: FromReply, B: FromReply, C: FromReply, D: FromReply> FromReply for (A, B, C, D) {
    fn of(reply: Reply) -> Option<Self> {
        let [a, b, c, d] = Vec::<Reply>::of(reply)?.try_into().ok()?;
        Some((A::of(a)?, B::of(b)?, C::of(c)?, D::of(d)?))
    }
}
