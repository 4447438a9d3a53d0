// Sends 64-byte requests between polling clients. test_polling.py counts its system calls.
//
//   polling serve|call|both ADDRESS COUNT
//
// `both` runs the caller and the service in one thread, on two connections.
#include <ringbolt.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define TIMEOUT_MS 60000

static const char payload[64];

static void check(ringbolt_status_t status) {
    if (status != RINGBOLT_OK) {
        fprintf(stderr, "error: %s\n", ringbolt_last_error());
        exit(1);
    }
}

static ringbolt_client_t *connect_polling(const char *address) {
    ringbolt_client_t *client;
    ringbolt_options_t *options = ringbolt_options_new();
    check(ringbolt_options_set(options, "spin", "60s"));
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

int main(int argc, char **argv) {
    int count = argc == 4 ? atoi(argv[3]) : 0;
    bool is_both = count > 0 && !strcmp(argv[1], "both");
    bool is_caller = count > 0 && (is_both || !strcmp(argv[1], "call"));
    bool is_service = count > 0 && (is_both || !strcmp(argv[1], "serve"));
    if (!is_caller && !is_service) {
        fputs("usage: polling serve|call|both ADDRESS COUNT\n", stderr);
        return 2;
    }
    ringbolt_client_t *caller = is_caller ? connect_polling(argv[2]) : NULL;
    ringbolt_client_t *service = is_service ? connect_polling(argv[2]) : NULL;
    ringbolt_subscription_t *requests = NULL, *replies = NULL;
    if (is_service) check(ringbolt_subscribe(service, "echo", NULL, NULL, &requests));
    if (is_both) check(ringbolt_subscribe(caller, "reply", NULL, NULL, &replies));
    ringbolt_publish_options_t with_reply = {.struct_size = sizeof with_reply, .reply = "reply"};
    ringbolt_publish_options_t correlated = {.struct_size = sizeof correlated, .correlated = true};
    puts("ready");
    fflush(stdout);

    for (int index = 0; index < count; index++) {
        ringbolt_message_t *reply = NULL;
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
    }

    puts("done");
    fflush(stdout);
    ringbolt_subscription_free(requests);
    ringbolt_subscription_free(replies);
    ringbolt_client_free(caller);
    ringbolt_client_free(service);
    return 0;
}
