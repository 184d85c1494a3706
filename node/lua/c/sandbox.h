/* The limits of the script that runs on this thread. */

#ifndef SANDBOX_H
#define SANDBOX_H

#include <setjmp.h>
#include <stddef.h>
#include <stdint.h>

/* `Limits` in ffi.rs has the same layout. */
struct sandbox_limits {
    int64_t steps_left;
    /* The script stops when `steps_left` drops below this value, which is 0 until another thread cancels the script. */
    const int64_t *steps_min;
    /* All of Lua's memory is allocated from this block. */
    char *block;
    /* The tables in the first bytes of the block are the libraries. They are read-only. */
    size_t sealed_bytes;
    /* The allocator in machine.rs maintains the remaining fields. */
    void *heap;
    int64_t object_count;
    _Bool is_collection_due;
};

enum { SANDBOX_FINISHED, SANDBOX_OUT_OF_STEPS, SANDBOX_OUT_OF_MEMORY };
enum { SANDBOX_BYTES_PER_STEP = 64 };

extern __thread struct sandbox_limits sandbox __attribute__((tls_model("initial-exec")));

/* Jumps back to `sandbox_enter`, past every `pcall`. The Lua state is unusable afterwards. */
void sandbox_stop(int reason) __attribute__((noreturn, cold));

/* Defined in machine.rs. */
void *sandbox_allocate(void *unused, void *old, size_t old_bytes, size_t new_bytes);
void sandbox_plan_collection(void);

/* Defined in Rust, because the C library rounds differently on different systems. */
double sandbox_pow(double base, double exponent);
double sandbox_strtod(const char *text, char **end);
/* Defined in ffi.rs. */
int sandbox_print_number(char text[32], double number, int digits);

static inline void sandbox_spend(int64_t steps) {
    sandbox.steps_left -= steps;
    if (sandbox.steps_left < __atomic_load_n(sandbox.steps_min, __ATOMIC_RELAXED))
        sandbox_stop(SANDBOX_OUT_OF_STEPS);
}

static inline size_t sandbox_spend_bytes(size_t bytes) {
    sandbox_spend(1 + bytes / SANDBOX_BYTES_PER_STEP);
    return bytes;
}

#endif
