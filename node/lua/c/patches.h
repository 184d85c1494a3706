/* The compiler includes this file before each Lua source file. It includes Lua's headers and then
 * overrides some of their macros, which lets us patch Lua without vendoring it. */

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
 * `ltable_c`, as an empty macro. That file therefore defines the original under the name `sandbox_set`, and
 * all other files call our `sandbox_setltable_c`. */
#define SANDBOX_PASTE(a, b) a##b
#define SANDBOX_JOIN(a, b) SANDBOX_PASTE(a, b)

/* Marks a function that Rust also calls. Each file gets a copy, and the linker keeps one. */
#define SANDBOX_SHARED __attribute__((weak, visibility("hidden")))

/* 1. Memory. */

#include "collector.h"
#include "texts.h"

/* 2. Identical results in every process and on every architecture. */

/* The hash of a table or function is its offset in the block. `cjson.null` is the null pointer. */
#undef IntPoint
#define IntPoint(p) ((p) ? (unsigned int)((const char *)(p) - sandbox.block) : 0u)

/* Converting an out-of-range number is undefined in C. These functions return what x86 does. */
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

/* `string.format` casts to `(unsigned LUA_INTFRM_T)`. This definition splits that into two casts, because
 * casting a negative number directly is undefined. */
#undef LUA_INTFRM_T
#define LUA_INTFRM_T long)(long

/* The sign of NaN differs between architectures, so Lua stores only one canonical NaN. */
static inline void sandbox_set_number(TValue *slot, double n) {
    slot->value.n = n == n ? n : -__builtin_nan("");
    slot->tt = LUA_TNUMBER;
}
#undef setnvalue
#define setnvalue(slot, n) { sandbox_set_number(slot, n); }

#undef luai_numpow
#define luai_numpow(a, b) (sandbox_spend(20), sandbox_pow(a, b))

/* C leaves argument evaluation order unspecified, and it differs between x86 and ARM. This affects the
 * two-argument `math` functions, which math.rs replaces. It also affects one parser error that names two
 * tokens, so token names are produced without allocating. */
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

/* 4. All work costs steps. First, the C library functions whose input can be arbitrarily long. */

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
/* Compares bytes, regardless of the locale. */
static inline int sandbox_strcoll(const char *a, const char *b) {
    size_t equal = 0;
    while (a[equal] != 0 && a[equal] == b[equal]) equal++;
    sandbox_spend(1 + equal / 8);
    return (unsigned char)a[equal] - (unsigned char)b[equal];
}
/* For slow functions that may read an entire string. */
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

/* A call that has no cached heap image loads its bytecode, so this must be fast. The bytecode always comes from
 * our own compiler in a single buffer, so it needs no validation and the input never needs a refill. */
#define LUAC_TRUST_BINARIES
static inline size_t sandbox_readlzio_c(ZIO *input, void *to, size_t bytes) {
    if (bytes > input->n) abort();
    memcpy(to, input->p, bytes);
    input->p += bytes;
    input->n -= bytes;
    return 0;
}
#define luaZ_read SANDBOX_JOIN(sandbox_read, lzio_c)

/* The libraries access values through Lua's API, where most functions start with `lua_lock`. */
#undef lua_lock
#define lua_lock(L) sandbox_spend(1)
#undef luai_threadyield
#define luai_threadyield(L) {}

/* Every iteration of every loop in Lua's source costs one step. This covers not only script instructions,
 * but also the parser, pattern matching, sorting, and hash table collisions. */
#define for(...) for (__VA_ARGS__) if (sandbox_spend(1), 0) {} else
#define while(...) while (sandbox_spend(1), (__VA_ARGS__))
#define goto if (sandbox_spend(1), 0) {} else goto

#endif
