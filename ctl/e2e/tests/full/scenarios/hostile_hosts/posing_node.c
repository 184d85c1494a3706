// A program that poses as a node. Its status is the file `page` in FOLDER. A request to remove a member
// replaces this file by the file `after`. The program refuses all other commands.
#include <stdio.h>
#include <string.h>
#include <unistd.h>

int main(int count, char **words) {
    if (count == 3 && strcmp(words[1], "--config") == 0) {
        for (;;) pause();
    }
    for (int i = 1; i < count; i++) {
        if (strcmp(words[i], "/status") == 0) {
            execl("/bin/cat", "cat", FOLDER "/page", NULL);
        }
        if (strcmp(words[i], "remove") == 0 && rename(FOLDER "/after", FOLDER "/page") == 0) {
            puts("{}");
            return 0;
        }
    }
    return 1;
}
