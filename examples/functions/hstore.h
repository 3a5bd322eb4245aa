// The interface between hstore and a change function. See docs/reference/change-functions.md.
#pragma once

#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#define HSTORE_IMPORT(name) __attribute__((import_module("hstore"), import_name(name)))
#define HSTORE_EXPORT(name) __attribute__((export_name(name)))

// Copies up to `capacity` bytes of the key's value. Returns its full length, or -1 if the key
// does not exist.
HSTORE_IMPORT("read_value") int32_t hstore_read_value(void *buffer, uint32_t capacity);

// Copies up to `capacity` bytes of the caller's argument. Returns its full length.
HSTORE_IMPORT("read_argument") int32_t hstore_read_argument(void *buffer, uint32_t capacity);

// Sets the new value in `change`, or the response in `query`.
HSTORE_IMPORT("write_result") void hstore_write_result(const void *data, uint32_t length);

// Ends the call. The key is unchanged and the caller receives the message.
HSTORE_IMPORT("reject") _Noreturn void hstore_reject(const char *message, uint32_t length);

// Returns the cluster's time in milliseconds since the Unix epoch.
HSTORE_IMPORT("now_ms") int64_t hstore_now_ms(void);

// Like `hstore_reject`, for a C string.
static inline _Noreturn void hstore_reject_text(const char *message) {
  hstore_reject(message, strlen(message));
}

// Calls `hstore_read_value` or `hstore_read_argument` and returns all bytes, followed by a NUL, or
// NULL if the key does not exist. `length` may be NULL. Memory is released when the call ends.
static inline char *hstore_read_all(int32_t (*read)(void *, uint32_t), size_t *length) {
  int32_t size = read(NULL, 0);
  if (size < 0) return NULL;
  char *bytes = malloc((size_t)size + 1);
  if (!bytes) abort();
  read(bytes, size);
  bytes[size] = '\0';
  if (length) *length = size;
  return bytes;
}
