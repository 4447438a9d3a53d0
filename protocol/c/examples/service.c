// An agent that echoes calls from a poll() loop, until its standard input ends.
//
//   cc service.c $(pkg-config --cflags --libs ringbolt) -o service && ./service [ADDRESS]
#include <poll.h>
#include <ringbolt.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static void check(ringbolt_status_t status) {
    if (status != RINGBOLT_OK) {
        fprintf(stderr, "error: %s\n", ringbolt_last_error());
        exit(1);
    }
}

int main(int argc, char **argv) {
    ringbolt_client_t *client;
    ringbolt_subscription_t *agent;
    check(ringbolt_connect(argc > 1 ? argv[1] : "127.0.0.1:7700", NULL, &client));
    check(ringbolt_agent_register(client, "{\"name\":\"parrot\",\"caps\":[\"echo\"]}", &agent));

    for (;;) {
        int32_t timeout_ms;
        check(ringbolt_drive(client, &timeout_ms));

        ringbolt_message_t *call;
        while (check(ringbolt_try_next(agent, &call)), call) {
            if (call->reply) check(ringbolt_respond(client, call, call->data, call->size, NULL));
            ringbolt_message_free(call);
        }
        ringbolt_event_t *event;
        while (check(ringbolt_try_next_event(client, &event)), event) {
            fprintf(stderr, "%s\n", event->description);
            ringbolt_event_free(event);
        }

        // Queued replies make the descriptor readable, so the next turn sends them.
        struct pollfd watched[] = {{ringbolt_fd(client), POLLIN, 0}, {STDIN_FILENO, POLLIN, 0}};
        char input[256];
        poll(watched, 2, timeout_ms);
        if (watched[1].revents && read(STDIN_FILENO, input, sizeof input) <= 0) break;
    }

    ringbolt_subscription_free(agent);
    check(ringbolt_close(client));
    ringbolt_client_free(client);
    return 0;
}
