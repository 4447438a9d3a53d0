// Times 64-byte requests of polling clients, and prints the median in nanoseconds. benches/c_client.py
// compares it with protocol/client/examples/round-trip.rs, and test_c.py counts its system calls.
//
//   round_trip serve|call|both ADDRESS COUNT
//
// `both` runs the caller and the service in one thread, on two connections.
#include <ringbolt.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#define TIMEOUT_MS 60000

static const char payload[64];

static void check(ringbolt_status_t status) {
    if (status != RINGBOLT_OK) {
        fprintf(stderr, "error: %s\n", ringbolt_last_error());
        exit(1);
    }
}

static ringbolt_client_t *connect_with_spin(const char *address, const char *spin) {
    ringbolt_client_t *client;
    ringbolt_options_t *options = ringbolt_options_new();
    check(ringbolt_options_set(options, "spin", spin));
    check(ringbolt_connect(address, options, &client));
    ringbolt_options_free(options);
    return client;
}

static void serve(ringbolt_client_t *service, ringbolt_subscription_t *requests) {
    ringbolt_message_t *request;
    check(ringbolt_next(requests, TIMEOUT_MS, &request));
    check(ringbolt_respond(service, request, request->data, request->size, NULL));
    ringbolt_message_free(request);
}

static int64_t now_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000000LL + time.tv_nsec;
}

static int compare(const void *left, const void *right) {
    int64_t difference = *(const int64_t *)left - *(const int64_t *)right;
    return (difference > 0) - (difference < 0);
}

int main(int argc, char **argv) {
    bool sleeps = argc == 5 && !strcmp(argv[4], "sleep");
    const char *spin = sleeps ? "0s" : "60s";
    int count = argc == 4 || sleeps ? atoi(argv[3]) : 0;
    bool is_both = count > 0 && !strcmp(argv[1], "both");
    bool is_caller = count > 0 && (is_both || !strcmp(argv[1], "call"));
    bool is_service = count > 0 && (is_both || !strcmp(argv[1], "serve"));
    if (!is_caller && !is_service) {
        fputs("usage: round_trip serve|call|both ADDRESS COUNT [sleep]\n", stderr);
        return 2;
    }
    ringbolt_client_t *caller = is_caller ? connect_with_spin(argv[2], spin) : NULL;
    ringbolt_client_t *service = is_service ? connect_with_spin(argv[2], spin) : NULL;
    ringbolt_subscription_t *requests = NULL, *replies = NULL;
    if (is_service) check(ringbolt_subscribe(service, "echo", NULL, NULL, &requests));
    if (is_both) check(ringbolt_subscribe(caller, "reply", NULL, NULL, &replies));
    ringbolt_publish_options_t with_reply = {.struct_size = sizeof with_reply, .reply = "reply"};
    ringbolt_publish_options_t correlated = {.struct_size = sizeof correlated, .correlated = true};
    int64_t *times = calloc(count, sizeof *times);
    if (!times) abort();
    puts("ready");
    fflush(stdout);

    for (int index = 0; index < count; index++) {
        ringbolt_message_t *reply = NULL;
        int64_t start = now_ns();
        if (is_both) {
            check(ringbolt_publish(caller, "echo", payload, sizeof payload, &with_reply, NULL));
            serve(service, requests);
            check(ringbolt_next(replies, TIMEOUT_MS, &reply));
        } else if (is_caller) {
            check(ringbolt_request(caller, "echo", payload, sizeof payload, &correlated, TIMEOUT_MS, &reply));
        } else {
            serve(service, requests);
        }
        if (reply && reply->size != sizeof payload) abort();
        ringbolt_message_free(reply);
        times[index] = now_ns() - start;
    }

    qsort(times, count, sizeof *times, compare);
    printf("median %lld\n", (long long)times[count / 2]);
    fflush(stdout);
    free(times);
    ringbolt_subscription_free(requests);
    ringbolt_subscription_free(replies);
    ringbolt_client_free(caller);
    ringbolt_client_free(service);
    return 0;
}
