//! The macros that define requests and replies.

/// Defines requests as `Name { field: Type } -> Reply;`. They may borrow for `'a`, and their replies for `'r`.
macro_rules! calls {
    ($($(#[$doc:meta])* $name:ident $(<$a:lifetime>)? $({ $($fields:tt)* })? -> $reply:ty;)*) => {$(
        request! { [$(#[$doc])*] $name [$($a)?] $($($fields)*)? }

        impl $(<$a>)? super::Call for $name $(<$a>)? {
            type Reply<'r> = $reply;
        }
    )*};
}

/// Defines the struct of one request. A single field is encoded by itself, and several as an array.
macro_rules! request {
    ([$($attribute:tt)*] $name:ident []) => {
        $($attribute)*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub struct $name;
    };
    ([$($attribute:tt)*] $name:ident [$a:lifetime] $($fields:tt)*) => {
        request! { [$($attribute)* #[serde(bound(deserialize = "'de: 'a"))]] $name [<$a>] $($fields)* }
    };
    ([$($attribute:tt)*] $name:ident $generics:tt $field:ident: $type:ty) => {
        request! { [$($attribute)* #[serde(transparent)]] $name $generics $field: $type, }
    };
    ([$($attribute:tt)*] $name:ident [$($generics:tt)*] $($field:ident: $type:ty),* $(,)?) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[expect(missing_docs, reason = "the request describes its fields")]
        $($attribute)*
        pub struct $name $($generics)* { $(pub $field: $type),* }
    };
}

/// Defines replies. The name after `=` is the [`Answer`](crate::wire::Answer) that encodes a struct or a variant.
macro_rules! replies {
    () => {};
    ($(#[$doc:meta])* struct $name:ident = $answer:ident; $($rest:tt)*) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub struct $name;

        encodings! { $name [] [$name] = $answer }
        replies! { $($rest)* }
    };
    ($(#[$doc:meta])* struct $name:ident $(<$r:lifetime>)? { $($field:ident: $type:ty),* } = $answer:ident; $($rest:tt)*) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[expect(missing_docs, reason = "the reply describes its fields")]
        pub struct $name $(<$r>)? { $(pub $field: $type),* }

        encodings! { $name [$($r)?] [$name] { $($field),* } = $answer }
        replies! { $($rest)* }
    };
    ($(#[$doc:meta])* enum $name:ident $(<$r:lifetime>)? {
        $($(#[$variant_doc:meta])* $variant:ident $({ $($field:ident: $type:ty),* })? = $answer:ident,)*
    } $($rest:tt)*) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name $(<$r>)? {
            $($(#[$variant_doc])* $variant $({ $(#[expect(missing_docs, reason = "the variant describes its fields")] $field: $type),* })?,)*
        }

        encodings! { $name [$($r)?] $([$name::$variant] $({ $($field),* })? = $answer)* }
        replies! { $($rest)* }
    };
}

/// Converts between a reply and its answers.
macro_rules! encodings {
    ($name:ident [$($r:lifetime)?] $([$($path:tt)*] $({ $($field:ident),* })? = $answer:ident)*) => {
        impl<'r> From<$name $(<$r>)?> for crate::wire::Answer<'r> {
            #[inline]
            fn from(reply: $name $(<$r>)?) -> Self {
                match reply {
                    $($($path)* { $($($field),*)? } => Self::$answer $(($($field.into()),*))?,)*
                }
            }
        }

        impl<'r> crate::wire::call::CallReply<'r> for $name $(<$r>)? {
            #[inline]
            fn of(answer: crate::wire::Answer<'r>) -> Option<Self> {
                match answer {
                    $(crate::wire::Answer::$answer $(($($field),*))? => Some($($path)* { $($($field: $field.into()),*)? }),)*
                    _ => None,
                }
            }
        }
    };
}
