// Preloaded into the process of replayed.ts. It makes the process do the same work in every run,
// and counts its system calls.
//
// - Time is virtual. A turn of the event loop takes TURN_NS, and an idle loop skips to its next timer.
// - The thread pool runs between two turns, one job after another.
// - Syncs are counted, and skipped.
// - Unix sockets stand in for TCP, whose windows and deliveries depend on real time.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netinet/in.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>
#include <valgrind/callgrind.h>

#define TURN_NS 100000
#define START_NS 1000000000LL
#define EPOCH_SECONDS 1800000000
#define REAL(name) ({ static typeof(name) *real; real ? real : (real = dlsym(RTLD_NEXT, #name)); })

// The commands of replayed.ts. Each is above the highest process id.
enum { INSTRUMENT = 5000000, DUMP, EXIT, GET_SYNCS, GET_JOBS, GET_WRITES };

static int turns, syncs, jobs, writes;
static int64_t now_ns = START_NS;
static __thread int was_woken_for_jobs;
// The condition on which the idle threads of the pool wait.
static pthread_cond_t *pool;
static int has_jobs, is_running_jobs;
static sem_t jobs_done;

__attribute__((constructor)) static void init(void) { sem_init(&jobs_done, 0, 0); }

// Node.js reads the origin of performance.now() before this library's constructor has run.
static int is_main_thread(void) {
  static __thread int answer = -1;
  return answer < 0 ? (answer = gettid() == getpid()) : answer;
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
  if (!is_main_thread()) return REAL(clock_gettime)(clock, time);
  // At its start, V8 spins until the clock moves. Later, a moving clock would let each garbage
  // collection shift the timers, and with them the batches.
  if (turns == 0) now_ns += 10;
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
  if (is_main_thread()) has_jobs = 1, jobs++;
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
  if (!is_main_thread()) return REAL(epoll_pwait)(fd, events, max, timeout_ms, mask);
  if (has_jobs) {
    has_jobs = 0, is_running_jobs = 1;
    REAL(pthread_cond_signal)(pool);
    while (sem_wait(&jobs_done)) continue;
  }
  int ready = REAL(epoll_pwait)(fd, events, max, timeout_ms > 0 ? 0 : timeout_ms, mask);
  if (turns++ == 0) now_ns = 2 * START_NS;
  now_ns += ready == 0 && timeout_ms > 0 ? timeout_ms * 1000000LL : TURN_NS;
  return ready;
}

int fsync(int fd) { return syncs++, 0; }
int fdatasync(int fd) { return syncs++, 0; }

// The main thread writes to sockets, and the pool to files.
static ssize_t count_write(ssize_t bytes) {
  if (is_main_thread() && bytes > 0) writes++;
  return bytes;
}
ssize_t write(int fd, const void *data, size_t size) { return count_write(REAL(write)(fd, data, size)); }
ssize_t writev(int fd, const struct iovec *parts, int count) { return count_write(REAL(writev)(fd, parts, count)); }

int socket(int domain, int type, int protocol) { return REAL(socket)(AF_UNIX, type, 0); }
int setsockopt(int fd, int level, int name, const void *value, socklen_t size) { return 0; }

// A port becomes a name that only this process uses.
static int call_with_name(typeof(bind) *call, int fd, __CONST_SOCKADDR_ARG address, socklen_t size) {
  if (address.__sockaddr__->sa_family != AF_INET) return call(fd, address, size);
  struct sockaddr_un name = {AF_UNIX};
  sprintf(name.sun_path + 1, "quorate-replay-%d-%d", getpid(), address.__sockaddr_in__->sin_port);
  return call(fd, (struct sockaddr *)&name, sizeof name);
}
int bind(int fd, __CONST_SOCKADDR_ARG address, socklen_t size) { return call_with_name(REAL(bind), fd, address, size); }
int connect(int fd, __CONST_SOCKADDR_ARG address, socklen_t size) { return call_with_name(REAL(connect), fd, address, size); }

// Each socket has its own port on 127.0.0.1.
int getsockname(int fd, __SOCKADDR_ARG address, socklen_t *size) {
  *address.__sockaddr_in__ = (struct sockaddr_in){AF_INET, htons(30000 + fd), {htonl(INADDR_LOOPBACK)}};
  *size = sizeof(struct sockaddr_in);
  return 0;
}
int getpeername(int fd, __SOCKADDR_ARG address, socklen_t *size) { return getsockname(fd, address, size); }
