//! `Lua`, the handle through which Rust functions access the interpreter.
//!
//! A `Lua` only exists inside `sandbox_enter`, and its `lua_State` is that of the running function.
//! All unsafe blocks in this module rely on that. Any method may `longjmp` out of the calling
//! function.

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::marker::PhantomData;
use std::{fmt, mem, ptr, slice};

use super::buffer::Buffer;
use super::ffi::{self, State};
use super::value::{Table, Text, Value};
use crate::host::{Cancel, Host, Protocol, Stop};

/// A Rust function that scripts can call. It returns the number of results that it pushed.
pub(crate) type Native = for<'a> fn(Lua<'a>) -> usize;

/// Library state for the duration of one script.
pub(crate) struct Session<'h> {
    host: Cell<Option<&'h mut dyn Host>>,
    pub(super) cancel: Option<Cancel>,
    /// The RESP version for `redis.call` replies.
    pub(crate) protocol: Cell<Protocol>,
    /// The state of `math.random`.
    pub(crate) random: Cell<u64>,
    pub(crate) has_called_random: Cell<bool>,
    pub(crate) json: Cell<JsonSettings>,
    /// The step budget at the start of the script. Set by `Machine`.
    pub(super) steps_max: Cell<i64>,
}

#[derive(Clone, Copy)]
pub(crate) struct JsonSettings {
    pub(crate) encode_depth_max: usize,
    pub(crate) decode_depth_max: usize,
    pub(crate) digits: u8,
    pub(crate) encodes_invalid_numbers: bool,
    pub(crate) encodes_sparse_arrays: bool,
    pub(crate) marks_decoded_arrays: bool,
}

impl JsonSettings {
    pub(crate) const DEPTH_MAX: usize = 1000;
}

impl<'h> Session<'h> {
    pub(crate) fn new(host: Option<&'h mut dyn Host>, seed: u64) -> Self {
        let json = JsonSettings {
            encode_depth_max: JsonSettings::DEPTH_MAX,
            decode_depth_max: JsonSettings::DEPTH_MAX,
            digits: 14,
            encodes_invalid_numbers: false,
            encodes_sparse_arrays: false,
            marks_decoded_arrays: false,
        };
        Session {
            cancel: host.as_ref().and_then(|host| host.cancel_flag()),
            host: Cell::new(host),
            protocol: Cell::new(Protocol::Resp2),
            random: Cell::new(seed),
            has_called_random: Cell::new(false),
            json: Cell::new(json),
            steps_max: Cell::new(0),
        }
    }
}

thread_local! {
    /// The running script's session. Set by `Machine`.
    pub(super) static SESSION: Cell<*const c_void> = const { Cell::new(ptr::null()) };
}

#[derive(Clone, Copy)]
pub(crate) struct Lua<'a> {
    state: *mut State,
    argument_count: usize,
    script: PhantomData<&'a ()>,
}

/// The C trampoline for every `Native`.
unsafe extern "C" fn call_native(state: *mut State) -> c_int {
    // SAFETY: `Lua::function` stored a `Native` in the upvalue, and scripts cannot change it.
    unsafe {
        ffi::spend(8);
        let native =
            mem::transmute::<*mut c_void, Native>(ffi::lua_touserdata(state, ffi::FIRST_UPVALUE));
        let lua = Lua::new(state);
        native(lua).min(lua.height()) as c_int
    }
}

/// Budget accounting and access to the host.
impl<'a> Lua<'a> {
    /// # Safety
    /// The thread must be inside `sandbox_enter` for all of `'a`, and `SESSION` must be set.
    pub(super) unsafe fn new(state: *mut State) -> Self {
        let lua = Lua { state, argument_count: 0, script: PhantomData };
        Lua { argument_count: lua.height(), ..lua }
    }

    pub(crate) fn spend(self, steps: usize) {
        unsafe { ffi::spend(steps as u64) }
    }

    pub(crate) fn used_steps(self) -> u64 {
        self.session().steps_max.get().abs_diff(unsafe { (*ffi::limits()).steps_left })
    }

    pub(crate) fn stop(self, reason: Stop) -> ! {
        unsafe { ffi::stop(reason) }
    }

    pub(crate) fn buffer<T: Copy>(self) -> Buffer<'a, T> {
        unsafe { Buffer::new(self.state) }
    }

    pub(crate) fn session(self) -> &'a Session<'a> {
        // SAFETY: The session outlives the script. Its `host` field is never set to a different
        // host.
        unsafe { &*SESSION.get().cast() }
    }

    /// Lends the host to `action`, which must not raise a Lua error.
    pub(crate) fn with_host<T>(self, action: impl FnOnce(&mut dyn Host) -> T) -> T {
        let Some(host) = self.session().host.take() else {
            self.fail(format_args!("commands cannot be called here"));
        };
        let result = action(&mut *host);
        self.session().host.set(Some(host));
        result
    }
}

