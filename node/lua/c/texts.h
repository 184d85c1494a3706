/* Part of patches.h: how strings are hashed and built. */

/* The originals of the functions that this file replaces. */
__typeof__(luaL_addlstring) sandbox_append;
__typeof__(luaL_pushresult) sandbox_finish;

/* Up to this length, a string has the same hash as in Redis, so `pairs` iterates in the same order. */
enum { SANDBOX_SHORT_STRING_BYTES = 128 };

_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "hashes must be equal on all nodes");

/* Mixes 16 bytes into a hash. */
static inline uint64_t sandbox_mix(uint64_t hash, const char *bytes) {
    uint64_t words[2];
    memcpy(words, bytes, sizeof words);
    __uint128_t product = (__uint128_t)(hash ^ words[0] ^ 0x243f6a8885a308d3) * (words[1] ^ 0x9e3779b97f4a7c15);
    return (uint64_t)product ^ (uint64_t)(product >> 64);
}

/* Lua itself hashes at most 32 bytes, so similar long strings would all collide. */
static inline unsigned sandbox_hash(const char *bytes, size_t length) {
    if (length <= SANDBOX_SHORT_STRING_BYTES) {
        sandbox_spend(length / 4);
        unsigned hash = length;
        while (length > 0) hash ^= (hash << 5) + (hash >> 2) + (unsigned char)bytes[--length];
        return hash;
    }
    sandbox_spend(length / 32);
    uint64_t hash = length;
    for (size_t start = 0; start + 16 < length; start += 16) hash = sandbox_mix(hash, bytes + start);
    hash = sandbox_mix(hash, bytes + length - 16);
    return hash ^ (hash >> 32);
}

/* Returns the interned string with these bytes, creating it if necessary. */
SANDBOX_SHARED TString *sandbox_intern(lua_State *L, const char *bytes, size_t length) {
    stringtable *strings = &G(L)->strt;
    unsigned hash = sandbox_hash(bytes, length);
    GCObject **chain = &strings->hash[lmod(hash, strings->size)];
    sandbox_spend(3);
    for (GCObject *other = *chain; other != NULL; other = other->gch.next) {
        TString *known = &other->ts;
        if (known->tsv.hash == hash && known->tsv.len == length &&
            memcmp(getstr(known), bytes, sandbox_spend_bytes(length)) == 0)
            return known;
        sandbox_spend(2 + sandbox_miss_steps(L));
    }

    sandbox_spend(sandbox_miss_steps(L));
    TString *text = luaM_malloc(L, sizeof(TString) + length + 1);
    *text = (TString){
        .tsv = {.next = *chain, .tt = LUA_TSTRING, .marked = luaC_white(G(L)), .hash = hash, .len = length}};
    char *content = memcpy(text + 1, bytes, sandbox_spend_bytes(length));
    content[length] = 0;
    *chain = obj2gco(text);
    strings->nuse++;
    if (strings->nuse > (unsigned)strings->size) luaS_resize(L, 2 * strings->size);
    return text;
}
#define sandbox_stringlstring_c sandbox_intern
#define luaS_newlstr SANDBOX_JOIN(sandbox_string, lstring_c)

/* Grows the string table in advance if `count` more strings would make it grow. */
SANDBOX_SHARED void sandbox_expect_strings(lua_State *L, unsigned count) {
    stringtable *strings = &G(L)->strt;
    while (strings->nuse + count > (unsigned)strings->size) luaS_resize(L, 2 * strings->size);
}

/* Scratch memory is a userdata that scripts cannot reach, so the collector frees it even after an error.
 * This function removes it from the collector's list, which holds the newest userdata first. */
static inline void sandbox_unlink_scratch(lua_State *L, Udata *scratch) {
    GCObject **link = &G(L)->mainthread->next;
    while (*link != obj2gco(scratch)) {
        sandbox_spend(2);
        link = &(*link)->gch.next;
    }
    *link = scratch->uv.next;
}

/* Returns scratch memory with room for at least `bytes`, and with the content of `old`, which may be NULL. */
SANDBOX_SHARED Udata *sandbox_reserve(lua_State *L, Udata *old, size_t bytes) {
    if (old != NULL && bytes <= old->uv.len) return old;
    size_t capacity = 48 + bytes + (bytes < 65536 ? bytes : bytes / 8);
    if (old == NULL) return luaS_newudata(L, capacity, hvalue(registry(L)));

    sandbox_unlink_scratch(L, old);
    Udata *scratch = luaM_realloc_(L, old, sizeudata(&old->uv), sizeof(Udata) + capacity);
    scratch->uv.len = capacity;
    scratch->uv.next = G(L)->mainthread->next;
    G(L)->mainthread->next = obj2gco(scratch);
    return scratch;
}

/* `string.rep`, `table.concat` and others build their results in a `luaL_Buffer`. The original concatenates
 * ever longer strings, and the resulting garbage would fill the heap before the next instruction.
 *
 * Instead, a full buffer is appended to scratch memory on top of the Lua stack. The `lvl` field holds the
 * number of bytes stored there. */
static inline void sandbox_spill(luaL_Buffer *buffer, const char *bytes, size_t length) {
    if (length == 0) return;
    lua_State *L = buffer->L;
    Udata *old = buffer->lvl > 0 ? rawuvalue(L->top - 1) : NULL;
    if (old == NULL) L->top++;
    Udata *scratch = sandbox_reserve(L, old, buffer->lvl + length);
    setuvalue(L, L->top - 1, scratch);
    memcpy((char *)(scratch + 1) + buffer->lvl, bytes, sandbox_spend_bytes(length));
    buffer->lvl += length;
}

static inline char *sandbox_flushlauxlib_c(luaL_Buffer *buffer) {
    sandbox_spill(buffer, buffer->buffer, buffer->p - buffer->buffer);
    buffer->p = buffer->buffer;
    return buffer->p;
}
#define luaL_prepbuffer SANDBOX_JOIN(sandbox_flush, lauxlib_c)

static inline void sandbox_appendlauxlib_c(luaL_Buffer *buffer, const char *bytes, size_t length) {
    if (length > (size_t)(buffer->buffer + LUAL_BUFFERSIZE - buffer->p)) {
        luaL_prepbuffer(buffer);
        sandbox_spill(buffer, bytes, length);
    } else if (length > 0) {
        memcpy(buffer->p, bytes, sandbox_spend_bytes(length));
        buffer->p += length;
    }
}
#define luaL_addlstring SANDBOX_JOIN(sandbox_append, lauxlib_c)

static inline void sandbox_append_toplauxlib_c(luaL_Buffer *buffer) {
    size_t length;
    const char *bytes = lua_tolstring(buffer->L, -1, &length);
    buffer->L->top--;
    luaL_addlstring(buffer, bytes, length);
}
#define luaL_addvalue SANDBOX_JOIN(sandbox_append_top, lauxlib_c)

static inline void sandbox_finishlauxlib_c(luaL_Buffer *buffer) {
    lua_State *L = buffer->L;
    if (buffer->lvl == 0) {
        lua_pushlstring(L, buffer->buffer, buffer->p - buffer->buffer);
        return;
    }
    luaL_prepbuffer(buffer);
    L->top--;
    Udata *scratch = rawuvalue(L->top);
    lua_pushlstring(L, (char *)(scratch + 1), buffer->lvl);
    sandbox_unlink_scratch(L, scratch);
    luaM_freemem(L, scratch, sizeudata(&scratch->uv));
}
#define luaL_pushresult SANDBOX_JOIN(sandbox_finish, lauxlib_c)
