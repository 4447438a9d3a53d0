//! Runs the examples, and checks that the guide quotes them.

#[allow(dead_code)]
#[path = "../../examples/echo.rs"]
mod echo;
#[allow(dead_code)]
#[path = "../../examples/orders.rs"]
mod orders;

use crate::support::{PATIENCE, addresses, start};

#[tokio::test]
async fn examples_run_over_each_transport() {
    let server = start(&[]);
    for ((address, transport), run) in addresses(&server).iter().zip(["tcp", "unix", "shm"]).zip(1..) {
        let mut out = Vec::new();
        tokio::time::timeout(PATIENCE, orders::run(address, &mut out)).await.unwrap().unwrap();
        echo::run(address, &mut out).unwrap();
        let expected = format!(
            "greetings.en: hello\norder {run}: two anchors\nrevision {}\nfair winds\nAHOY\n\
             11 bytes\n{} {transport}\n",
            2 * run,
            "100 round trips over"
        );
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}

#[test]
fn guide_quotes_the_examples() {
    let compact = |text: &str| text.split_whitespace().collect::<String>();
    let source = compact(include_str!("../../examples/orders.rs"));
    let blocks: Vec<&str> =
        include_str!("../../../../docs/guides/rust.md").split("```rs\n").skip(1).collect();
    assert!(!blocks.is_empty());
    for part in blocks.iter().flat_map(|block| block.split("```").next().unwrap().split("\n\n")) {
        assert!(source.contains(&compact(part)), "{part}");
    }
}