/// Arguments and results. Argument positions start at 1.
impl<'a> Lua<'a> {
    pub(crate) fn argument_count(self) -> usize {
        self.argument_count
    }

    pub(crate) fn argument(self, position: usize) -> Value<'a> {
        if position > self.argument_count { Value::Nil } else { self.on_stack(position) }
    }

    fn on_stack(self, position: usize) -> Value<'a> {
        if position == 0 || position > self.height() {
            return Value::Nil;
        }
        unsafe { Value::from_slot((*self.state).base.add(position - 1)) }
    }

    fn height(self) -> usize {
        unsafe { (*self.state).top.offset_from_unsigned((*self.state).base) }
    }

    /// Converts a position to a stack index for the C API, which treats any index above the top as
    /// a missing argument.
    fn index(self, position: usize) -> c_int {
        position.clamp(1, self.height() + 1) as c_int
    }

    /// Whether the argument is a number, or a string that Lua converts to one.
    pub(crate) fn is_number(self, position: usize) -> bool {
        unsafe { ffi::lua_isnumber(self.state, self.index(position)) != 0 }
    }

    pub(crate) fn number(self, position: usize) -> f64 {
        unsafe { ffi::luaL_checknumber(self.state, self.index(position)) }
    }

    pub(crate) fn integer(self, position: usize) -> i64 {
        unsafe { ffi::luaL_checkinteger(self.state, self.index(position)) }
    }

    pub(crate) fn integer_or(self, position: usize, default: i64) -> i64 {
        if self.argument(position).is_nil() { default } else { self.integer(position) }
    }

    pub(crate) fn text(self, position: usize) -> Text<'a> {
        let bytes =
            unsafe { ffi::luaL_checklstring(self.state, self.index(position), ptr::null_mut()) };
        Text(bytes.cast::<ffi::RawText>().cast_mut().wrapping_sub(1), PhantomData)
    }

    pub(crate) fn replace_argument(self, position: usize, value: Value<'a>) {
        if (1..=self.height()).contains(&position) {
            self.push(value);
            unsafe { ffi::lua_replace(self.state, position as c_int) };
        }
    }

    /// Pushes a result onto the stack. Returns 1, so that callers can sum the return values to get
    /// their result count.
    pub(crate) fn push(self, value: Value<'a>) -> usize {
        self.reserve_stack();
        unsafe { ffi::luaA_pushobject(self.state, &value.to_slot()) };
        1
    }

    /// Ensures that the stack has two free slots.
    fn reserve_stack(self) {
        // Lua refuses to grow a frame beyond 8,000 slots, but a function may receive more arguments
        // than that. Only ask for more once the guaranteed free slots run out.
        if self.height() + 2 > self.argument_count + ffi::FREE_SLOTS {
            unsafe { ffi::luaL_checkstack(self.state, 2, c"too many results".as_ptr()) };
        }
    }

    fn pop(self) -> Value<'a> {
        let value = self.on_stack(self.height());
        unsafe { ffi::lua_settop(self.state, -2) };
        value
    }
}

/// Errors.
impl<'a> Lua<'a> {
    pub(crate) fn raise(self, error: Value<'a>) -> ! {
        self.push(error);
        unsafe { ffi::lua_error(self.state) }
    }

    /// Raises an error whose message is prefixed with the calling script's source position.
    pub(crate) fn fail(self, message: fmt::Arguments) -> ! {
        let mut text = self.error_prefix();
        text.write_fmt(message);
        self.raise(self.string(text.as_slice()))
    }

    /// Returns a buffer holding a position prefix such as `user_script:1: `.
    pub(crate) fn error_prefix(self) -> Buffer<'a> {
        let mut text = self.buffer();
        self.reserve_stack();
        unsafe { ffi::luaL_where(self.state, 1) };
        if let Value::Text(position) = self.pop() {
            text.extend(position.bytes());
        }
        text
    }

    pub(crate) fn bad_argument(self, position: usize, message: &CStr) -> ! {
        unsafe { ffi::luaL_argerror(self.state, position as c_int, message.as_ptr()) }
    }

    /// Returns the source name and line of the error. For use in an error handler.
    pub(crate) fn error_position(self) -> Option<(&'a [u8], i32)> {
        let mut line = 0;
        let source = unsafe { ffi::sandbox_error_position(self.state, &mut line) };
        if source.is_null() {
            return None;
        }
        Some((unsafe { CStr::from_ptr(source) }.to_bytes(), line))
    }
}

