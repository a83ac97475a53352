//! Declares an enum together with the word by which users know each variant.

/// Declares an enum whose variants are written `Variant = "word"`, and then the method that returns the word.
///
/// The variants are numbered from 0 in their order. Where numbers are stored or sent, a new variant goes last.
#[macro_export]
macro_rules! named_enum {
    (
        $(#[$attribute:meta])*
        pub enum $name:ident { $($(#[$doc:meta])* $variant:ident = $word:literal,)* }
        $(#[$method_doc:meta])*
        pub fn $method:ident;
    ) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $(#[$attribute])*
        pub enum $name { $($(#[$doc])* $variant,)* }

        impl $name {
            /// The word of every variant, in the order of their numbers.
            pub const WORDS: &[&str] = &[$($word),*];

            /// Every variant, in the order of their numbers.
            pub const ALL: [Self; $name::WORDS.len()] = [$(Self::$variant),*];

            $(#[$method_doc])*
            pub fn $method(self) -> &'static str {
                Self::WORDS[self as usize]
            }

            /// The first variant with exactly this word.
            pub fn of(word: impl AsRef<[u8]>) -> Option<Self> {
                Self::ALL.into_iter().find(|it| it.$method().as_bytes() == word.as_ref())
            }

            /// The variant with this number.
            pub fn from_code(code: u8) -> Option<Self> {
                Self::ALL.get(usize::from(code)).copied()
            }
        }
    };
}
