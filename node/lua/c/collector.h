/* Part of patches.h: controls when Lua's garbage collector runs.
 *
 * It runs only between two script instructions and in `collectgarbage`. It therefore never runs inside
 * the compiler (CVE-2025-49844), and no other function can have an object collected unless it calls back into
 * the script. Every collection is a full one, so table writes need no barriers. A collection runs no script
 * code: only userdata have finalizers, and a script cannot obtain any. */

#undef luaC_checkGC
#define luaC_checkGC(L) {}

/* `collectgarbage('setpause', 0)` requests a collection after every allocation. Tests use it. */
static inline int sandbox_needs_collection(lua_State *L) {
    return sandbox.is_collection_due || G(L)->gcpause == 0;
}

/* The originals of the functions that this file replaces. */
__typeof__(luaM_realloc_) sandbox_realloc;
__typeof__(lua_gc) sandbox_gc;

/* All allocations go through here. Lua checks for a hook before each instruction, so a hook triggers the collection. */
static inline void *sandbox_realloclmem_c(lua_State *L, void *old, size_t old_bytes, size_t new_bytes) {
    if (new_bytes == old_bytes) return old;
    void *object = sandbox_allocate(NULL, old, old_bytes, new_bytes);
    G(L)->totalbytes += new_bytes - old_bytes;
    if (sandbox_needs_collection(L)) {
        L->hookmask = LUA_MASKCOUNT;
        L->hookcount = L->basehookcount = 1;
    }
    return object;
}
#define luaM_realloc_ SANDBOX_JOIN(sandbox_realloc, lmem_c)

/* Extra steps charged for a random object access, because a large heap does not fit in the CPU caches. */
static inline int64_t sandbox_miss_steps(lua_State *L) {
    size_t megabytes = G(L)->totalbytes >> 20;
    return megabytes < 16 ? 2 * megabytes : 32;
}

static inline void sandbox_collect(lua_State *L) {
    global_State *all = G(L);
    sandbox_spend(sandbox.object_count * (2 + sandbox_miss_steps(L) / 4));
    /* The collector visits strings in hash order. */
    sandbox_spend(all->strt.nuse * (4 + sandbox_miss_steps(L)));
    /* This buffer is as long as the longest result of `..` so far. */
    luaZ_freebuffer(L, &all->buff);
    /* In its initial state, Lua would start with a sweep that cannot free anything. */
    all->gcstate = GCSfinalize;
    luaC_fullgc(L);
    sandbox_plan_collection();
}

/* The original would change the frame's top, hiding old values in the frame from the collector. */
static inline void sandbox_hookldo_c(lua_State *L, int event, int line) {
    if (sandbox_needs_collection(L)) sandbox_collect(L);
    L->hookmask = 0;
}
#define luaD_callhook SANDBOX_JOIN(sandbox_hook, ldo_c)

/* `collectgarbage` and `gcinfo`. The option `stop` has no effect. */
static inline int sandbox_gclapi_c(lua_State *L, int option, int value) {
    if (option == LUA_GCCOLLECT) {
        sandbox_collect(L);
        return 0;
    }
    if (option != LUA_GCSTEP) return sandbox_gc(L, option, value);
    /* Scripts expect a GC step to be cheap, so steps only accumulate debt until it justifies a full collection. */
    G(L)->gcdept += 1024 * (1 + (lu_mem)(unsigned)value);
    if (G(L)->gcdept < G(L)->totalbytes) return 0;
    sandbox_collect(L);
    return 1;
}
#define lua_gc SANDBOX_JOIN(sandbox_gc, lapi_c)
