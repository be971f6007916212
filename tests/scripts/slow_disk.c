/* For LD_PRELOAD: delays each sync by 300 ms while the file named by SLOW_DISK_WHILE exists. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

int fdatasync(int file) {
    int (*really)(int) = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    const char *flag = getenv("SLOW_DISK_WHILE");
    if (flag && access(flag, F_OK) == 0) {
        struct timespec pause = {0, 300000000};
        nanosleep(&pause, 0);
    }
    return really(file);
}
