// For LD_PRELOAD: the node's thread is stuck while the file `stuck` exists.
#define _GNU_SOURCE
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <unistd.h>

int epoll_wait(int fd, struct epoll_event *events, int count, int timeout) {
    char name[16] = {0};
    prctl(PR_GET_NAME, name);
    while (strcmp(name, "once-node") == 0 && access("stuck", F_OK) == 0) usleep(10000);
    return epoll_pwait(fd, events, count, timeout, NULL);
}
