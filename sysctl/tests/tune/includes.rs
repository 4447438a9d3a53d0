//! Profiles that include others.

use std::fs;

use crate::fake::{FakeHost, READ_ONLY_NUMBER, sysctl_directory};

/// Writes a profile and returns its path.
fn write(host: &FakeHost, name: &str, text: &str) -> String {
    host.put(name, text);
    host.path().join(name).to_string_lossy().into_owned()
}

#[test]
fn later_rows_replace_included_ones_and_keep_their_names() {
    let host = FakeHost::plain();
    host.put("proc/sys/net/core/netdev_max_backlog", "1000");
    let rows = "vm.stat_interval = 5\ninclude latency\nsysctl:vm.swappiness set 7\nnet.core.rmem_max = 1000\n\
                sysctl:net.core.netdev_max_backlog raise-only 2000\n\
                sysfs:kernel/mm/transparent_hugepage/enabled set never";
    let profile = write(&host, "mine.conf", rows);
    let before = host.snapshot();
    host.run(&["apply", &profile]).expect(0);
    for (key, value) in [
        ("vm/stat_interval", "10"),
        ("vm/swappiness", "7"),
        ("net/core/rmem_max", "1000"),
        ("net/core/wmem_max", "16777216"),
        ("net/core/netdev_max_backlog", "2000"),
    ] {
        assert_eq!(host.value(&format!("proc/sys/{key}")), value, "{key}");
    }
    let plan = host.run(&["plan", &profile, "--without", "thp"]).expect(0);
    assert_eq!(plan.text.matches("netdev_max_backlog").count(), 1, "{}", plan.text);
    assert!(plan.line("kernel/mm/transparent_hugepage/enabled").contains("back to always"));
    host.tune("revert").expect(0);
    host.is_as(&before);
}

#[test]
fn a_row_that_replaces_an_optional_one_must_succeed() {
    let host = FakeHost::plain();
    host.link("proc/sys/vm/swappiness", READ_ONLY_NUMBER);
    write(&host, "base.conf", "-vm.swappiness = 1");
    host.run(&["apply", &host.profile("include base.conf")]).expect(0);
    let rows = "include base.conf\n#: why a\n#: risk b\n#: source c\nsysctl:vm.swappiness set 2";
    host.run(&["apply", &write(&host, "mine.conf", rows)]).expect(1);
}

#[test]
fn a_path_is_relative_to_the_file_that_includes_it() {
    let host = FakeHost::plain();
    write(&host, "site/shared parts/last.conf", "\u{feff}vm.swappiness = 3\r");
    write(&host, "site/shared parts/first.conf", "include last.conf");
    host.link("linked.conf", "site/mine.conf");
    let linked = host.path().join("linked.conf").to_string_lossy().into_owned();
    for line in [
        "include shared parts/first.conf",
        "include\t\"./shared parts/first.conf\"  # ours",
        "include=shared parts/first.conf",
        "include = 'shared parts/first.conf'\ninclude shared parts/last.conf",
    ] {
        for profile in [&write(&host, "site/mine.conf", line), &linked] {
            assert!(
                host.run(&["plan", profile]).expect(0).line("vm.swappiness").contains("60 → 3"),
                "{line}"
            );
        }
    }
}

#[test]
fn each_profile_is_loaded_once() {
    let host = FakeHost::plain();
    write(&host, "first.conf", "include latency\ninclude base.conf\nvm.swappiness = 7\nvm.stat_interval = 8");
    write(&host, "second.conf", "include latency\ninclude throughput\ninclude ./link.conf\ninclude 0.conf");
    write(&host, "base.conf", "vm.stat_interval = 3");
    host.link("link.conf", "base.conf");
    // Loading each of these twice would make a million includes.
    for level in 0..20 {
        write(&host, &format!("{level}.conf"), &format!("include {}.conf\n", level + 1).repeat(2));
    }
    write(&host, "20.conf", "");
    host.run(&["apply", &write(&host, "mine.conf", "include first.conf\ninclude second.conf")]).expect(0);
    let values = ["swappiness", "stat_interval"].map(|key| host.value(&format!("proc/sys/vm/{key}")));
    assert_eq!(values, ["7", "8"]);
    // This reads the journal's copy of the profile.
    host.tune("verify").expect(0);
}

#[test]
fn a_copy_of_a_shipped_profile_works_anywhere() {
    let host = FakeHost::plain();
    let text = fs::read_to_string(sysctl_directory().join("profiles/latency.conf")).expect("it ships");
    let items = |profile: &str| host.run(&["plan", profile, "--json"]).expect(0).json()["items"].take();
    assert_eq!(items(&write(&host, "copy.conf", &text)), items("latency"));
}

#[test]
fn a_broken_include_is_refused_with_its_line() {
    let host = FakeHost::plain();
    let before = host.snapshot();
    write(&host, "second.conf", "\ninclude ./mine.conf");
    write(&host, "broken.conf", "\n\nsysctl:vm.swappiness");
    for (line, said) in [
        ("include mine.conf", "mine.conf:2: mine.conf includes itself"),
        ("include second.conf", "second.conf:2: ./mine.conf includes itself"),
        ("include latncy", "mine.conf:2: there is no profile latncy"),
        ("include proc", "mine.conf:2: there is no profile proc"),
        ("include", "mine.conf:2: write include PROFILE"),
        ("include # latency", "mine.conf:2: write include PROFILE"),
        ("include broken.conf", "broken.conf:3: "),
        ("#: opt-in rarely\ninclude latency", "mine.conf:3: an include cannot"),
        ("#: optional\ninclude latency", "mine.conf:3: an include cannot"),
    ] {
        let profile = write(&host, "mine.conf", &format!("vm.swappiness = 1\n{line}"));
        host.run(&["apply", &profile]).expect(78).says(said);
    }
    host.is_as(&before);
}
