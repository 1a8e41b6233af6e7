// Usage: delay DEVICE MS
//
// Makes a TUN device that gives every packet back after MS milliseconds. Many kernels lack netem.
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

typedef struct Packet {
  struct Packet *next;
  long long due_ns;
  size_t length;
  char bytes[];
} Packet;

static long long now_ns(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1000000000LL + now.tv_nsec;
}

int main(int argc, char **argv) {
  if (argc != 3) return 2;
  long long delay_ns = atof(argv[2]) * 1e6;
  struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
  snprintf(request.ifr_name, IFNAMSIZ, "%s", argv[1]);
  struct pollfd device = {open("/dev/net/tun", O_RDWR | O_NONBLOCK), POLLIN, 0};
  if (ioctl(device.fd, TUNSETIFF, &request) != 0) return perror("/dev/net/tun"), 1;
  puts("ready");
  fflush(stdout);

  static char buffer[65536];
  Packet *first = NULL, *last = NULL;
  for (;;) {
    while (first != NULL && first->due_ns <= now_ns()) {
      Packet *due = first;
      first = due->next;
      if (write(device.fd, due->bytes, due->length) < 0) perror("a packet is lost");
      free(due);
    }
    long long wait_ns = first == NULL ? 1000000000LL : first->due_ns - now_ns();
    if (wait_ns < 0) wait_ns = 0;
    ppoll(&device, 1, &(struct timespec){wait_ns / 1000000000LL, wait_ns % 1000000000LL}, NULL);
    for (ssize_t length; (length = read(device.fd, buffer, sizeof buffer)) > 0;) {
      Packet *packet = malloc(sizeof(Packet) + length);
      *packet = (Packet){NULL, now_ns() + delay_ns, length};
      memcpy(packet->bytes, buffer, length);
      if (first == NULL) first = packet;
      else last->next = packet;
      last = packet;
    }
  }
}
