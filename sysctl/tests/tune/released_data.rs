//! A host tuned by a released version can be reverted from that version's journal.

use crate::fake::FakeHost;

#[test]
fn journal_restores_every_original_value() {
    assert_reverts(include_str!("../fixtures/0.1.0/journal"));
    assert_reverts(include_str!("../fixtures/0.2.0/journal"));
    assert_reverts(include_str!("../fixtures/0.3.0/journal"));
    assert_reverts(include_str!("../fixtures/0.4.0/journal"));
    assert_reverts(include_str!("../fixtures/0.5.0/journal"));
    assert_reverts(include_str!("../fixtures/0.6.0/journal"));
}

fn assert_reverts(journal: &str) {
    let host = FakeHost::plain();
    let untuned = host.snapshot();
    for item in journal.lines().filter(|line| line.starts_with("item\t")) {
        let fields: Vec<&str> = item.split('\t').collect();
        let (path, tuned) = (fields[2], fields[5]);
        host.put(path.trim_start_matches('/'), tuned);
    }
    assert_ne!(host.snapshot(), untuned);
    host.put("var/lib/ringbolt-tune/journal", journal.trim_end());

    host.run(&["revert"]).expect(0);
    host.is_as(&untuned);
}
