//! Compiles and runs scripts and function libraries.

use std::cell::RefCell;

use crate::flags::Flags;
use crate::host::{Host, Protocol, Stop};
use crate::images::{Images, ScriptId};
use crate::library::RegisteredFunctions;
use crate::vm::{Budget, Bytecode, Image, Lua, Machine, Session, Value};
use crate::{library, replies};

/// The compiler's step budget, enough for a few megabytes of source.
const COMPILE_STEPS_MAX: u64 = 100_000_000;
/// Shorter sources get a smaller budget, because some inputs take quadratic time to compile.
const COMPILE_STEPS_PER_BYTE: u64 = 200;
const COMPILE_STEPS_MIN: u64 = 200_000;
const COMPILE_MEMORY_BYTES: usize = 16 << 20;
/// The step and memory budget for capturing a script's image (its memory snapshot after loading).
/// It is small because this work is not charged to any call. A script that exceeds it is reloaded
/// on every call, at that call's expense, so changing these numbers can change script results.
const IMAGE_STEPS_MIN: u64 = 10_000;
const IMAGE_STEPS_PER_BYTE: u64 = 8;
const IMAGE_MEMORY_BYTES: usize = 768 << 10;
/// Approximate size of a [`Function`], excluding its strings.
const FUNCTION_BYTES: usize = 56;

thread_local! {
    static MACHINE: RefCell<Machine> = RefCell::new(Machine::new(library::install));
    static IMAGES: RefCell<Images> = RefCell::default();
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A script passed to `EVAL`.
    Script,
    /// A library passed to `FUNCTION LOAD`. Its body registers functions.
    Library,
}

/// A compiled script or library. It depends only on the source, so caching it cannot change any
/// result.
pub struct Script {
    id: ScriptId,
    kind: Kind,
    bytecode: Bytecode,
    compile_steps: u64,
}

/// A function that a library registers.
#[derive(Debug, PartialEq, Eq)]
pub struct Function {
    pub name: Vec<u8>,
    pub description: Option<Vec<u8>>,
    pub flags: Flags,
}

/// Why a library's body did not run to completion.
#[derive(Debug, PartialEq, Eq)]
pub enum LoadError {
    /// The body raised an error. The message starts with an error code.
    Failed(Vec<u8>),
    Stopped(Stop),
}

#[derive(Debug, PartialEq, Eq)]
pub enum CompileError {
    /// Contains Lua's error message.
    Syntax(Vec<u8>),
    TooLarge,
}

/// Everything that a script's result depends on, apart from the host's replies.
pub struct Input<'a> {
    /// The script's name in error messages. Redis uses the SHA-1 of the source. For a library, this
    /// is the name of the function to call.
    pub name: &'a str,
    pub keys: &'a [&'a [u8]],
    pub arguments: &'a [&'a [u8]],
    /// Whether the call starts from the script's image (a memory snapshot taken after loading)
    /// instead of loading the script. This affects the step count and object addresses.
    pub uses_image: bool,
    /// The protocol of the client that receives the reply. It does not affect the step count.
    pub protocol: Protocol,
    /// The seed of `math.random`.
    pub seed: u64,
    pub budget: Budget,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The RESP reply. Ordinary script errors are also returned as replies.
    pub reply: Result<Vec<u8>, Stop>,
    /// The number of steps (units of work) charged to the script's budget.
    pub steps: u64,
    /// Whether the script called `math.random`.
    pub has_called_random: bool,
}

impl Script {
    pub fn compile(kind: Kind, text: &[u8]) -> Result<Script, CompileError> {
        let source: &[u8] = match kind {
            Kind::Script => b"@user_script",
            Kind::Library => b"@user_function",
        };
        let mut bytecode = Bytecode::default();
        let mut message = None;
        let mut body = |lua: Lua| match lua.compile(text, lua.new_text(source)) {
            Ok(function) => lua.dump(function, &mut bytecode),
            Err(error) => {
                message = Some(library::as_bytes(lua, error).unwrap_or_default().to_vec())
            }
        };
        let session = Session::new(None, 0);
        let steps = (COMPILE_STEPS_PER_BYTE * text.len() as u64)
            .clamp(COMPILE_STEPS_MIN, COMPILE_STEPS_MAX);
        let budget = Budget { steps, memory_bytes: COMPILE_MEMORY_BYTES };
        let (stop, compile_steps) =
            MACHINE.with_borrow_mut(|machine| machine.run(&session, budget, &mut body));
        match (stop, message) {
            (Some(_), _) => Err(CompileError::TooLarge),
            (None, Some(message)) => Err(CompileError::Syntax(message)),
            (None, None) => Ok(Script { id: ScriptId::unique(), kind, bytecode, compile_steps }),
        }
    }

