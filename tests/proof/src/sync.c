/* Preloaded into a coordinator: its syncs don't return while the file SYNC_HANGS_WHILE exists. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_after_hang(long call, int file) {
    while (access(getenv("SYNC_HANGS_WHILE"), F_OK) == 0) usleep(10000);
    return syscall(call, file);
}

int fsync(int file) { return sync_after_hang(SYS_fsync, file); }
int fdatasync(int file) { return sync_after_hang(SYS_fdatasync, file); }
