// A bad release. It behaves like the real binary GOOD, except when it is started as a node.
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

int main(int argc, char **argv) {
    int is_node = argc == 3 && strcmp(argv[1], "--config") == 0;
    if (is_node) {
#if defined(CRASH_AT_ONCE)
        puts("I will not run");
        return 3;
#elif defined(CRASH_AFTER_A_SECOND)
        alarm(1);
#elif defined(HANG)
        for (;;) pause();
#endif
    }
    execv(GOOD, argv);
    return 1;
}
