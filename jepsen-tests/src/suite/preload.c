/* In front of libc in a server under test: shifts its wall clock and disturbs its syncs.
 *
 * JEPSEN_CONTROL names a file that holds `struct control`; testbed.rs changes it while the server runs.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { NORMAL, SLOW, HANG, FAIL, SKIP };

/* One byte each, so that no half of a change is ever seen. */
static volatile struct control { int8_t minutes; uint8_t syncs; int8_t days; } nothing, *control = &nothing;
static int (*real_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void start(void) {
    const char *path = getenv("JEPSEN_CONTROL");
    int file = path ? open(path, O_RDONLY) : -1;
    void *mapped = mmap(NULL, sizeof nothing, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    close(file);
    control = mapped;
    real_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    /* The allocator asks before `start` has run. */
    int failed = real_clock ? real_clock(clock, time) : (int)syscall(SYS_clock_gettime, clock, time);
    if (!failed && clock == CLOCK_REALTIME) time->tv_sec += 60 * control->minutes + 86400 * control->days;
    return failed;
}

static int disturbed(long call, int file) {
    while (control->syncs == HANG) usleep(20 * 1000);
    switch (control->syncs) {
    case SKIP: return 0;
    case FAIL: errno = EIO; return -1;
    case SLOW: usleep(250 * 1000);
    }
    return (int)syscall(call, file);
}

int fsync(int file) { return disturbed(SYS_fsync, file); }
int fdatasync(int file) { return disturbed(SYS_fdatasync, file); }
