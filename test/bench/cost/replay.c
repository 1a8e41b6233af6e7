// Preloaded into the process of replayed.ts. It makes the process do the same work in every run,
// and counts its system calls.
//
// - Time is virtual. A turn of the event loop takes TURN_NS, and an idle loop skips to its next timer.
// - The thread pool runs between two turns, one job after another.
// - Syncs are counted, and skipped.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdint.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>
#include <valgrind/callgrind.h>

#define TURN_NS 100000
#define EPOCH_SECONDS 1800000000
#define REAL(name) ({ static typeof(name) *real; real ? real : (real = dlsym(RTLD_NEXT, #name)); })

// The commands of replayed.ts. Each is above the highest process id.
enum { INSTRUMENT = 5000000, DUMP, EXIT, GET_SYNCS, GET_JOBS, GET_WRITES };

static int syncs, jobs, writes;
static int64_t now_ns = 1000000000;
static __thread int is_main_thread, was_woken_for_jobs;
// The condition on which the idle threads of the pool wait.
static pthread_cond_t *pool;
static int has_jobs, is_running_jobs;
static sem_t jobs_done;

__attribute__((constructor)) static void init(void) {
  is_main_thread = 1;
  sem_init(&jobs_done, 0, 0);
}

// JavaScript can call this function without an addon, as os.getPriority(command).
int getpriority(__priority_which_t which, id_t command) {
  switch (command) {
    case INSTRUMENT: CALLGRIND_START_INSTRUMENTATION; return 0;
    case DUMP: CALLGRIND_DUMP_STATS; return 0;
    case EXIT: _exit(0);
    case GET_SYNCS: return syncs;
    case GET_JOBS: return jobs;
    case GET_WRITES: return writes;
    default: return REAL(getpriority)(which, command);
  }
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  if (!is_main_thread) return REAL(clock_gettime)(clock, time);
  now_ns += 10; // V8 spins until the clock moves.
  int is_wall_clock = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE;
  *time = (struct timespec){now_ns / 1000000000 + is_wall_clock * EPOCH_SECONDS, now_ns % 1000000000};
  return 0;
}

int gettimeofday(struct timeval *value, void *zone) {
  struct timespec time;
  clock_gettime(CLOCK_REALTIME, &time);
  *value = (struct timeval){time.tv_sec, time.tv_nsec / 1000};
  return 0;
}

// A new job wakes no thread. It waits for the end of the turn.
int pthread_cond_signal(pthread_cond_t *condition) {
  if (condition != pool) return REAL(pthread_cond_signal)(condition);
  if (is_main_thread) has_jobs = 1, jobs++;
  return 0;
}

// A thread of the pool waits again when no job is left.
int pthread_cond_wait(pthread_cond_t *condition, pthread_mutex_t *mutex) {
  char name[16];
  if (!pool && !prctl(PR_GET_NAME, name) && !strcmp(name, "libuv-worker")) pool = condition;
  if (condition != pool) return REAL(pthread_cond_wait)(condition, mutex);
  if (was_woken_for_jobs && is_running_jobs) is_running_jobs = 0, sem_post(&jobs_done);
  int result = REAL(pthread_cond_wait)(condition, mutex);
  was_woken_for_jobs = 1;
  return result;
}

// The end of a turn.
int epoll_pwait(int fd, struct epoll_event *events, int max, int timeout_ms, const sigset_t *mask) {
  if (!is_main_thread) return REAL(epoll_pwait)(fd, events, max, timeout_ms, mask);
  if (has_jobs) {
    has_jobs = 0, is_running_jobs = 1;
    REAL(pthread_cond_signal)(pool);
    while (sem_wait(&jobs_done)) continue;
  }
  // A busy kernel may deliver a packet late, so an idle loop waits for one real millisecond.
  int ready = REAL(epoll_pwait)(fd, events, max, timeout_ms > 0 ? 1 : timeout_ms, mask);
  now_ns += ready == 0 && timeout_ms > 0 ? timeout_ms * 1000000LL : TURN_NS;
  return ready;
}

int fsync(int fd) { return syncs++, 0; }
int fdatasync(int fd) { return syncs++, 0; }

// The main thread writes to sockets, and the pool to files.
static ssize_t count_write(ssize_t bytes) {
  if (is_main_thread && bytes > 0) writes++;
  return bytes;
}
ssize_t write(int fd, const void *data, size_t size) { return count_write(REAL(write)(fd, data, size)); }
ssize_t writev(int fd, const struct iovec *parts, int count) { return count_write(REAL(writev)(fd, parts, count)); }
