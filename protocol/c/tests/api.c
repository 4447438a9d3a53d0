// Tests of the C API. protocol/bindings/tests/test_c.py builds this with AddressSanitizer and runs it.
//
//   api TEST ADDRESS [OPTION VALUE]...
#include "expect.h"
#include <poll.h>
#include <pthread.h>
#include <time.h>
#include <unistd.h>

#define OPTIONS(...) &(ringbolt_publish_options_t){sizeof(ringbolt_publish_options_t), __VA_ARGS__}

static const char *address;
static ringbolt_client_t *client;
static ringbolt_message_t *message, *messages[8];
static size_t count;
static char *string;

static ringbolt_message_t *next(ringbolt_subscription_t *subscription) {
    OK(ringbolt_next(subscription, PATIENCE, &message));
    return message;
}

static void *echo(void *subscription) {
    ringbolt_message_t *request;
    ringbolt_status_t status;
    while ((status = ringbolt_next(subscription, RINGBOLT_FOREVER, &request)) == RINGBOLT_OK) {
        OK(ringbolt_respond(client, request, request->data, request->size, OPTIONS(.timestamp_ns = 1)));
        ringbolt_message_free(request);
    }
    EXPECT(CLOSED, status);
    return NULL;
}

static void messaging(void) {
    ringbolt_subscription_t *all;
    ringbolt_header_t headers[] = {{"Tag", "a"}, {"Tag", "ü"}};
    uint64_t deadline = 4000000000000000000, first, second;
    OK(ringbolt_subscribe(client, "a.*", "group", "drop-newest", &all));
    EXPECT(TIMED_OUT, ringbolt_next(all, 0, &message));
    OK(ringbolt_publish(client, "a.b", "x\0y", 3,
                        OPTIONS(.reply = "back", .headers = headers, .header_count = 2, .correlation_id = 7,
                                .priority = RINGBOLT_PRIORITY_HIGH, .compression = RINGBOLT_COMPRESSION_LZ4,
                                .timestamp_ns = 9, .deadline_ns = deadline),
                        &first));
    next(all);
    assert(!strcmp(message->subject, "a.b") && !strcmp(message->reply, "back"));
    assert(message->size == 3 && !memcmp(message->data, "x\0y", 3));
    assert(!strcmp(ringbolt_message_header(message, "Tag"), "a") && !ringbolt_message_header(message, "tag"));
    assert(message->header_count == 3 && !strcmp(message->headers[2].value, "ü"));
    assert(message->priority == RINGBOLT_PRIORITY_HIGH && message->compression == RINGBOLT_COMPRESSION_LZ4);
    assert(message->correlation_id == 7 && message->timestamp_ns == 9 && message->deadline_ns == deadline);
    ringbolt_message_free(message);

    OK(ringbolt_try_publish(client, "a.b", NULL, 0, NULL, &second));
    OK(ringbolt_publish(client, "a.b", "last", 4, NULL, NULL));
    assert(second == first + 1 && ringbolt_subscription_id(all) && ringbolt_is_connected(client));
    OK(ringbolt_drain(client));
    CONTAINS(ringbolt_statistics(client, &string), "\"accepted\":3");
    CONTAINS(ringbolt_new_inbox(client, &string), "_INBOX.");
    EXPECT(CLOSED, ringbolt_publish(client, "a.b", NULL, 0, NULL, NULL));

    // A subscription outlives its client, and a message outlives both.
    ringbolt_client_free(client);
    client = NULL;
    OK(ringbolt_next_many(all, 0, messages, 8, &count));
    EXPECT(CLOSED, ringbolt_next(all, RINGBOLT_FOREVER, &message));
    ringbolt_subscription_free(all);
    assert(count == 2 && !message && !messages[0]->reply);
    consume(messages[0], "");
    consume(messages[1], "last");
}

