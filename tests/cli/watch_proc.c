// For LD_PRELOAD: appends each path under /proc that `once` opens, and each signal that it sends,
// to the file `trace`. Other files in the working directory inject faults while they exist:
//
//   stall        a read outside the command's tree (the list of all processes, or PID 1) waits
//   exhausted    every file of a process fails with EMFILE
//   no-children  the kernel seems to lack CONFIG_PROC_CHILDREN
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int trace;

// The commands of `once` are not traced.
__attribute__((constructor)) static void begin(void) {
    unsetenv("LD_PRELOAD");
    trace = openat(AT_FDCWD, "trace", O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
}

static int exists(const char *name) { return access(name, F_OK) == 0; }

static int is_in_proc(const char *path) { return strncmp(path, "/proc", 5) == 0; }

static int is_missing(const char *path) {
    return is_in_proc(path) && strstr(path, "/children") && exists("no-children");
}

static void observe(const char *path) {
    if (!is_in_proc(path)) return;
    dprintf(trace, "%s\n", path);
    int is_outside = !strcmp(path, "/proc") || !strcmp(path, "/proc/");
    is_outside |= !strcmp(path, "/proc/1/stat");
    while (is_outside && exists("stall")) usleep(10000);
}

int open64(const char *path, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    int mode = va_arg(arguments, int);
    va_end(arguments);

    observe(path);
    if (is_missing(path)) return errno = ENOENT, -1;
    if (is_in_proc(path) && exists("exhausted")) {
        dprintf(trace, "EMFILE\n");
        return errno = EMFILE, -1;
    }
    return openat64(AT_FDCWD, path, flags, mode);
}

DIR *opendir(const char *path) {
    DIR *(*real)(const char *) = dlsym(RTLD_NEXT, "opendir");
    observe(path);
    return real(path);
}

int statx(int dir, const char *path, int flags, unsigned mask, struct statx *result) {
    // Rust probes for this call with a null path, which the header rules out.
    const char *volatile name = path;
    if (name && is_missing(name)) return errno = ENOENT, -1;
    return syscall(SYS_statx, dir, path, flags, mask, result);
}

int kill(pid_t pid, int signal) {
    if (signal) dprintf(trace, "kill -%d %d\n", signal, pid);
    return syscall(SYS_kill, pid, signal);
}
