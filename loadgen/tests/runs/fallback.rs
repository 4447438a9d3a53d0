//! The load generator where io_uring is blocked.

use crate::support::{brief_run, loadgen};

#[test]
fn a_run_passes_on_epoll_unless_io_uring_is_required() {
    ringbolt_testkit::block_io_uring();
    let (run, finished) = brief_run(&["--rate", "2000", "--subscribers", "4"]);
    assert!(run.verdict.pass, "{}", finished.stdout);
    assert_eq!(finished.stderr.matches("ringbolt-loadgen: using epoll because").count(), 1);
    for arguments in [&["--io", "uring"][..], &["validate", "--io", "uring"]] {
        let refused = loadgen(arguments);
        assert!(refused.code == Some(2) && refused.stderr.contains("io_uring"), "{}", refused.stderr);
    }
}