    /// The memory that this script occupies in a cache.
    pub fn bytes(&self) -> usize {
        self.bytecode.len()
    }

    /// The number of steps (units of work) that compilation used.
    pub fn compile_steps(&self) -> u64 {
        self.compile_steps
    }

    /// Runs a library's body within `budget`. Returns the functions it registers and the steps
    /// charged to the budget.
    pub fn functions(&self, budget: Budget) -> (Result<Vec<Function>, LoadError>, u64) {
        let mut functions = Vec::new();
        let mut message = None;
        let mut body = |lua: Lua| match self.register(lua) {
            Ok(registered) => {
                let mut copied_bytes = 0;
                for function in registered.all(lua) {
                    // Many functions can share one long description in Lua, but each gets a
                    // separate copy here, so charge for every copy.
                    let text_bytes =
                        function.name.len() + function.description.map_or(0, <[u8]>::len);
                    lua.spend(200 + 8 * text_bytes);
                    copied_bytes += FUNCTION_BYTES + text_bytes;
                    if copied_bytes > budget.memory_bytes {
                        lua.stop(Stop::OutOfMemory);
                    }
                    functions.push(Function {
                        name: function.name.to_vec(),
                        description: function.description.map(<[u8]>::to_vec),
                        flags: function.flags,
                    });
                }
            }
            Err(error) => {
                let text = match error {
                    Value::Table(description) => lua.element(description, 1),
                    other => other,
                };
                message = Some(library::describe(lua, text).to_vec());
            }
        };
        let session = Session::new(None, 0);
        let (stop, steps) =
            MACHINE.with_borrow_mut(|machine| machine.run(&session, budget, &mut body));
        let result = match (stop, message) {
            (Some(stop), _) => Err(LoadError::Stopped(stop)),
            (None, Some(message)) => Err(LoadError::Failed(message)),
            (None, None) => Ok(functions),
        };
        (result, steps)
    }

    pub fn run(&self, input: &Input, host: &mut dyn Host) -> Outcome {
        let mut reply = Vec::new();
        let session = Session::new(Some(host), input.seed);
        let (stop, steps) = IMAGES.with_borrow_mut(|images| {
            let image = self.image(images, input);
            MACHINE.with_borrow_mut(|machine| match image {
                Some(image) => machine.resume(image, &session, input.budget, &mut |lua, loaded| {
                    reply = self.execute(lua, Some(loaded), input).to_vec();
                }),
                None => machine.run(&session, input.budget, &mut |lua| {
                    reply = self.execute(lua, None, input).to_vec();
                }),
            })
        });
        // Integers, bulk strings and simple strings are encoded the same way in both protocols.
        if input.protocol == Protocol::Resp2 && !matches!(reply.first(), Some(b':' | b'$' | b'+')) {
            reply = replies::to_resp2(&reply).expect("the encoder writes valid RESP3");
        }
        let has_called_random = session.has_called_random.get();
        Outcome { reply: stop.map_or(Ok(reply), Err), steps, has_called_random }
    }