/// Strings and tables. These methods bypass metamethods and read-only protection.
impl<'a> Lua<'a> {
    pub(crate) fn new_text(self, bytes: &[u8]) -> Text<'a> {
        Text(unsafe { ffi::sandbox_intern(self.state, bytes.as_ptr(), bytes.len()) }, PhantomData)
    }

    pub(crate) fn string(self, bytes: &[u8]) -> Value<'a> {
        Value::Text(self.new_text(bytes))
    }

    /// Creates a table with room for the keys 1 to `elements`.
    pub(crate) fn table(self, elements: usize) -> Table<'a> {
        let elements = c_int::try_from(elements).unwrap_or(c_int::MAX);
        Table(unsafe { ffi::luaH_new(self.state, elements, 0) }, PhantomData)
    }

    pub(crate) fn globals(self) -> Table<'a> {
        self.special_table(ffi::GLOBALS)
    }

    /// A table that scripts cannot reach.
    pub(crate) fn registry(self) -> Table<'a> {
        self.special_table(ffi::REGISTRY)
    }

    /// Returns the table that library setup stored in the Lua registry under `name`.
    pub(crate) fn registry_table(self, name: &str) -> Table<'a> {
        match self.field(self.registry(), name) {
            Value::Table(table) => table,
            _ => unreachable!("`install` creates the table {name}"),
        }
    }

    fn special_table(self, index: c_int) -> Table<'a> {
        self.reserve_stack();
        unsafe { ffi::lua_pushvalue(self.state, index) };
        match self.pop() {
            Value::Table(table) => table,
            _ => unreachable!("Lua has a table at index {index}"),
        }
    }

    pub(crate) fn get(self, table: Table<'a>, key: Value<'a>) -> Value<'a> {
        self.spend(2);
        unsafe { Value::from_slot(ffi::luaH_get(table.0, &key.to_slot())) }
    }

    pub(crate) fn field(self, table: Table<'a>, name: &str) -> Value<'a> {
        self.get(table, self.string(name.as_bytes()))
    }

    pub(crate) fn element(self, table: Table<'a>, position: usize) -> Value<'a> {
        self.get(table, Value::Number(position as f64))
    }

    /// The result of the `#` operator.
    pub(crate) fn length(self, table: Table<'a>) -> usize {
        unsafe { ffi::luaH_getn(table.0) }.try_into().unwrap_or(0)
    }

    /// Raises an error if the key is nil or NaN.
    pub(crate) fn set(self, table: Table<'a>, key: Value<'a>, value: Value<'a>) {
        self.spend(2);
        unsafe {
            let slot = ffi::sandbox_set(self.state, table.0, &key.to_slot());
            *slot = value.to_slot();
        }
    }

    pub(crate) fn set_field(self, table: Table<'a>, name: &str, value: Value<'a>) {
        self.set(table, self.string(name.as_bytes()), value);
    }

    pub(crate) fn set_element(self, table: Table<'a>, position: usize, value: Value<'a>) {
        self.set(table, Value::Number(position as f64), value);
    }

    /// Returns `{name = value}`.
    pub(crate) fn tagged_table(self, name: &str, value: Value<'a>) -> Value<'a> {
        let table = self.table(0);
        self.set_field(table, name, value);
        Value::Table(table)
    }

    /// The keys and values of a table, in the order of `pairs`.
    pub(crate) fn pairs(self, table: Table<'a>) -> impl Iterator<Item = (Value<'a>, Value<'a>)> {
        let mut pair = [Value::Nil.to_slot(); 2];
        std::iter::from_fn(move || unsafe {
            self.spend(2);
            let found = ffi::luaH_next(self.state, table.0, pair.as_mut_ptr()) != 0;
            found.then(|| (Value::from_slot(&pair[0]), Value::from_slot(&pair[1])))
        })
    }

    pub(crate) fn metatable(self, value: Value<'a>) -> Option<Table<'a>> {
        self.push(value);
        let found = unsafe { ffi::lua_getmetatable(self.state, -1) } != 0;
        let metatable = if found { self.pop() } else { Value::Nil };
        self.pop();
        if let Value::Table(table) = metatable { Some(table) } else { None }
    }

    pub(crate) fn set_metatable(self, table: Table<'a>, metatable: Table<'a>) {
        self.push(Value::Table(table));
        self.push(Value::Table(metatable));
        unsafe { ffi::lua_setmetatable(self.state, -2) };
        self.pop();
    }
}

/// Functions. Methods with `call` in their name may run the garbage collector, as may a failing
/// `compile`. Afterwards, only values reachable from Lua, such as arguments and results, remain
/// valid.
impl<'a> Lua<'a> {
    /// Creates a Lua function from `native`, which can forward its arguments to `original` with
    /// `call_original`.
    pub(crate) fn function(self, native: Native, original: Value<'a>) -> Value<'a> {
        self.reserve_stack();
        unsafe { ffi::lua_pushlightuserdata(self.state, native as *mut c_void) };
        self.push(original);
        unsafe { ffi::lua_pushcclosure(self.state, call_native, 2) };
        self.pop()
    }

    /// Sets the global environment of a function and of the functions it creates.
    pub(crate) fn set_environment(self, function: Value<'a>, environment: Table<'a>) {
        self.push(function);
        self.push(Value::Table(environment));
        unsafe { ffi::lua_setfenv(self.state, -2) };
        self.pop();
    }

    /// Calls the standard Lua library's C function that the running Rust function overrides. That C
    /// function must not have upvalues.
    pub(crate) fn call_original(self) -> usize {
        match unsafe { ffi::lua_tocfunction(self.state, ffi::SECOND_UPVALUE) } {
            Some(original) => unsafe { original(self.state) as usize },
            None => 0,
        }
    }

    /// Calls a function without arguments, and returns its first result.
    pub(crate) fn call(self, function: Value<'a>) -> Value<'a> {
        self.push(function);
        unsafe { ffi::lua_call(self.state, 0, 1) };
        self.pop()
    }

    /// Like `call`, but with arguments and in protected mode. On error, returns the result of
    /// `handler`.
    pub(crate) fn try_call(
        self,
        function: Value<'a>,
        arguments: &[Value<'a>],
        handler: Native,
    ) -> Result<Value<'a>, Value<'a>> {
        self.push(self.function(handler, Value::Nil));
        self.push(function);
        for &argument in arguments {
            self.push(argument);
        }
        let count = arguments.len() as c_int;
        let status = unsafe { ffi::lua_pcall(self.state, count, 1, -2 - count) };
        let result = self.pop();
        self.pop();
        if status == 0 { Ok(result) } else { Err(result) }
    }

    /// Calls the first argument with the remaining arguments in protected mode. On success, pushes
    /// `true` and the results, and returns how many values that is.
    pub(crate) fn try_call_arguments(self) -> Result<usize, Value<'a>> {
        if self.height() == 0 {
            self.bad_argument(1, c"value expected");
        }
        self.push(Value::Boolean(true));
        unsafe {
            ffi::lua_insert(self.state, 1);
            let arguments = self.height() as c_int - 2;
            if ffi::lua_pcall(self.state, arguments, ffi::ALL_RESULTS, 0) != 0 {
                return Err(self.pop());
            }
        }
        Ok(self.height())
    }

    /// Compiles source code. Returns the function or an error message.
    pub(crate) fn compile(self, text: &[u8], name: Text<'a>) -> Result<Value<'a>, Value<'a>> {
        // Lua would treat this as bytecode, and forged bytecode can write to arbitrary addresses.
        if text.first() == Some(&0x1b) {
            return Err(self.string(b"user_script:1: unexpected symbol near 'char(27)'"));
        }
        self.spend(100 + 4 * text.len());
        self.load(text, name)
    }

    pub(crate) fn load_bytecode(self, bytecode: &Bytecode) -> Result<Value<'a>, Value<'a>> {
        self.load(&bytecode.0, self.new_text(b""))
    }

    fn load(self, bytes: &[u8], name: Text<'a>) -> Result<Value<'a>, Value<'a>> {
        self.reserve_stack();
        let status = unsafe {
            ffi::luaL_loadbuffer(self.state, bytes.as_ptr(), bytes.len(), name.as_c_string())
        };
        if status == 0 { Ok(self.pop()) } else { Err(self.pop()) }
    }

    /// Stores a function's bytecode in `target`.
    pub(crate) fn dump(self, function: Value<'a>, target: &mut Bytecode) {
        unsafe extern "C" fn append(
            _: *mut State,
            bytes: *const u8,
            length: usize,
            buffer: *mut c_void,
        ) -> c_int {
            if length > 0 {
                unsafe { (*buffer.cast::<Buffer>()).extend(slice::from_raw_parts(bytes, length)) };
            }
            0
        }
        let mut buffer: Buffer = self.buffer();
        self.push(function);
        unsafe { ffi::lua_dump(self.state, append, (&raw mut buffer).cast()) };
        self.pop();
        target.0 = buffer.as_slice().to_vec();
    }
}

/// Bytecode from our own compiler. This type cannot be constructed from any other bytes.
#[derive(Default)]
pub(crate) struct Bytecode(Vec<u8>);

impl Bytecode {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}