static void requests_across_threads(void) {
    ringbolt_subscription_t *services[2];
    pthread_t threads[2];
    EXPECT(NO_RESPONDERS, ringbolt_request(client, "echo", NULL, 0, NULL, PATIENCE, &message));
    for (int index = 0; index < 2; index++) {
        OK(ringbolt_subscribe(client, "echo", NULL, NULL, &services[index]));
        pthread_create(&threads[index], NULL, echo, services[index]);
    }
    for (int round = 0; round < 50; round++) {
        OK(ringbolt_request(client, "echo", "hi", 2, OPTIONS(.correlated = round % 2), PATIENCE, &message));
        consume(message, "hi");
    }
    OK(ringbolt_gather(client, "echo", "all", 3, NULL, PATIENCE, messages, 2, &count));
    assert(count == 2);
    for (int index = 0; index < 2; index++) {
        consume(messages[index], "all");
        OK(ringbolt_unsubscribe(services[index]));
        pthread_join(threads[index], NULL);
        ringbolt_subscription_free(services[index]);
    }
}

static void bad_arguments(void) {
    ringbolt_options_t *options = ringbolt_options_new();
    ringbolt_client_t *other = client;
    INVALID(ringbolt_options_set(options, "nmae", "x"), "nmae");
    INVALID(ringbolt_options_set(options, "request_timeout", "soon"), "request_timeout");
    OK(ringbolt_options_set(options, "tls_key_file", "key.pem"));
    INVALID(ringbolt_connect(address, options, &other), "tls_cert_file");
    assert(!other);
    ringbolt_options_free(options);
    INVALID(ringbolt_connect(NULL, NULL, &other), "addresses");
    INVALID(ringbolt_connect(address, NULL, NULL), "out parameter");

    ringbolt_subscription_t *plain;
    ringbolt_header_t split = {"Name", "a\r\nOther: b"}, unnamed = {NULL, ""};
    OK(ringbolt_subscribe(client, "a", NULL, NULL, &plain));
    INVALID(ringbolt_publish(NULL, "a", "", 0, NULL, NULL), "client");
    INVALID(ringbolt_publish(client, "\xff", "", 0, NULL, NULL), "UTF-8");
    INVALID(ringbolt_publish(client, "a", NULL, 1, NULL, NULL), "data");
    INVALID(ringbolt_publish(client, "a", "", (size_t)-1, NULL, NULL), "size");
    INVALID(ringbolt_publish(client, "a", "", 0, &(ringbolt_publish_options_t){0}, NULL), "struct_size");
    INVALID(ringbolt_publish(client, "a", "", 0, OPTIONS(.priority = 5), NULL), "priority");
    INVALID(ringbolt_publish(client, "a", "", 0, OPTIONS(.headers = &split, .header_count = 1), 0), "line");
    INVALID(ringbolt_publish(client, "a", "", 0, OPTIONS(.headers = &unnamed, .header_count = 1), 0), "name");
    INVALID(ringbolt_stream_create(client, "{"), "JSON");
    INVALID(ringbolt_ack(client, NULL), "message");

    OK(ringbolt_publish(client, "a", "kept", 4, NULL, NULL));
    OK(ringbolt_flush(client));
    INVALID(ringbolt_next(plain, -2, &message), "-2");
    INVALID(ringbolt_next(plain, 0, NULL), "out parameter");
    INVALID(ringbolt_next_many(plain, 0, NULL, 8, &count), "messages");
    INVALID(ringbolt_next_many(plain, 0, messages, 0, &count), "greater than 0");
    INVALID(ringbolt_consumer_fetch(plain, 0, messages, 8, &count), "consumer");
    INVALID(ringbolt_agent_leave(plain), "agent");
    consume(next(plain), "kept");
    ringbolt_subscription_free(plain);
}

