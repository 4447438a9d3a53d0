// Stores an order in a stream, processes it with a consumer, and records it in a bucket.
// The server needs --streams-directory.
//
//   cc orders.c $(pkg-config --cflags --libs ringbolt) -o orders && ./orders [ADDRESS]
#include <inttypes.h>
#include <ringbolt.h>
#include <stdio.h>
#include <stdlib.h>

static void check(ringbolt_status_t status) {
    if (status != RINGBOLT_OK) {
        fprintf(stderr, "error: %s\n", ringbolt_last_error());
        exit(1);
    }
}

int main(int argc, char **argv) {
    ringbolt_client_t *client;
    check(ringbolt_connect(argc > 1 ? argv[1] : "127.0.0.1:7700", NULL, &client));
    check(ringbolt_stream_create(client, "{\"name\":\"ORDERS\",\"subjects\":[\"orders.>\"]}"));
    check(ringbolt_stream_publish(client, "orders.eu", "rope", 4, NULL, NULL, NULL));

    ringbolt_kv_t *shipped;
    ringbolt_subscription_t *consumer;
    ringbolt_message_t *orders[16];
    size_t count;
    check(ringbolt_kv_create(client, "{\"bucket\":\"shipped\"}", &shipped));
    check(ringbolt_consumer_create(client, "ORDERS", "{\"durable_name\":\"shipping\"}", &consumer));
    check(ringbolt_consumer_fetch(consumer, 0, orders, 16, &count));
    for (size_t index = 0; index < count; index++) {
        ringbolt_message_t *order = orders[index];
        check(ringbolt_kv_put(shipped, order->subject, order->data, order->size, NULL));
        check(ringbolt_ack(client, order));
        printf("shipped order %" PRIu64 ": %.*s\n", order->sequence, (int)order->size, order->data);
        ringbolt_message_free(order);
    }

    ringbolt_subscription_free(consumer);
    ringbolt_kv_free(shipped);
    check(ringbolt_close(client));
    ringbolt_client_free(client);
    return 0;
}
