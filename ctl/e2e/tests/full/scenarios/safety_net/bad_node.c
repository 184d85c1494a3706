// A bad release. It does what the real program GOOD does, except when it is started as a node.
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

int main(int count, char **words) {
    int is_node = count == 3 && strcmp(words[1], "--config") == 0;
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
    execv(GOOD, words);
    return 1;
}
