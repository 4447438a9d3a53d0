// A worker for the capability "shout". On Ctrl-C it finishes its job and exits.
//
//   cc worker.c $(pkg-config --cflags --libs ringbolt) -o worker && ./worker [ADDRESS]
//   ringbolt task submit shout ahoy --wait
#include <ctype.h>
#include <ringbolt.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

static volatile sig_atomic_t is_interrupted;

static void interrupt(int number) {
    (void)number;
    is_interrupted = 1;
}

static void check(ringbolt_status_t status) {
    if (status != RINGBOLT_OK) {
        fprintf(stderr, "error: %s\n", ringbolt_last_error());
        exit(1);
    }
}

static ringbolt_status_t shout(const ringbolt_job_t *job) {
    char result[1024];
    if (job->size > sizeof result) return ringbolt_job_reject(job, "the text is too long");
    check(ringbolt_job_progress(job, "started", 7));
    for (size_t index = 0; index < job->size; index++) {
        if (ringbolt_job_is_canceled(job)) return RINGBOLT_OK;
        result[index] = (char)toupper((unsigned char)job->data[index]);
    }
    return ringbolt_job_complete(job, result, job->size);
}

int main(int argc, char **argv) {
    ringbolt_client_t *client;
    ringbolt_worker_t *worker;
    check(ringbolt_connect(argc > 1 ? argv[1] : "127.0.0.1:7700", NULL, &client));
    check(ringbolt_worker_start(client, "shout", "{\"name\":\"crier\"}", &worker));
    // A second Ctrl-C ends the program at once.
    sigaction(SIGINT, &(struct sigaction){.sa_handler = interrupt, .sa_flags = SA_RESETHAND}, NULL);

    for (;;) {
        if (is_interrupted) check(ringbolt_worker_stop(worker));
        ringbolt_job_t *job;
        ringbolt_status_t status = ringbolt_worker_next(worker, 200, &job);
        if (status == RINGBOLT_CLOSED) break;
        if (status == RINGBOLT_TIMED_OUT) continue;
        check(status);
        if (shout(job) != RINGBOLT_OK) fprintf(stderr, "task %s: %s\n", job->id, ringbolt_last_error());
        ringbolt_job_free(job);
    }

    ringbolt_worker_free(worker);
    ringbolt_client_free(client);
    return 0;
}
