//! Lua values. Objects never move. See the crate documentation in `lib.rs` for how long they stay
//! valid.

use std::ffi::{c_char, c_int, c_void};
use std::marker::PhantomData;
use std::{ptr, slice};

use super::ffi::{self, Content, RawText, Slot};

#[derive(Clone, Copy)]
pub(crate) enum Value<'a> {
    Nil,
    Boolean(bool),
    /// `cjson.null`, the only userdata.
    Null,
    Number(f64),
    Text(Text<'a>),
    Table(Table<'a>),
    /// A function or a coroutine.
    Other(Object<'a>),
}

#[derive(Clone, Copy)]
pub(crate) struct Text<'a>(pub(super) *mut RawText, pub(super) PhantomData<&'a ()>);

#[derive(Clone, Copy)]
pub(crate) struct Table<'a>(pub(super) *mut c_void, pub(super) PhantomData<&'a ()>);

#[derive(Clone, Copy)]
pub(crate) struct Object<'a>(*mut c_void, c_int, PhantomData<&'a ()>);

impl<'a> Text<'a> {
    pub(crate) fn bytes(self) -> &'a [u8] {
        // SAFETY: The bytes follow the header, and never change.
        unsafe { slice::from_raw_parts(self.0.add(1).cast(), (*self.0).length) }
    }

    pub(super) fn as_c_string(self) -> *const c_char {
        self.0.wrapping_add(1).cast()
    }
}

impl Table<'_> {
    /// Whether this table is part of the built-in libraries.
    pub(crate) fn is_read_only(self) -> bool {
        // SAFETY: The limits belong to this thread.
        offset(self.0) < unsafe { (*ffi::limits()).sealed_bytes }
    }
}

fn offset(object: *mut c_void) -> usize {
    // SAFETY: The limits belong to this thread.
    object.addr() - unsafe { (*ffi::limits()).block.addr() }
}

impl Value<'_> {
    pub(crate) fn is_nil(self) -> bool {
        matches!(self, Value::Nil)
    }

    pub(crate) fn is_true(self) -> bool {
        !matches!(self, Value::Nil | Value::Boolean(false))
    }

    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Boolean(_) => "boolean",
            Value::Null => "userdata",
            Value::Number(_) => "number",
            Value::Text(_) => "string",
            Value::Table(_) => "table",
            Value::Other(Object(_, ffi::FUNCTION, _)) => "function",
            Value::Other(_) => "thread",
        }
    }

    /// The offset of a table, function or coroutine in the block. It is the same in all processes.
    pub(crate) fn identity(self) -> Option<usize> {
        match self {
            Value::Table(Table(object, _)) | Value::Other(Object(object, ..)) => {
                Some(offset(object))
            }
            _ => None,
        }
    }

    /// # Safety
    /// The slot must hold a value of the running script.
    pub(super) unsafe fn from_slot(slot: *const Slot) -> Self {
        // SAFETY: `kind` determines which field of the union is set.
        unsafe {
            match (*slot).kind {
                ffi::NIL => Value::Nil,
                ffi::BOOLEAN => Value::Boolean((*slot).content.boolean != 0),
                ffi::LIGHT_USERDATA => Value::Null,
                ffi::NUMBER => Value::Number((*slot).content.number),
                ffi::STRING => Value::Text(Text((*slot).content.pointer.cast(), PhantomData)),
                ffi::TABLE => Value::Table(Table((*slot).content.pointer, PhantomData)),
                kind => Value::Other(Object((*slot).content.pointer, kind, PhantomData)),
            }
        }
    }

    pub(super) fn to_slot(self) -> Slot {
        /// The canonical NaN. Lua values never hold any other NaN bit pattern; see `c/patches.h`.
        const NAN: f64 = f64::from_bits(0xfff8 << 48);
        let (kind, content) = match self {
            Value::Nil => (ffi::NIL, Content { pointer: ptr::null_mut() }),
            Value::Boolean(value) => (ffi::BOOLEAN, Content { boolean: value.into() }),
            Value::Null => (ffi::LIGHT_USERDATA, Content { pointer: ptr::null_mut() }),
            Value::Number(number) if number.is_nan() => (ffi::NUMBER, Content { number: NAN }),
            Value::Number(number) => (ffi::NUMBER, Content { number }),
            Value::Text(text) => (ffi::STRING, Content { pointer: text.0.cast() }),
            Value::Table(table) => (ffi::TABLE, Content { pointer: table.0 }),
            Value::Other(Object(pointer, kind, _)) => (kind, Content { pointer }),
        };
        Slot { content, kind }
    }
}
