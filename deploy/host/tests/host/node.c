// A simulated paxos-node. It is no script, because paxos-host compares /proc/PID/exe with the release.
//
// - A running node appends its pid to the file `starts` in its data folder. If the folder `journal`
//   exists, the node keeps `journal/lock` open, with its pid in it.
// - It ends with exit code 0 after SIGTERM, 74 after SIGUSR1, and 4 after SIGUSR2.
// - With the settings of a gateway, SIGUSR1 only appends its pid to the file `retired`.
// - The words `crashes` and `hangs` in its settings break it.
// - It refuses access settings with the word `invalid`, and a backup with the word `damaged`.

#include <libgen.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

// Returns an empty text if the file cannot be read.
static char *text_of(const char *path) {
    char *text = calloc(4096, 1);
    FILE *file = fopen(path, "r");
    if (file && fread(text, 1, 4095, file) == 0) text[0] = 0;
    return text;
}

static int append(const char *path, const char *line) {
    FILE *file = fopen(path, "a");
    return !file || fprintf(file, "%s\n", line) < 0 || fclose(file);
}

static void end(int number) {
    _exit(number == SIGUSR1 ? 74 : number == SIGUSR2 ? 4 : 0);
}

static char pid[16];

static void retire(int number) {
    append("retired", pid);
}

static int run(const char *settings) {
    if (strstr(settings, "crashes")) {
        puts("the node has crashed");
        return 1;
    }
    signal(SIGTERM, strstr(settings, "hangs") ? SIG_IGN : end);
    signal(SIGUSR1, strstr(settings, "gateway]") ? retire : end);
    signal(SIGUSR2, end);
    snprintf(pid, sizeof pid, "%d", getpid());
    FILE *lock = fopen("journal/lock", "w");
    if (lock && (fputs(pid, lock) < 0 || fflush(lock))) return 1;
    append("starts", pid);
    for (;;) pause();
}

static int refuse(const char *path, const char *word) {
    if (!strstr(text_of(path), word)) return puts("{}") < 0;
    fprintf(stderr, "the file is %s\n", word);
    return 2;
}

int main(int count, char **words) {
    if (!strcmp(words[1], "--version")) return 0;
    int reads_identity = !strcmp(words[1], "identity");
    char *settings = text_of(words[reads_identity ? 3 : 2]), path[4096];
    if (sscanf(settings, "data_dir = \"%4000[^\"]", path) != 1 || chdir(path)) return 4;
    if (reads_identity) return access("identity", R_OK) ? 4 : puts(text_of("identity")) < 0;
    if (count == 3) return run(settings);
    if (!strcmp(words[3], "get")) return puts(text_of("status")) < 0;
    if (!strcmp(words[3], "backup")) return refuse(words[5], "damaged");
    if (!strcmp(words[3], "format")) {
        return append("identity",
            "{\"id\":1,\"cluster_uuid\":\"c0\",\"incarnation\":\"1f\",\"public_key\":\"ab\"}");
    }
    snprintf(path, sizeof path, "%s/access.toml", dirname(words[2]));
    return refuse(path, "invalid");
}
