//! Macros that make the encoder and the decoder of a type from one table.
//!
//! A table lists the fields in their order on the wire. The type of a field says how it is written: see
//! [`Field`](super::body::Field).
//!
//! - `field = function` reads the field with a function that checks its range.
//! - `field as module` uses the module's `write` and `read`. A tuple of fields that share bytes needs this.
//!   With both, the function reads and the module writes.

/// Expands to its first argument, so that an optional one can precede a default.
macro_rules! first {
    ($first:expr $(, $other:expr)*) => {
        $first
    };
}

/// Implements `Field` for types that travel as another type. A row has the conversion to the wire, and then the one
/// back, whose error names the invalid field.
macro_rules! conversions {
    ($($type:ty as $wire:ty: $encode:expr, $decode:expr;)*) => {$(
        impl Field for $type {
            const LEN_MIN: usize = <$wire>::LEN_MIN;

            fn write(&self, out: &mut BytesMut) {
                let encode: fn(&Self) -> $wire = $encode;
                encode(self).write(out);
            }

            fn read(r: &mut Reader) -> Decoded<Self> {
                let decode: fn($wire) -> Result<Self, &'static str> = $decode;
                decode(r.read()?).map_err(|what| r.invalid(what))
            }
        }
    )*};
}

/// Implements `Field` for structs.
macro_rules! structs {
    ($($type:ident { $($field:ident $(= $read:expr)?),+ })*) => {$(
        impl Field for $type {
            const LEN_MIN: usize = 0 $(+ $crate::wire::body::len_min_of(|it: &Self| &it.$field))+;

            fn write(&self, out: &mut BytesMut) {
                $(self.$field.write(out);)+
            }

            fn read(r: &mut Reader) -> Decoded<Self> {
                Ok(Self { $($field: first!($($read(r),)? r.read())?),+ })
            }
        }
    )*};
}

/// Implements `Variants` for an enum. A row is `tag => Variant(pattern): fields;`.
///
/// - `tag | alias` also reads the variant under a second tag.
/// - A last row `_ => Name;` leaves further tags to the type `Name`, which the variant `Name` holds.
/// - `Type as "name"` also implements `Field`: the tag is then the first byte, and an unknown tag is an invalid "name".
macro_rules! variants {
    ($type:ty $(as $what:literal)? {
        $(
            $tag:literal $(| $alias:literal)? => $variant:ident $pattern:tt
            $(: $($field:tt $(as $module:ident)? $(= $read:expr)?),+)?;
        )*
        $(_ => $inner:ident;)?
    }) => {
        #[allow(unused_variables)]
        impl Variants for $type {
            const TAGS: &[u8] = &[$($tag),*];

            fn tag(&self) -> u8 {
                match self {
                    $(Self::$variant $pattern => $tag,)*
                    $(Self::$inner(inner) => inner.tag(),)?
                }
            }

            fn write_fields(&self, out: &mut BytesMut) {
                match self {
                    $(Self::$variant $pattern => {
                        $($(first!($($module::write($field, out),)? $field.write(out));)+)?
                    })*
                    $(Self::$inner(inner) => inner.write_fields(out),)?
                }
            }

            fn read_fields(tag: u8, r: &mut Reader) -> Decoded<Self> {
                match tag {
                    $($tag $(| $alias)? => {
                        $($(let $field = first!($($read(r),)? $($module::read(r),)? r.read())?;)+)?
                        Ok(Self::$variant $pattern)
                    })*
                    $(_ if $inner::TAGS.contains(&tag) => $inner::read_fields(tag, r).map(Self::$inner),)?
                    _ => Err(WireError::UnknownType(tag)),
                }
            }
        }

        $(impl Field for $type {
            fn write(&self, out: &mut BytesMut) {
                self.tag().write(out);
                self.write_fields(out);
            }

            fn read(r: &mut Reader) -> Decoded<Self> {
                let tag = r.read_if(|tag| Self::TAGS.contains(&tag), $what)?;
                Self::read_fields(tag, r)
            }
        })?
    };
}
