//! Tests that frames keep their encoding, because regions and leaf nodes are upgraded one at a time.
//!
//! A line of the fixture has the release's bytes in hexadecimal, and the frame as JSON.

use super::frames::Frame;

#[test]
fn released_frames_keep_their_encoding() {
    let released = include_str!("fixtures/0.4.0/frames.txt");
    let current = released.lines().map(|line| {
        let (_, json) = line.split_once(' ').expect("bytes");
        let frame: Frame = serde_json::from_str(json).expect(json);
        let bytes = postcard::to_io(&frame, Vec::new()).expect("a vector takes everything");
        bytes.iter().fold(String::new(), |text, byte| format!("{text}{byte:02x}")) + " " + json
    });
    let current = Vec::from_iter(current).join("\n");
    assert!(current == released.trim_end(), "the frames are now encoded as follows:\n{current}\n");
}
