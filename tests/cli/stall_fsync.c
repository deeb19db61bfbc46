// For LD_PRELOAD: an fsync of the Raft log waits while the file `stall-PID` exists, and takes
// 200 ms while `slow-PID` does.
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int fd) {
    char link[64], marker[64], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    snprintf(marker, sizeof marker, "stall-%d", getpid());
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/log/")) {
        while (access(marker, F_OK) == 0) usleep(10000);
        snprintf(marker, sizeof marker, "slow-%d", getpid());
        if (access(marker, F_OK) == 0) usleep(200000);
    }
    return syscall(SYS_fdatasync, fd);
}
