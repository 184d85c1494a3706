//! The encoding of single values. The macros [`fields`] and [`variants`] define the encoding of
//! structs and enums.

use bytes::Bytes;

use super::WireError;
use super::bytes::{Input, Out};

pub(crate) trait Field: Sized {
    /// Minimum length of an encoded value in bytes.
    const LEN_MIN: usize = 1;

    fn put(&self, out: &mut impl Out);

    /// Decodes a value. `what` is the name of the value in error messages.
    fn take(input: &mut Input, what: &'static str) -> Result<Self, WireError>;
}

/// An enum whose variants are numbered.
pub(crate) trait Numbered: Sized {
    fn number(&self) -> u8;

    fn put_fields(&self, out: &mut impl Out);

    fn take_fields(number: u8, input: &mut Input, what: &'static str) -> Result<Self, WireError>;
}

/// An enum is encoded as the number of its variant, then the fields of this variant.
impl<T: Numbered> Field for T {
    fn put(&self, out: &mut impl Out) {
        out.u8(self.number());
        self.put_fields(out);
    }

    fn take(input: &mut Input, what: &'static str) -> Result<Self, WireError> {
        let number = input.u8(what)?;
        T::take_fields(number, input, what)
    }
}

/// Defines the encoding of a struct: its fields, in this order.
macro_rules! fields {
    ($type:ident { $($field:tt: $kind:ty),* $(,)? }) => {
        impl Field for $type {
            const LEN_MIN: usize = 0 $(+ <$kind>::LEN_MIN)*;

            fn put(&self, out: &mut impl Out) {
                $(self.$field.put(out);)*
            }

            fn take(input: &mut Input, what: &'static str) -> Result<Self, WireError> {
                Ok($type { $($field: <$kind as Field>::take(input, what)?,)* })
            }
        }
    };
}

/// Defines the encoding of an enum: the number of the variant, then its fields, in this order.
/// Never use the number of a removed variant again (PITFALLS 96).
macro_rules! variants {
    ($type:ident {
        $($number:literal => $variant:ident $({ $($field:ident),* })? $(($value:ident))?,)*
    }) => {
        #[allow(unused_variables, reason = "the variants of some enums have no fields")]
        impl Numbered for $type {
            fn number(&self) -> u8 {
                match self {
                    $($type::$variant { .. } => $number,)*
                }
            }

            fn put_fields(&self, out: &mut impl Out) {
                match self {
                    $($type::$variant $({ $($field),* })? $(($value))? => {
                        $($($field.put(out);)*)?
                        $($value.put(out);)?
                    })*
                }
            }

            fn take_fields(
                number: u8,
                input: &mut Input,
                what: &'static str,
            ) -> Result<Self, WireError> {
                Ok(match number {
                    $($number => $type::$variant
                        $({ $($field: Field::take(input, stringify!($field))?),* })?
                        $((Field::take(input, stringify!($value))?))?,)*
                    value => return Err(WireError::UnknownKind { what, value }),
                })
            }
        }
    };
}

pub(crate) use {fields, variants};

macro_rules! integers {
    ($($integer:ident),*) => {$(
        impl Field for $integer {
            const LEN_MIN: usize = size_of::<$integer>();

            fn put(&self, out: &mut impl Out) {
                out.bytes(&self.to_le_bytes());
            }

            fn take(input: &mut Input, what: &'static str) -> Result<Self, WireError> {
                Ok($integer::from_le_bytes(input.array(what)?))
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, u128);

impl Field for bool {
    fn put(&self, out: &mut impl Out) {
        out.u8(u8::from(*self));
    }

    fn take(input: &mut Input, what: &'static str) -> Result<bool, WireError> {
        match input.u8(what)? {
            0 => Ok(false),
            1 => Ok(true),
            value => Err(WireError::UnknownKind { what, value }),
        }
    }
}

/// A payload with its length. A long payload is not copied.
impl Field for Bytes {
    const LEN_MIN: usize = 4;

    fn put(&self, out: &mut impl Out) {
        out.payload(self);
    }

    fn take(input: &mut Input, what: &'static str) -> Result<Bytes, WireError> {
        input.blob(what)
    }
}

impl Field for String {
    const LEN_MIN: usize = 2;

    fn put(&self, out: &mut impl Out) {
        out.short(self.as_bytes());
    }

    fn take(input: &mut Input, what: &'static str) -> Result<String, WireError> {
        String::from_utf8(input.short(what)?).map_err(|_| WireError::NotText { what })
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut impl Out) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(input: &mut Input, what: &'static str) -> Result<Option<T>, WireError> {
        Ok(if bool::take(input, what)? { Some(T::take(input, what)?) } else { None })
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    const LEN_MIN: usize = A::LEN_MIN + B::LEN_MIN;

    fn put(&self, out: &mut impl Out) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(input: &mut Input, what: &'static str) -> Result<(A, B), WireError> {
        Ok((A::take(input, what)?, B::take(input, what)?))
    }
}

impl<T: Field + Copy + Default, const N: usize> Field for [T; N] {
    const LEN_MIN: usize = N * T::LEN_MIN;

    fn put(&self, out: &mut impl Out) {
        self.iter().for_each(|element| element.put(out));
    }

    fn take(input: &mut Input, what: &'static str) -> Result<[T; N], WireError> {
        let mut array = [T::default(); N];
        for element in &mut array {
            *element = T::take(input, what)?;
        }
        Ok(array)
    }
}

impl<T: Field> Field for Vec<T> {
    const LEN_MIN: usize = 4;

    fn put(&self, out: &mut impl Out) {
        out.list(self.len());
        self.iter().for_each(|element| element.put(out));
    }

    /// Reserves memory for all elements at once, because a list that grows step by step can need
    /// three times as much memory.
    fn take(input: &mut Input, what: &'static str) -> Result<Vec<T>, WireError> {
        let count = input.count::<T>(what)?;
        let mut list = Vec::with_capacity(count);
        for _ in 0..count {
            list.push(T::take(input, what)?);
        }
        Ok(list)
    }
}
