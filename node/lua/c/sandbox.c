/* The parts of the sandbox that Rust cannot express: `setjmp`, and the state that patches.h reads. */

#include <string.h>

#include "lua.h"
#include "sandbox.h"

__thread struct sandbox_limits sandbox;
static __thread jmp_buf *way_out;
static __thread int stop_reason;

struct sandbox_limits *sandbox_limits(void) {
    return &sandbox;
}

/* Calls `body`, and returns the reason it stopped. */
int sandbox_enter(void (*body)(void *), void *data) {
    jmp_buf here;
    way_out = &here;
    stop_reason = SANDBOX_FINISHED;
    if (_setjmp(here) == 0) body(data);
    way_out = NULL;
    return stop_reason;
}

void sandbox_stop(int reason) {
    stop_reason = reason;
    _longjmp(*way_out, 1);
}

/* For an error handler: returns the name of the source that raised the error, or NULL. Sets `line`. */
const char *sandbox_error_position(lua_State *L, int *line) {
    lua_Debug frame;
    if (!lua_getstack(L, 1, &frame)) return NULL;
    lua_getinfo(L, "Sl", &frame);
    if (strcmp(frame.what, "C") == 0) {
        if (!lua_getstack(L, 2, &frame)) return NULL;
        lua_getinfo(L, "Sl", &frame);
    }
    *line = frame.currentline;
    return frame.source;
}
