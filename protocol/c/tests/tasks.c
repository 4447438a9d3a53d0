// Tests of tasks in the C API. protocol/bindings/tests/test_c.py runs them with memory checks.
//
//   tasks TEST ADDRESS
#include "expect.h"
#include <poll.h>
#include <unistd.h>

static ringbolt_client_t *client, *worker_client;
static ringbolt_worker_t *worker;
static ringbolt_task_t *task;
static ringbolt_job_t *job;
static ringbolt_message_t *message;
static char *string;

static void take_job(uint64_t attempt) {
    ringbolt_job_free(job);
    OK(ringbolt_worker_next(worker, PATIENCE, &job));
    assert(job->attempt == attempt && !strcmp(job->id, ringbolt_task_id(task)));
}

static void submit(const char *options) {
    ringbolt_task_free(task);
    OK(ringbolt_task_submit(client, "work", "a\0b", 3, options, &task));
}

static void expect_update(ringbolt_subscription_t *watch, const char *subject, const char *data) {
    OK(ringbolt_next(watch, PATIENCE, &message));
    assert(!strcmp(message->subject, subject) && message->deliveries == 1);
    consume(message, data);
}

static void completed(void) {
    ringbolt_subscription_t *watch;
    ringbolt_status_t status;
    bool is_canceled;
    submit("{\"id\":\"ü 1\",\"key\":\"k\",\"priority\":\"high\",\"deadline\":\"10m\"}");
    EXPECT(TIMED_OUT, ringbolt_task_result(task, 1, &message));
    take_job(1);
    assert(job->size == 3 && !memcmp(job->data, "a\0b", 3) && !strcmp(job->key, "k") && job->deadline_ns);
    // The server records a run shortly after the delivery.
    for (bool is_working = false; !is_working; ringbolt_string_free(string)) {
        OK(ringbolt_task_status(task, &string));
        is_working = strstr(string, "working");
    }
    OK(ringbolt_task_watch(task, &watch));
    expect_update(watch, "working", "");
    OK(ringbolt_job_progress(job, "half", 4));
    expect_update(watch, "progress", "half");
    OK(ringbolt_job_complete(job, "done", 4));
    expect_update(watch, "completed", "");
    EXPECT(CLOSED, ringbolt_next(watch, PATIENCE, &message));
    ringbolt_subscription_free(watch);

    ringbolt_task_free(task);
    OK(ringbolt_task_get(client, "ü 1", &task));
    while ((status = ringbolt_task_result(task, 0, &message)) == RINGBOLT_TIMED_OUT) usleep(1000);
    OK(status);
    consume(message, "done");
    OK(ringbolt_task_cancel(task, &is_canceled));
    assert(!is_canceled);
    CONTAINS(ringbolt_task_status(task, &string), "\"worker\":\"tester\"");
    CONTAINS(ringbolt_task_list(client, 10, &string), "\"state\":\"completed\"");
}

static void canceled(void) {
    bool is_canceled;
    submit(NULL);
    take_job(1);
    assert(!job->key && !ringbolt_job_is_canceled(job));
    OK(ringbolt_task_cancel(task, &is_canceled));
    assert(is_canceled);
    while (!ringbolt_job_is_canceled(job)) usleep(1000);
    EXPECT(TASK_CANCELED, ringbolt_task_result(task, PATIENCE, &message));
}

static void failed(void) {
    submit(NULL);
    take_job(1);
    OK(ringbolt_job_fail(job, "busy"));
    take_job(2);
    // This frees the job without an outcome.
    take_job(3);
    OK(ringbolt_job_reject(job, "unreadable"));
    EXPECT(TASK_FAILED, ringbolt_task_result(task, PATIENCE, &message));
    assert(strstr(ringbolt_last_error(), "unreadable"));
}

static void retried(void) {
    submit("{\"id\":\"r\",\"timeout\":600,\"headers\":{\"traceparent\":\"t\"}}");
    assert(!ringbolt_task_existing_state(task));
    take_job(1);
    assert(!strcmp(ringbolt_job_header(job, "traceparent"), "t") && !ringbolt_job_header(job, "Task-Id"));
    assert(ringbolt_job_timeout_ms(job) == 600000);
    OK(ringbolt_job_fail_with(job, "busy", "in main", 5));
    take_job(2);
    OK(ringbolt_job_reject_with(job, "no", NULL));
    EXPECT(TASK_FAILED, ringbolt_task_result(task, PATIENCE, &message));
    CONTAINS(ringbolt_task_status(task, &string), "\"detail\":\"in main\"");
    CONTAINS(ringbolt_task_list_with(client, 1, "canceled", "work", &string), "\"state\":\"canceled\"");
    submit("{\"id\":\"r\"}");
    assert(!strcmp(ringbolt_task_existing_state(task), "failed"));
    ringbolt_task_free(task);
    OK(ringbolt_task_open(client, "r", "work", &task));
    OK(ringbolt_task_retry(task, NULL));
    take_job(1);
    OK(ringbolt_job_complete(job, "done", 4));
    OK(ringbolt_task_call(client, "work", "a\0b", 3, "{\"id\":\"r\"}", PATIENCE, &message));
    consume(message, "done");
}