static void streams(void) {
    ringbolt_subscription_t *consumer, *reader;
    ringbolt_header_t id = {"Nats-Msg-Id", "1"};
    OK(ringbolt_stream_create(client, "{\r\n\"name\":\"S\",\"subjects\":[\"s.*\"]}\r\n"));
    for (int round = 0; round < 2; round++) {
        uint64_t sequence;
        bool duplicate;
        OK(ringbolt_stream_publish(client, "s.a", "one", 3, OPTIONS(.headers = &id, .header_count = 1),
                                   &sequence, &duplicate));
        assert(sequence == 1 && duplicate == round);
    }
    OK(ringbolt_stream_publish(client, "s.b", "two", 3, NULL, NULL, NULL));
    OK(ringbolt_stream_get(client, "S", 1, &message));
    consume(message, "one");
    OK(ringbolt_stream_get_last(client, "S", "s.b", &message));
    consume(message, "two");
    EXPECT(NOT_FOUND, ringbolt_stream_get(client, "S", 3, &message));
    OK(ringbolt_stream_read(client, "S", "{\"filter_subject\":\"s.b\"}", &reader));
    assert(ringbolt_pending(reader) == 1);
    consume(next(reader), "two");
    ringbolt_subscription_free(reader);

    EXPECT(NOT_FOUND, ringbolt_consumer_open(client, "S", "C", &consumer));
    OK(ringbolt_consumer_create(client, "S", "{\"durable_name\":\"C\"}", &consumer));
    OK(ringbolt_consumer_fetch(consumer, PATIENCE, messages, 2, &count));
    OK(ringbolt_term(client, messages[0]));
    OK(ringbolt_in_progress(client, messages[1]));
    OK(ringbolt_nak(client, messages[1], 1));
    consume(messages[0], "one");
    consume(messages[1], "two");
    OK(ringbolt_ack_sync(client, next(consumer)));
    assert(message->sequence == 2 && message->deliveries == 2 && message->stored_ns);
    consume(message, "two");
    CONTAINS(ringbolt_stream_api(client, "CONSUMER.INFO.S.C", NULL, &string), "\"num_ack_pending\":0");
    ringbolt_subscription_free(consumer);
}

static void jobs(void) {
    ringbolt_subscription_t *group, *results;
    ringbolt_header_t header = {"Ringbolt-Result", "results"};
    OK(ringbolt_subscribe(client, "jobs", "w;ack;prefetch=1;max=2", NULL, &group));
    OK(ringbolt_subscribe(client, "results", NULL, NULL, &results));
    for (int index = 0; index < 3; index++) {
        OK(ringbolt_publish(client, "jobs", "job", 3, OPTIONS(.headers = &header, .header_count = 1), NULL));
    }
    OK(ringbolt_respond(client, next(group), "+TERM", 5, NULL));
    consume(message, "job");
    consume(next(results), "+TERM");

    INVALID(ringbolt_term_with_reason(client, next(group), NULL), "reason");
    OK(ringbolt_term_with_reason(client, message, "bad input"));
    consume(message, "job");
    assert(!strcmp(ringbolt_message_header(next(results), "Ringbolt-Error"), "bad input"));
    consume(message, "");

    for (uint64_t deliveries = 1; deliveries <= 2; deliveries++) {
        OK(ringbolt_nak_with_reason(client, next(group), 0, "busy"));
        assert(message->deliveries == deliveries);
        consume(message, "job");
    }
    assert(!strcmp(ringbolt_message_header(next(results), "Ringbolt-Error"), "busy"));
    consume(message, "");
    ringbolt_subscription_free(group);
    ringbolt_subscription_free(results);
}

static void buckets(void) {
    ringbolt_kv_t *kv;
    ringbolt_subscription_t *watch;
    uint64_t revision;
    OK(ringbolt_kv_create(client, "{\"bucket\":\"b\",\"history\":5}", &kv));
    OK(ringbolt_kv_put(kv, "k", "1", 1, &revision));
    OK(ringbolt_kv_update(kv, "k", "2", 1, revision, NULL));
    EXPECT(API_ERROR, ringbolt_kv_update(kv, "k", "3", 1, 0, NULL));
    assert(ringbolt_last_error_detail() == RINGBOLT_WRONG_REVISION);
    OK(ringbolt_kv_get(kv, "k", &message));
    assert(!strcmp(message->subject, "k") && message->sequence == 2);
    consume(message, "2");
    OK(ringbolt_kv_history(kv, "k", messages, 1, &count));
    consume(messages[0], "2");
    CONTAINS(ringbolt_kv_keys(kv, &string), "[\"k\"]");
    CONTAINS(ringbolt_kv_list(client, &string), "[\"b\"]");

    OK(ringbolt_kv_watch(kv, ">", &watch));
    consume(next(watch), "2");
    OK(ringbolt_kv_delete(kv, "k"));
    assert(next(watch)->operation == RINGBOLT_KV_DELETE);
    consume(message, "");
    OK(ringbolt_kv_purge(kv, "k"));
    assert(next(watch)->operation == RINGBOLT_KV_PURGE);
    consume(message, "");
    EXPECT(NOT_FOUND, ringbolt_kv_get(kv, "k", &message));
    ringbolt_subscription_free(watch);
    OK(ringbolt_kv_delete_bucket(kv));
    ringbolt_kv_free(kv);
    EXPECT(NOT_FOUND, ringbolt_kv_open(client, "b", &kv));
}

