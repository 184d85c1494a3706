/* The compiler reads this file before each source file of Lua. It includes Lua's headers and then
 * replaces some of their macros. So we change Lua without keeping a copy of it. */

#if __has_include("lstate.h") /* The `cc` crate also compiles probes with our flags. */

/* Lua's files define these names before they include the headers. */
#define LUA_CORE
#define LUA_LIB
#define loslib_c

/* All system headers come first, because the macros below must not change them. */
#include <assert.h>
#include <ctype.h>
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <locale.h>
#include <math.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "sandbox.h"

#include "lua.h"

/* `gsub` has such a buffer on the stack, and can be nested 200 times. The default is 8 KiB. */
#undef LUAL_BUFFERSIZE
#define LUAL_BUFFERSIZE 1024

#include "lauxlib.h"
#include "ldebug.h"
#include "ldo.h"
#include "lgc.h"
#include "llex.h"
#include "lstate.h"
#include "lstring.h"
#include "ltable.h"

_Static_assert(sizeof(TValue) == 16 && offsetof(TValue, tt) == 8, "see Slot in ffi.rs");
_Static_assert(sizeof(TString) == 24 && offsetof(TString, tsv.len) == 16, "see RawText in ffi.rs");
_Static_assert(sizeof(Udata) == 40 && offsetof(Udata, uv.len) == 32, "see Scratch in ffi.rs");
_Static_assert(offsetof(lua_State, top) == 16 && offsetof(lua_State, base) == 24, "see State in ffi.rs");
_Static_assert(LUA_MINSTACK == 20, "see FREE_SLOTS in ffi.rs");

/* `#define luaH_set SANDBOX_JOIN(sandbox_set, ltable_c)` replaces a function. Only ltable.c defines
 * `ltable_c`, as an empty macro. So that file defines the original under the name `sandbox_set`, and all
 * other files call our `sandbox_setltable_c`. */
#define SANDBOX_PASTE(a, b) a##b
#define SANDBOX_JOIN(a, b) SANDBOX_PASTE(a, b)

/* For a function that Rust calls too. Each file gets a copy, and the linker keeps one. */
#define SANDBOX_SHARED __attribute__((weak, visibility("hidden")))

/* 1. Memory. */

#include "collector.h"
#include "texts.h"

/* 2. Equal results in all processes and on all processors. */

/* The hash of a table or function is its offset in the block. `cjson.null` is the null pointer. */
#undef IntPoint
#define IntPoint(p) ((p) ? (unsigned int)((const char *)(p) - sandbox.block) : 0u)

/* C does not define the conversion of a number that does not fit. These are the results of x86. */
static inline int sandbox_to_int(double n) {
    return n > -2147483649.0 && n < 2147483648.0 ? (int)n : INT_MIN;
}
static inline long sandbox_to_long(double n) {
    return n >= -0x1p63 && n < 0x1p63 ? (long)n : LONG_MIN;
}
#undef lua_number2int
#define lua_number2int(i, n) ((i) = sandbox_to_int(n))
#undef lua_number2integer
#define lua_number2integer(i, n) ((i) = sandbox_to_long(n))

/* `string.format` casts to `(unsigned LUA_INTFRM_T)`. This makes two casts of it, because the
 * direct cast of a negative number is not defined. */
#undef LUA_INTFRM_T
#define LUA_INTFRM_T long)(long

/* Processors disagree about the sign of NaN, so Lua only stores one NaN. */
static inline void sandbox_set_number(TValue *slot, double n) {
    slot->value.n = n == n ? n : -__builtin_nan("");
    slot->tt = LUA_TNUMBER;
}
#undef setnvalue
#define setnvalue(slot, n) { sandbox_set_number(slot, n); }

#undef luai_numpow
#define luai_numpow(a, b) (sandbox_spend(20), sandbox_pow(a, b))

/* C does not define the order in which arguments are computed, and it differs between x86 and ARM. This
 * matters in the functions of `math` with two arguments, which math.rs replaces. It also matters in one
 * error of the parser, which names two tokens. So the name of a token is not allocated. */
__typeof__(luaX_token2str) sandbox_token;
#define sandbox_tokenllex_c(lexer, token) \
    ((token) < FIRST_RESERVED ? (const char[]){token, 0} : sandbox_token(lexer, token))
#define luaX_token2str SANDBOX_JOIN(sandbox_token, llex_c)

/* 3. Read-only libraries. */