static void event_loop(void) {
    submit(NULL);
    ringbolt_job_free(job);
    for (;;) {
        int32_t first_ms, second_ms;
        OK(ringbolt_drive(client, &first_ms));
        OK(ringbolt_drive(worker_client, &second_ms));
        OK(ringbolt_worker_try_next(worker, &job));
        if (job) OK(ringbolt_job_complete(job, NULL, 0));
        ringbolt_job_free(job);
        job = NULL;
        OK(ringbolt_task_try_result(task, &message));
        if (message) break;
        struct pollfd watched[] = {{ringbolt_fd(client), POLLIN, 0}, {ringbolt_fd(worker_client), POLLIN, 0}};
        poll(watched, 2, first_ms < second_ms ? first_ms : second_ms);
    }
    consume(message, "");
}

static void bad_arguments(void) {
    INVALID(ringbolt_task_submit(client, "work", "", 0, "{\"prio\":1}", &task), "prio");
    INVALID(ringbolt_task_submit(client, "work", "", 0, "{\"deadline\":-1}", &task), "deadline");
    INVALID(ringbolt_task_submit(client, "work", NULL, 1, NULL, &task), "data");
    INVALID(ringbolt_worker_start(client, "work", "{\"concurrency\":0}", &worker), "concurrency");
    INVALID(ringbolt_worker_start(client, "work", "{\"backoff\":[1]}", &worker), "backoff");
    INVALID(ringbolt_task_list_with(client, 1, "broken", NULL, &string), "state");
    INVALID(ringbolt_task_result(NULL, 0, &message), "task");
    INVALID(ringbolt_job_complete(NULL, "", 0), "job");
    EXPECT(NOT_FOUND, ringbolt_task_get(client, "none", &task));
}

static void unserved(void) {
    EXPECT(TIMED_OUT, ringbolt_task_call(client, "idle", "", 0, NULL, 2000, &message));
    assert(strstr(ringbolt_last_error(), "is not running: no worker serves"));
    ringbolt_task_free(task);
    OK(ringbolt_task_submit(client, "idle", "", 0, NULL, &task));
    EXPECT(TIMED_OUT, ringbolt_task_result(task, 1000, &message));
    assert(strstr(ringbolt_last_error(), "is not running: no worker serves"));
    CONTAINS(ringbolt_task_status(task, &string), "\"cause\":\"no_worker\"");
}

static void outcomes(void) {
    OK(ringbolt_task_setup(client, "{\"max_age\":86400}"));
    bad_arguments();
    OK(ringbolt_worker_start(worker_client, "work", "{\"name\":\"tester\",\"backoff\":0.01}", &worker));
    completed();
    canceled();
    event_loop();
    failed();
    retried();
    unserved();
    // The handles are freed while a wait for a result is unfinished.
    submit(NULL);
    EXPECT(TIMED_OUT, ringbolt_task_result(task, 0, &message));
}

static void long_job(void) {
    OK(ringbolt_worker_start(worker_client, "work", "{\"wait\":3,\"attempts\":1}", &worker));
    submit(NULL);
    take_job(1);
    ringbolt_worker_free(worker);
    worker = NULL;
    sleep(5);
    OK(ringbolt_job_complete(job, "done", 4));
    OK(ringbolt_task_result(task, PATIENCE, &message));
    consume(message, "done");
}

// The node shuts down between the line of output and the end of the input.
static void stopping_worker(void) {
    OK(ringbolt_worker_start(worker_client, "work", "{\"concurrency\":2,\"attempts\":1}", &worker));
    submit("{\"id\":\"running\",\"key\":\"k\"}");
    take_job(1);
    OK(ringbolt_worker_stop(worker));
    puts("stopped");
    fflush(stdout);
    getchar();
    assert(!ringbolt_job_is_canceled(job));
    OK(ringbolt_job_fail(job, "no luck"));
    ringbolt_job_free(job);
    EXPECT(CLOSED, ringbolt_worker_next(worker, PATIENCE, &job));
}

int main(int argc, char **argv) {
    assert(argc == 3);
    ringbolt_options_t *options = ringbolt_options_new();
    OK(ringbolt_options_set(options, "connection_timeout", "60s"));
    OK(ringbolt_options_set(options, "request_timeout", "60s"));
    OK(ringbolt_connect(argv[2], options, &client));
    OK(ringbolt_connect(argv[2], options, &worker_client));
    ringbolt_options_free(options);
    bool has_run = RUN(outcomes) || RUN(long_job) || RUN(stopping_worker);
    ringbolt_client_free(client);
    ringbolt_client_free(worker_client);
    ringbolt_worker_free(worker);
    ringbolt_task_free(task);
    ringbolt_job_free(job);
    return !has_run;
}