static void registry(void) {
    ringbolt_subscription_t *agent, *watch;
    char *id;
    OK(ringbolt_registry_watch(client, &watch));
    OK(ringbolt_agent_register(client, "{\"name\":\"scanner\",\"caps\":[\"ocr\"]}", &agent));
    assert(!strcmp(next(watch)->subject, "up"));
    ringbolt_message_free(message);
    OK(ringbolt_agent_report(agent, 0.5, true));
    OK(ringbolt_agent_status(agent));
    OK(ringbolt_agent_id(agent, &id));
    CONTAINS(ringbolt_registry_find(client, "{\"all\":[\"ocr\"]}", &string), id);
    CONTAINS(ringbolt_registry_get(client, id, &string), "\"load\":0.5");
    OK(ringbolt_agent_leave(agent));
    EXPECT(CLOSED, ringbolt_next(agent, PATIENCE, &message));
    EXPECT(NOT_FOUND, ringbolt_registry_get(client, id, &string));
    ringbolt_string_free(id);
    ringbolt_subscription_free(agent);
    ringbolt_subscription_free(watch);
}

static ringbolt_subscription_t *register_agent(void) {
    ringbolt_subscription_t *agent;
    OK(ringbolt_agent_register(client, "{\"name\":\"scanner\",\"caps\":[\"ocr\"]}", &agent));
    return agent;
}

static void *fail_a_call(void *agent) {
    ringbolt_message_t *call;
    ringbolt_header_t headers[] = {{"Nats-Service-Error", "no luck"}, {"Nats-Service-Error-Code", "400"}};
    OK(ringbolt_next(agent, PATIENCE, &call));
    OK(ringbolt_respond(client, call, NULL, 0, OPTIONS(.headers = headers, .header_count = 2)));
    ringbolt_message_free(call);
    return NULL;
}

static void error_of_an_agent_is_the_error_of_its_call(void) {
    ringbolt_subscription_t *agent = register_agent();
    pthread_t thread;
    assert(!pthread_create(&thread, NULL, fail_a_call, agent));
    EXPECT(API_ERROR, ringbolt_request(client, "$REG.call.ocr", NULL, 0, NULL, PATIENCE, &message));
    assert(strstr(ringbolt_last_error(), "no luck"));
    pthread_join(thread, NULL);
    ringbolt_subscription_free(agent);
}

// Returns once the call waits in the agent's queue.
static void send_call(const char *data, const ringbolt_publish_options_t *options) {
    OK(ringbolt_publish(client, "$REG.call.ocr", data, strlen(data), options, NULL));
    CONTAINS(ringbolt_registry_find(client, "{}", &string), "scanner");
}

static void agent_reads_urgent_calls_first(void) {
    ringbolt_subscription_t *agent = register_agent();
    send_call("chore", OPTIONS(.priority = RINGBOLT_PRIORITY_BACKGROUND));
    send_call("fix", OPTIONS(.priority = RINGBOLT_PRIORITY_CRITICAL));
    consume(next(agent), "fix");
    consume(next(agent), "chore");
    ringbolt_subscription_free(agent);
}

static void agent_reads_no_expired_call(void) {
    ringbolt_subscription_t *agent = register_agent();
    send_call("late", OPTIONS(.deadline_ns = (time(NULL) + 2) * 1000000000ull));
    send_call("patient", NULL);
    sleep(3);
    consume(next(agent), "patient");
    ringbolt_subscription_free(agent);
}

