// Usage: slow-syncs MICROSECONDS PROGRAM [ARGUMENTS]
//
// Becomes PROGRAM, with each fsync and fdatasync delayed. Needs Linux 5.19, but no privileges.
// It uses seccomp because Go bypasses LD_PRELOAD, and ptrace would also delay signals.
#include <err.h>
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

// More than either store has syncs in flight, so that none waits for another.
#define THREADS 16

static int listener, delay_micros;

static void *delay_syncs(void *unused) {
  for (;;) {
    struct seccomp_notif call = {0};
    if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) != 0) {
      if (errno == EINTR || errno == ENOENT) continue;
      err(1, "cannot receive a sync");
    }
    usleep(delay_micros);
    struct seccomp_notif_resp reply = {.id = call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &reply);
  }
}

int main(int argc, char **argv) {
  if (argc < 3) errx(2, "usage: slow-syncs MICROSECONDS PROGRAM [ARGUMENTS]");
  delay_micros = atoi(argv[1]);
  struct sock_filter rules[] = {
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
  };
  struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
  // Without the second flag, a signal would restart the delay.
  int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
  prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
  listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
  if (listener < 0) err(1, "cannot delay syncs, which needs seccomp and Linux 5.19");

  // The program keeps this process ID, by which the benchmark measures and ends it.
  pid_t program = getpid(), child = fork();
  if (child < 0) err(1, "cannot fork");
  if (child > 0) {
    execvp(argv[2], argv + 2);
    err(1, "cannot run %s", argv[2]);
  }
  prctl(PR_SET_PDEATHSIG, SIGKILL);
  if (getppid() != program) return 0;
  pthread_t thread;
  for (int i = 1; i < THREADS; i++)
    if (pthread_create(&thread, NULL, delay_syncs, NULL) != 0) errx(1, "cannot start a thread");
  delay_syncs(NULL);
}
