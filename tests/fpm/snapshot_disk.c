/* A preloaded library that plays a bad disk in DISK "/data". Files in DISK switch its faults on:
 *
 *   frozen      changes hang. As on a real disk, a process can neither end nor execute while one of its threads hangs
 *   lost        the opening of a path hangs, as on a lost file server
 *   unreadable  reads hang
 *   slow        a sync takes 0.6 s for each megabyte
 *
 * A call that hangs creates DISK "/hung". */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#define DATA DISK "/data"
#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static _Atomic pid_t frozen_process;
static _Atomic size_t unsynced_bytes;

static int is_on(const char *fault) { return access(fault, F_OK) == 0; }

static int is_data(const char *path) { return strncmp(path, DATA, strlen(DATA)) == 0; }

static int is_data_file(int descriptor) {
    char link[64], path[sizeof DATA] = {0};
    snprintf(link, sizeof link, "/proc/thread-self/fd/%d", descriptor);
    return readlink(link, path, sizeof path - 1) > 0 && is_data(path);
}

static void hang_while(const char *fault) {
    if (is_on(fault)) close(creat(DISK "/hung", 0666));
    while (is_on(fault)) usleep(10000);
}

static void change(void) {
    frozen_process = getpid();
    hang_while(DISK "/frozen");
    frozen_process = 0;
}

/* PHP would bind the module straight to the C library. */
void *dlopen(const char *path, int flags) { return REAL(dlopen)(path, flags & ~RTLD_DEEPBIND); }

ssize_t write(int descriptor, const void *bytes, size_t len) {
    if (is_data_file(descriptor)) unsynced_bytes += len;
    return syscall(SYS_write, descriptor, bytes, len);
}

int fsync(int descriptor) {
    if (!is_data_file(descriptor)) return REAL(fsync)(descriptor);
    change();
    if (is_on(DISK "/slow")) usleep(unsynced_bytes * 6 / 10);
    unsynced_bytes = 0;
    return 0;
}

int fdatasync(int descriptor) { return fsync(descriptor); }

int mkdir(const char *path, mode_t mode) {
    if (is_data(path)) change();
    return REAL(mkdir)(path, mode);
}

int unlink(const char *path) {
    if (is_data(path)) change();
    return REAL(unlink)(path);
}

int symlink(const char *target, const char *path) {
    if (is_data(path)) change();
    return REAL(symlink)(target, path);
}

ssize_t read(int descriptor, void *bytes, size_t len) {
    if (is_data_file(descriptor)) hang_while(DISK "/unreadable");
    return syscall(SYS_read, descriptor, bytes, len);
}

int open64(const char *path, int flags, ...) {
    va_list more;
    va_start(more, flags);
    mode_t mode = flags & (O_CREAT | O_TMPFILE) ? va_arg(more, mode_t) : 0;
    va_end(more);
    if (is_data(path)) hang_while(DISK "/lost");
    return openat(AT_FDCWD, path, flags, mode);
}

__attribute__((destructor)) static void wait_for_frozen_thread(void) {
    while (frozen_process == getpid()) usleep(10000);
}

int execvp(const char *program, char *const arguments[]) {
    wait_for_frozen_thread();
    return REAL(execvp)(program, arguments);
}

/* A frozen thread outlives the others, with all descriptors and their locks. */
void _exit(int status) {
    for (;;) syscall(frozen_process == getpid() ? SYS_exit : SYS_exit_group, status);
}
