//! Profiles as editors save them.

use std::fs;

use crate::fake::FakeHost;

const ROW: &str = "sysctl:vm.swappiness set 10";

#[test]
fn line_endings_marks_and_comments_do_not_change_a_profile() {
    let host = FakeHost::plain();
    let path = host.profile(ROW);
    let clean = fs::read_to_string(&path).expect("the profile exists");
    let expected = host.run(&["plan", &path]).text;
    assert!(expected.contains("swappiness"), "{expected}");
    for variant in [
        clean.replace('\n', "\r\n"),
        clean.replace('\n', "\r"),
        clean.replace('\n', " \n\t"),
        clean.replace("set 10", "set 10  # was 60"),
        clean.replace("set 10", "set \"10\""),
        format!("\u{feff}{}", clean.trim_end()),
    ] {
        fs::write(&path, &variant).expect("writes");
        assert_eq!(host.run(&["plan", &path]).text, expected, "{variant:?}");
    }
}

#[test]
fn a_profile_with_nul_bytes_is_refused_and_changes_nothing() {
    let host = FakeHost::plain();
    let path = host.profile("sysctl:vm.swappiness set 1\x000");
    let with_nul = fs::read(&path).expect("the profile exists");
    for (bytes, message) in [(&with_nul[..], ":4: the line contains a NUL byte"), (b"\xff\xfe#\0", "UTF-16")]
    {
        fs::write(&path, bytes).expect("writes");
        let output = host.command(&["apply", &path]).output().expect("it starts");
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(message),
            "{output:?}"
        );
        assert_eq!(host.value("proc/sys/vm/swappiness"), "60");
    }
}
