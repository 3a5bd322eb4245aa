/* LD_PRELOAD shim that fails a read with EIO if it covers a sector that starts with a marker.
 * As on a real disk, the sector is readable again once it has been overwritten. */
#define _GNU_SOURCE
#include <errno.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static const char MARKER[] = "UNREADABLE";
enum { SECTOR = 512 };

static ssize_t check(int file, off64_t offset, ssize_t len) {
    if (len <= 0 || offset < 0)
        return len;
    for (off64_t at = offset / SECTOR * SECTOR; at < offset + len; at += 64 * SECTOR) {
        char bytes[64 * SECTOR];
        ssize_t got = syscall(SYS_pread64, file, bytes, sizeof bytes, at);
        for (ssize_t n = 0; n + (ssize_t)strlen(MARKER) <= got && at + n < offset + len; n += SECTOR)
            if (!memcmp(bytes + n, MARKER, strlen(MARKER))) {
                errno = EIO;
                return -1;
            }
    }
    return len;
}

ssize_t pread64(int file, void *buffer, size_t len, off64_t offset) {
    return check(file, offset, syscall(SYS_pread64, file, buffer, len, offset));
}

ssize_t read(int file, void *buffer, size_t len) {
    off64_t offset = lseek64(file, 0, SEEK_CUR);
    return check(file, offset, syscall(SYS_read, file, buffer, len));
}