static void event_loop_sleeps_when_idle(void) {
    ringbolt_client_t *looped;
    ringbolt_event_t *event;
    ringbolt_subscription_t *consumer;
    OK(ringbolt_open(address, NULL, &looped));
    OK(ringbolt_next_event(looped, PATIENCE, &event));
    assert(event->kind == RINGBOLT_EVENT_CONNECTED);
    ringbolt_event_free(event);
    OK(ringbolt_stream_create(client, "{\"name\":\"S\"}"));
    OK(ringbolt_consumer_create(looped, "S", "{}", &consumer));
    bool was_idle = false;
    for (int turns = 0;; turns++) {
        int32_t timeout;
        struct pollfd watched = {ringbolt_fd(looped), POLLIN, 0};
        assert(turns < 200);
        OK(ringbolt_drive(looped, &timeout));
        OK(ringbolt_try_next(consumer, &message));
        if (message) break;
        if (!was_idle && timeout > 20 && (was_idle = !poll(&watched, 1, 20))) {
            OK(ringbolt_stream_publish(client, "S", "late", 4, NULL, NULL, NULL));
        }
        poll(&watched, 1, timeout);
    }
    consume(message, "late");
    ringbolt_subscription_free(consumer);
    ringbolt_client_free(looped);
}

static void busy_worker_does_not_hold_back_its_reply(void) {
    ringbolt_client_t *worker;
    ringbolt_subscription_t *jobs, *replies;
    OK(ringbolt_connect(address, NULL, &worker));
    OK(ringbolt_subscribe(worker, "jobs", NULL, NULL, &jobs));
    OK(ringbolt_subscribe(client, "replies", NULL, NULL, &replies));
    OK(ringbolt_publish(client, "jobs", "job", 3, OPTIONS(.reply = "replies"), NULL));
    OK(ringbolt_flush(client));
    OK(ringbolt_respond(worker, next(jobs), "done", 4, NULL));
    consume(message, "job");
    consume(next(replies), "done");
    ringbolt_subscription_free(jobs);
    ringbolt_subscription_free(replies);
    ringbolt_client_free(worker);
}

// The caller kills the server and then closes standard input. Unlike Rust and Python, C dies of SIGPIPE.
static void lost_server(void) {
    ringbolt_event_t *event;
    uint64_t number;
    bool is_reported = false;
    getchar();
    OK(ringbolt_publish(client, "a", "", 0, NULL, &number));
    assert(ringbolt_flush(client) != RINGBOLT_OK);
    while (ringbolt_next_event(client, PATIENCE, &event) == RINGBOLT_OK) {
        is_reported |= event->count == 1 && event->first_publish == number;
        ringbolt_event_free(event);
    }
    assert(is_reported);
}

// The caller restarts the server after the second line of output, and then publishes.
static void occasional_poller(void) {
    ringbolt_subscription_t *data;
    OK(ringbolt_subscribe(client, "data", NULL, NULL, &data));
    puts("subscribed");
    fflush(stdout);
    alarm(100);
    while (ringbolt_next(data, 0, &message) == RINGBOLT_TIMED_OUT) usleep(300000);
    consume(message, "after");
    ringbolt_subscription_free(data);
}

int main(int argc, char **argv) {
    ringbolt_options_t *options = ringbolt_options_new();
    for (int index = 3; index < argc; index += 2) {
        OK(ringbolt_options_set(options, argv[index], argv[index + 1]));
    }
    OK(ringbolt_connect(address = argv[2], options, &client));
    ringbolt_options_free(options);
    OK(ringbolt_server_info(client, &string));
    assert(strstr(string, ringbolt_version()));
    puts(string);
    fflush(stdout);
    ringbolt_string_free(string);
    bool has_run = RUN(messaging) || RUN(requests_across_threads) || RUN(bad_arguments) || RUN(streams) ||
                   RUN(buckets) || RUN(registry) || RUN(event_loop_sleeps_when_idle) || RUN(lost_server) ||
                   RUN(busy_worker_does_not_hold_back_its_reply) || RUN(jobs) || RUN(occasional_poller) ||
                   RUN(error_of_an_agent_is_the_error_of_its_call) || RUN(agent_reads_urgent_calls_first) ||
                   RUN(agent_reads_no_expired_call);
    ringbolt_client_free(client);
    return !has_run;
}