TValue *sandbox_set(lua_State *L, Table *table, const TValue *key);
TValue *sandbox_setnum(lua_State *L, Table *table, int key);

static inline Table *sandbox_writable(lua_State *L, Table *table) {
    if ((char *)table < sandbox.block + sandbox.sealed_bytes)
        luaG_runerror(L, "Attempt to modify a readonly table");
    return table;
}
static inline TValue *sandbox_setltable_c(lua_State *L, Table *table, const TValue *key) {
    return sandbox_set(L, sandbox_writable(L, table), key);
}
static inline TValue *sandbox_setnumltable_c(lua_State *L, Table *table, int key) {
    return sandbox_setnum(L, sandbox_writable(L, table), key);
}

#define luaH_set SANDBOX_JOIN(sandbox_set, ltable_c)
#define luaH_setnum SANDBOX_JOIN(sandbox_setnum, ltable_c)

/* 4. All work costs steps. First the functions of the C library that get input of any length. */

static inline void *sandbox_memcpy(void *to, const void *from, size_t bytes) {
    return memcpy(to, from, sandbox_spend_bytes(bytes));
}
static inline int sandbox_memcmp(const void *a, const void *b, size_t bytes) {
    return memcmp(a, b, sandbox_spend_bytes(bytes));
}
static inline const void *sandbox_memchr(const void *start, int byte, size_t bytes) {
    const char *found = memchr(start, byte, bytes);
    sandbox_spend_bytes(found ? (size_t)(found - (const char *)start) : bytes);
    return found;
}
static inline size_t sandbox_strlen(const char *text) {
    return sandbox_spend_bytes(strlen(text));
}
static inline const char *sandbox_strchr(const char *text, int byte) {
    sandbox_strlen(text);
    return strchr(text, byte);
}
/* Compares bytes, whatever the locale is. */
static inline int sandbox_strcoll(const char *a, const char *b) {
    size_t equal = 0;
    while (a[equal] != 0 && a[equal] == b[equal]) equal++;
    sandbox_spend(1 + equal / 8);
    return (unsigned char)a[equal] - (unsigned char)b[equal];
}
/* For slow functions that may read all of a text. */
static inline const char *sandbox_scanned(const char *text) {
    sandbox_spend(10 + strlen(text));
    return text;
}
static inline int sandbox_printed(int bytes) {
    sandbox_spend(40 + 6 * bytes);
    return bytes;
}

#undef memcpy
#undef memcmp
#undef memchr
#undef strlen
#undef strchr
#undef strcoll
#undef strcspn
#undef strpbrk
#undef strtod
#undef strtoul
#undef sprintf
#define memcpy sandbox_memcpy
#define memcmp sandbox_memcmp
#define memchr sandbox_memchr
#define strlen sandbox_strlen
#define strchr sandbox_strchr
#define strcoll sandbox_strcoll
#define strcspn(text, set) strcspn(sandbox_scanned(text), set)
#define strpbrk(text, set) strpbrk(sandbox_scanned(text), set)
#define strtod(text, end) sandbox_strtod(sandbox_scanned(text), end)
#define strtoul(text, end, base) strtoul(sandbox_scanned(text), end, base)
#define sprintf(...) sandbox_printed(sprintf(__VA_ARGS__))
#undef lua_number2str
#define lua_number2str(text, number) sandbox_printed(sandbox_print_number(text, number, 14))

/* A call without an image loads its bytecode, so this must be fast. The bytecode always comes from our
 * own compiler, in one piece. So it needs no checks, and no refill of the input. */
#define LUAC_TRUST_BINARIES
static inline size_t sandbox_readlzio_c(ZIO *input, void *to, size_t bytes) {
    if (bytes > input->n) abort();
    memcpy(to, input->p, bytes);
    input->p += bytes;
    input->n -= bytes;
    return 0;
}
#define luaZ_read SANDBOX_JOIN(sandbox_read, lzio_c)

/* The libraries reach values through Lua's API. Most of its functions begin with `lua_lock`. */
#undef lua_lock
#define lua_lock(L) sandbox_spend(1)
#undef luai_threadyield
#define luai_threadyield(L) {}

/* Each round of each loop in Lua's source costs one step. This covers the instructions of a script,
 * but also the parser, patterns, sorting, and collisions in hash tables. */
#define for(...) for (__VA_ARGS__) if (sandbox_spend(1), 0) {} else
#define while(...) while (sandbox_spend(1), (__VA_ARGS__))
#define goto if (sandbox_spend(1), 0) {} else goto

#endif
