// Runs a command whose fsync, fdatasync and msync calls are delayed. It uses seccomp rather than
// LD_PRELOAD, because Go programs bypass the C library.
//
//   slowsync FILE COMMAND...
//
// FILE holds the delay in milliseconds and is read at each call; without it there is no delay.
// COMMAND keeps this process ID, so it can be signaled directly.
#define _GNU_SOURCE
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { CALLS_MAX = 256 };

static double now_ms(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1e3 + now.tv_nsec / 1e6;
}

static double read_delay_ms(const char *path) {
  double delay_ms = 0;
  FILE *file = fopen(path, "r");
  if (!file) return 0;
  if (fscanf(file, "%lf", &delay_ms) != 1) delay_ms = 0;
  fclose(file);
  return delay_ms;
}

// Holds each intercepted call for the delay, then lets the kernel run it. Returns when the command
// has exited.
static void delay_calls(int listener, const char *path) {
  struct { __u64 id; double due_ms; } calls[CALLS_MAX];
  int count = 0;
  for (;;) {
    double wait_ms = 900;
    for (int i = 0; i < count;) {
      double left_ms = calls[i].due_ms - now_ms();
      if (left_ms > 0) {
        if (left_ms < wait_ms) wait_ms = left_ms;
        i++;
        continue;
      }
      struct seccomp_notif_resp resume = {.id = calls[i].id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
      ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &resume);
      calls[i] = calls[--count];
    }
    struct pollfd event = {.fd = listener, .events = count < CALLS_MAX ? POLLIN : 0};
    ppoll(&event, 1, &(struct timespec){.tv_nsec = wait_ms * 1e6}, NULL);
    if (event.revents & POLLHUP) return;
    struct seccomp_notif call = {0};
    if (!(event.revents & POLLIN) || ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) continue;
    calls[count].id = call.id;
    calls[count++].due_ms = now_ms() + read_delay_ms(path);
  }
}

int main(int argc, char **argv) {
  struct sock_filter filter[] = {
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_msync, 3, 0),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
  };
  struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
  if (argc < 3) return fputs("usage: slowsync FILE COMMAND...\n", stderr), 64;
  prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
  int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &program);
  if (listener < 0) return perror("seccomp"), 1;
  pid_t child = fork();
  if (child < 0) return perror("fork"), 1;
  if (child == 0) {
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    delay_calls(listener, argv[1]);
    return 0;
  }
  close(listener);
  execvp(argv[2], argv + 2);
  return perror(argv[2]), 127;
}
