// The assertions of the C tests.
#pragma once
#include <assert.h>
#include <ringbolt.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define PATIENCE 30000
#define EXPECT(status, call) expect(RINGBOLT_##status, call, __LINE__)
#define OK(call) EXPECT(OK, call)
#define INVALID(call, text) (EXPECT(INVALID, call), assert(strstr(ringbolt_last_error(), text)))
#define CONTAINS(call, text) (OK(call), assert(strstr(string, text)), ringbolt_string_free(string))
#define RUN(test) (!strcmp(argv[1], #test) && (test(), true))

static void expect(ringbolt_status_t wanted, ringbolt_status_t status, int line) {
    if (status != wanted) {
        fprintf(stderr, "line %d: status %d, not %d: %s\n", line, status, wanted, ringbolt_last_error());
        abort();
    }
}

// Checks the payload and frees the message.
static void consume(ringbolt_message_t *received, const char *data) {
    assert(received->size == strlen(data) && !memcmp(received->data, data, received->size));
    ringbolt_message_free(received);
}
