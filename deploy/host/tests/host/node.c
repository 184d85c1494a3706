// A fake paxos-node. It cannot be a script, because paxos-host compares /proc/PID/exe with the release.
//
// - A running node appends its pid to the file `starts` in its data directory. If the directory `journal`
//   exists, the node writes its pid to `journal/lock` and keeps that file open.
// - It exits with code 0 on SIGTERM, 74 on SIGUSR1, and 4 on SIGUSR2.
// - With gateway settings, SIGUSR1 only appends its pid to the file `retired`.
// - `await-idle` appends a line to the file `waits`, and exits when the file `clients` is gone.
// - It crashes or hangs if its settings contain the word `crashes` or `hangs`.
// - It rejects access settings that contain the word `invalid`, and backups that contain `damaged`.

#include <libgen.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

// Returns an empty string if the file cannot be read.
static char *read_file(const char *path) {
    char *text = calloc(4096, 1);
    FILE *file = fopen(path, "r");
    if (file && fread(text, 1, 4095, file) == 0) text[0] = 0;
    return text;
}

static int append(const char *path, const char *line) {
    FILE *file = fopen(path, "a");
    return !file || fprintf(file, "%s\n", line) < 0 || fclose(file);
}

static void exit_on_signal(int number) {
    _exit(number == SIGUSR1 ? 74 : number == SIGUSR2 ? 4 : 0);
}

static char pid[16];

static void drain(int number) {
    append("retired", pid);
}

static int run(const char *settings) {
    if (strstr(settings, "crashes")) {
        puts("the node has crashed");
        return 1;
    }
    signal(SIGTERM, strstr(settings, "hangs") ? SIG_IGN : exit_on_signal);
    signal(SIGUSR1, strstr(settings, "gateway]") ? drain : exit_on_signal);
    signal(SIGUSR2, exit_on_signal);
    snprintf(pid, sizeof pid, "%d", getpid());
    FILE *lock = fopen("journal/lock", "w");
    if (lock && (fputs(pid, lock) < 0 || fflush(lock))) return 1;
    append("starts", pid);
    for (;;) pause();
}

static int reject(const char *path, const char *word) {
    if (!strstr(read_file(path), word)) return puts("{}") < 0;
    fprintf(stderr, "the file is %s\n", word);
    return 2;
}

int main(int argc, char **argv) {
    if (!strcmp(argv[1], "--version")) return 0;
    int reads_identity = !strcmp(argv[1], "identity");
    char *settings = read_file(argv[reads_identity ? 3 : 2]), path[4096];
    if (sscanf(settings, "data_dir = \"%4000[^\"]", path) != 1 || chdir(path)) return 4;
    if (reads_identity) return access("identity", R_OK) ? 4 : puts(read_file("identity")) < 0;
    if (argc == 3) return run(settings);
    if (!strcmp(argv[3], "get")) return puts(read_file("status")) < 0;
    if (!strcmp(argv[3], "await-idle")) {
        append("waits", "");
        while (!access("clients", F_OK)) usleep(10000);
        return 0;
    }
    if (!strcmp(argv[3], "backup")) return reject(argv[5], "damaged");
    if (!strcmp(argv[3], "format")) {
        return append("identity",
            "{\"id\":1,\"cluster_uuid\":\"c0\",\"incarnation\":\"1f\",\"public_key\":\"ab\"}");
    }
    snprintf(path, sizeof path, "%s/access.toml", dirname(argv[2]));
    return reject(path, "invalid");
}