    /// Returns the image (memory snapshot) that a call starts from, if any. The result is the same
    /// on a cache hit or miss, because images are captured under a separate budget.
    fn image<'i>(&self, images: &'i mut Images, input: &Input) -> Option<&'i Image> {
        if !input.uses_image {
            return None;
        }
        let steps = IMAGE_STEPS_MIN + IMAGE_STEPS_PER_BYTE * self.bytecode.len() as u64;
        let budget = Budget { steps, memory_bytes: IMAGE_MEMORY_BYTES };
        let image = images.get_or_capture(self.id, || {
            MACHINE.with_borrow_mut(|machine| machine.capture(budget, &|lua| self.load(lua).ok()))
        });
        image.filter(|image| image.fits(input.budget))
    }

    /// Runs the script and encodes its result. Lua exits the process on an uncaught error, so code
    /// that can raise one must run inside `try_call` or `load_bytecode`.
    fn execute<'a>(&self, lua: Lua<'a>, loaded: Option<Value<'a>>, input: &Input) -> &'a [u8] {
        match self.call(lua, loaded, input) {
            Ok(value) => replies::encode(lua, value),
            Err(error) => replies::encode_error(lua, error_message(lua, error, input.name)),
        }
    }

    /// Calls the script or library function. If the call started from an image (memory snapshot),
    /// `loaded` holds the earlier result of [`Script::load`].
    fn call<'a>(
        &self,
        lua: Lua<'a>,
        loaded: Option<Value<'a>>,
        input: &Input,
    ) -> Result<Value<'a>, Value<'a>> {
        if self.kind == Kind::Script {
            let globals = lua.globals();
            lua.set_field(globals, "KEYS", array(lua, input.keys));
            lua.set_field(globals, "ARGV", array(lua, input.arguments));
        }
        let loaded = match loaded {
            Some(loaded) => loaded,
            None => self.load(lua)?,
        };
        let Value::Table(functions) = loaded else {
            return lua.try_call(loaded, &[], describe_error);
        };
        let function = RegisteredFunctions(functions).get(lua, input.name.as_bytes());
        let function = function.ok_or_else(|| lua.string(b"the library has no such function"))?;
        let arguments = [array(lua, input.keys), array(lua, input.arguments)];
        lua.try_call(function.callback, &arguments, describe_error)
    }

    /// Returns a script's function, or a table of a library's functions.
    fn load<'a>(&self, lua: Lua<'a>) -> Result<Value<'a>, Value<'a>> {
        match self.kind {
            Kind::Script => lua.load_bytecode(&self.bytecode),
            Kind::Library => Ok(Value::Table(self.register(lua)?.0)),
        }
    }

    /// Runs a library's body and returns the functions it registers.
    fn register<'a>(&self, lua: Lua<'a>) -> Result<RegisteredFunctions<'a>, Value<'a>> {
        let body = lua.load_bytecode(&self.bytecode)?;
        let registered = library::begin_registration(lua, body);
        lua.try_call(body, &[], describe_error)?;
        library::end_registration(lua);
        Ok(registered)
    }
}

fn array<'a>(lua: Lua<'a>, items: &[&[u8]]) -> Value<'a> {
    let table = lua.table(items.len());
    for (index, item) in items.iter().enumerate() {
        lua.set_element(table, index + 1, lua.string(item));
    }
    Value::Table(table)
}

/// The error handler. Returns a table with the message and, if known, the source position.
fn describe_error(lua: Lua) -> usize {
    let mut message = lua.buffer();
    match lua.argument(1) {
        Value::Table(error) => {
            let text = library::as_bytes(lua, lua.field(error, "err"));
            message.extend(text.unwrap_or(b"ERR unknown error"));
        }
        other => {
            message.extend(b"ERR ");
            message.extend(library::describe(lua, other));
        }
    }
    let description = lua.table(2);
    lua.set_element(description, 1, lua.string(replies::until_nul(message.as_slice())));
    if let Some((source, line)) = lua.error_position() {
        let mut position = lua.buffer();
        position.extend(source);
        write!(position, ":{line}");
        lua.set_element(description, 2, lua.string(position.as_slice()));
    }
    lua.push(Value::Table(description))
}

fn error_message<'a>(lua: Lua<'a>, error: Value<'a>, name: &str) -> &'a [u8] {
    let mut message = lua.buffer();
    let Value::Table(description) = error else {
        write!(message, "ERR Error running script {name}, ");
        message.extend(library::describe(lua, error));
        return message.finish();
    };
    message.extend(library::describe(lua, lua.element(description, 1)));
    if let Value::Text(position) = lua.element(description, 2) {
        write!(message, " script: {name}, on ");
        message.extend(position.bytes());
        message.push(b'.');
    }
    message.finish()
}
