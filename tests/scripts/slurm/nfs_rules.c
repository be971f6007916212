// Preloaded into a program, this makes every file system refuse what NFS 4 refuses: the flags of
// renameat2(2), and a lock that does not match how its file was opened.
//
// It sees only the locks that go through the C library, as those of Python and Rust's `File` do.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

int flock(int descriptor, int operation) {
    struct stat file;
    // NFS leaves the locks of directories to the local kernel.
    if (fstat(descriptor, &file) == 0 && S_ISREG(file.st_mode)) {
        int mode = fcntl(descriptor, F_GETFL) & O_ACCMODE;
        if ((operation & LOCK_SH && mode == O_WRONLY) || (operation & LOCK_EX && mode == O_RDONLY)) {
            errno = EBADF;
            return -1;
        }
    }
    return (int)syscall(SYS_flock, descriptor, operation);
}

// A filter, because rustix makes this call without the C library.
__attribute__((constructor)) static void refuse_flags_of_renames(void) {
    if (renameat2(AT_FDCWD, "", AT_FDCWD, "", RENAME_NOREPLACE) < 0 && errno == EINVAL) {
        return; // The filter is inherited.
    }
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_renameat2, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[4])),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, 0, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EINVAL),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) < 0 ||
        syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_SPEC_ALLOW, &program) < 0) {
        perror("nfs_rules: cannot install the filter");
        exit(125);
    }
}
