// A binary that impersonates a node. It reports the file `page` in the directory STATUS_DIR as its status. A request
// to remove a member replaces that file with the file `after`. All other commands fail.
#include <stdio.h>
#include <string.h>
#include <unistd.h>

int main(int argc, char **argv) {
    if (argc == 3 && strcmp(argv[1], "--config") == 0) {
        for (;;) pause();
    }
    for (int i = 1; i < argc; i++) {
        if (strcmp(argv[i], "/status") == 0) {
            execl("/bin/cat", "cat", STATUS_DIR "/page", NULL);
        }
        if (strcmp(argv[i], "remove") == 0 && rename(STATUS_DIR "/after", STATUS_DIR "/page") == 0) {
            puts("{}");
            return 0;
        }
    }
    return 1;
}
