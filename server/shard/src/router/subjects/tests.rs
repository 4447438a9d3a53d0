//! Tests of the subject cache.

use super::*;
use crate::router::Target;
use ringbolt_protocol::subject::Pattern;

fn subject_of(text: &str) -> Subject<'_> {
    Subject::new(text.as_bytes()).expect("a subject")
}

#[test]
fn a_subject_keeps_its_number_and_a_pinned_one_survives_a_flood() {
    let mut subjects = Subjects::new(HashSeed::new(1), Quota::new(64, 1 << 20));
    let pinned = subjects.pin(subject_of("keep.me")).expect("the cache has capacity");
    for number in 0..10_000 {
        subjects.resolve(subject_of(&format!("flood.{number}")));
        assert!(subjects.len() <= 64);
    }
    assert_eq!(subjects.resolve(subject_of("keep.me")), pinned);
}

#[test]
fn a_table_full_of_pins_still_routes_and_refuses_further_pins() {
    let mut subjects = Subjects::new(HashSeed::new(1), Quota::new(4, 1 << 20));
    for number in 0..4 {
        subjects.pin(subject_of(&format!("pin.{number}"))).expect("the cache has capacity");
    }
    assert_eq!(subjects.pin(subject_of("one.more")), None);
    let mut router = Router::new(HashSeed::new(1));
    let pattern = Pattern::new(b"other.*").expect("pattern");
    router.subscribe(pattern, None, Target { subscription: 9, slot: 0 });
    for text in ["other.a", "else", "other.b"] {
        let id = subjects.resolve(subject_of(text));
        let (name, _, match_set) = subjects.match_set(id, &router);
        assert_eq!(name, text);
        assert_eq!(match_set.plain.len(), usize::from(text.starts_with("other")), "{text}");
    }
}

#[test]
fn a_cached_route_follows_changes_of_interest() {
    let mut subjects = Subjects::new(HashSeed::new(1), Quota::new(16, 1 << 20));
    let mut router = Router::new(HashSeed::new(1));
    let id = subjects.resolve(subject_of("a.b"));
    assert!(subjects.match_set(id, &router).2.is_empty());
    let target = Target { subscription: 1, slot: 1 };
    let exact = Pattern::new(b"a.b").expect("pattern");
    router.subscribe(exact, None, target);
    subjects.invalidate(subject_of("a.b"));
    assert_eq!(subjects.match_set(id, &router).2.plain[..], [target]);
    let wild = Pattern::new(b"a.*").expect("pattern");
    router.set_remote(wild, None, 3, 1);
    assert!(subjects.match_set(id, &router).2.remote.contains(3));
    router.unsubscribe(exact, None, target);
    subjects.invalidate(subject_of("a.b"));
    assert!(subjects.match_set(id, &router).2.plain.is_empty());
}

#[test]
fn a_wildcard_outdates_routes_of_subjects_that_begin_like_it_and_no_others() {
    let mut subjects = Subjects::new(HashSeed::new(1), Quota::new(16, 1 << 20));
    let mut router = Router::new(HashSeed::new(1));
    let ids = ["a.b", "b.b", "a", "c"].map(|text| subjects.resolve(subject_of(text)));
    let target = Target { subscription: 1, slot: 1 };
    for (pattern, matched, outdated) in [
        ("a.*", [true, false, false, false], 2),
        ("b.>", [false, true, false, false], 1),
        ("*.b", [true, true, false, false], 4),
        (">", [true; 4], 4),
        ("d.>", [false; 4], 0),
    ] {
        for id in ids {
            subjects.match_set(id, &router);
        }
        let before = subjects.misses;
        let pattern = Pattern::new(pattern.as_bytes()).expect("pattern");
        router.subscribe(pattern, None, target);
        let found = ids.map(|id| !subjects.match_set(id, &router).2.is_empty());
        assert_eq!((found, subjects.misses - before), (matched, outdated), "{pattern:?}");
        router.unsubscribe(pattern, None, target);
    }
}

#[test]
fn routes_take_a_bounded_amount_of_memory_and_stay_true() {
    const ROUTES_BYTES_MAX: usize = 64 << 10;
    let mut subjects = Subjects::new(HashSeed::new(1), Quota::new(256, ROUTES_BYTES_MAX));
    let mut router = Router::new(HashSeed::new(1));
    let everything = Pattern::new(b">").expect("pattern");
    for number in 0..1000 {
        router.subscribe(everything, None, Target { subscription: number, slot: number });
    }
    let one_route = 8 * 1024;
    for number in 0..1000 {
        let id = subjects.resolve(subject_of(&format!("s.{}", number % 200)));
        assert_eq!(subjects.match_set(id, &router).2.plain.len(), 1000);
        subjects.check();
        assert!(subjects.match_sets_bytes <= ROUTES_BYTES_MAX.max(one_route));
    }
    // A match set above the whole quota stays until another is needed.
    for number in 1000..20_000 {
        router.subscribe(everything, None, Target { subscription: number, slot: number });
    }
    for text in ["s.1", "s.2", "s.1"] {
        let id = subjects.resolve(subject_of(text));
        assert_eq!(subjects.match_set(id, &router).2.plain.len(), 20_000);
        subjects.check();
        assert_eq!(subjects.heavy.len(), 1);
    }
}

fn whole_round(subjects: &mut Subjects) {
    let mut round = subjects.round();
    while subjects.evict_unused(&mut round, 100) == 0 {
        subjects.check();
    }
}

#[test]
fn unused_subjects_are_evicted_and_their_ids_become_stale() {
    let mut subjects = Subjects::new(HashSeed::new(1), Quota::new(1024, 1 << 20));
    let mut router = Router::new(HashSeed::new(1));
    for number in 0..10 {
        let everything = Pattern::new(b">").expect("pattern");
        router.subscribe(everything, None, Target { subscription: number, slot: number });
    }
    let match_set = |subjects: &mut Subjects, text: &str| {
        let id = subjects.resolve(subject_of(text));
        assert_eq!(subjects.match_set(id, &router).2.plain.len(), 10);
        id
    };
    // The second pass reuses ids, and the third fills the cache.
    for count in [500, 700, 2000] {
        let long = "s".repeat(100);
        let ids: Vec<_> =
            (0..count).map(|number| match_set(&mut subjects, &format!("{long}.{number}"))).collect();
        whole_round(&mut subjects);
        let pinned = subjects.pin(subject_of("pinned")).expect("the cache has capacity");
        match_set(&mut subjects, "pinned");
        let used = match_set(&mut subjects, "used");
        let misses = subjects.misses;
        for _ in 0..2 {
            whole_round(&mut subjects);
            assert_eq!(match_set(&mut subjects, "used"), used);
        }
        let match_sets = subjects.heavy.iter().filter(|&&id| id != SCRATCH).count();
        assert_eq!((subjects.len(), match_sets, subjects.misses), (2, 2, misses));
        let texts_bytes = subjects.texts_bytes - text_bytes(&subjects.entries[SCRATCH.0].text);
        assert_eq!((subjects.text(pinned), texts_bytes), ("pinned", 0));
        assert!(!subjects.is(ids[9], format!("{long}.9").as_bytes()));
    }
}

#[test]
fn subjects_of_one_hash_are_told_apart() {
    let mut subjects = Subjects::new(HashSeed::new(1), Quota::new(16, 1 << 20));
    let ids = ["a", "b"].map(|text| Some(subjects.insert(subject_of(text), 7, false)));
    assert_eq!([b"a", b"b", b"c"].map(|text| subjects.find(7, text)), [ids[0], ids[1], None]);
}

#[test]
fn accounts_together_have_twice_what_one_may_and_leave_room_for_another() {
    let (quota, mut router) = (Quota::new(1000, 100_000), Router::new(HashSeed::new(1)));
    for number in 0..100 {
        let everything = Pattern::new(b">").expect("pattern");
        router.subscribe(everything, None, Target { subscription: number, slot: number });
    }
    let mut all: Vec<Subjects> =
        (0..20).map(|_| Subjects::new(HashSeed::new(1), Rc::clone(&quota))).collect();
    let mut other = all.pop().expect("twenty");
    for number in 0..2000 {
        for subjects in &mut all {
            let id = subjects.resolve(subject_of(&format!("s.{number}")));
            assert_eq!(subjects.match_set(id, &router).2.plain.len(), 100);
        }
    }
    assert!(matches!(quota.taken(), (1800..2000, 150_000..200_000)), "{:?}", quota.taken());
    (0..40).for_each(|number| assert_ne!(other.resolve(subject_of(&format!("s.{number}"))), SCRATCH));
    assert_eq!(other.len(), 40);
    let pinned = (0..2000).filter_map(|number| other.pin(subject_of(&format!("s.{number}"))));
    assert_eq!(pinned.count(), 1000, "unpinned subjects do not use the pin quota");
    other.into_parts().for_each(drop);
    for subjects in &mut all {
        (0..2).for_each(|_| whole_round(subjects));
        assert!(subjects.bytes() < 64, "{}", subjects.bytes());
    }
    assert_eq!(quota.taken(), (0, 0));
}

#[test]
fn pins_of_others_take_no_place_of_subjects_that_are_only_used() {
    let quota = Quota::new(1000, 100_000);
    let mut all: Vec<Subjects> = (0..9).map(|_| Subjects::new(HashSeed::new(1), Rc::clone(&quota))).collect();
    let mut other = all.pop().expect("nine");
    let mut pinned = 0;
    for subjects in &mut all {
        pinned += (0..1000).filter_map(|number| subjects.pin(subject_of(&format!("s.{number}")))).count();
    }
    assert!((1900..=2000 + 8 * 8).contains(&pinned), "{pinned}");
    (0..1000).for_each(|number| assert_ne!(other.resolve(subject_of(&format!("s.{number}"))), SCRATCH));
    assert_eq!(other.len(), 1000);
    all.into_iter().flat_map(Subjects::into_parts).for_each(drop);
    assert_eq!(quota.pinned.get(), 0);
}

#[test]
fn a_new_route_makes_few_others_be_forgotten_whatever_other_accounts_took_meanwhile() {
    let (quota, mut router) = (Quota::new(10_000, 100_000), Router::new(HashSeed::new(1)));
    for number in 0..10 {
        let everything = Pattern::new(b">").expect("pattern");
        router.subscribe(everything, None, Target { subscription: number, slot: number });
    }
    let match_set = |subjects: &mut Subjects, number: usize| {
        let id = subjects.resolve(subject_of(&format!("s.{number}")));
        subjects.match_set(id, &router);
    };
    let mut all = [(); 4].map(|()| Subjects::new(HashSeed::new(1), Rc::clone(&quota)));
    all.iter_mut().for_each(|subjects| (0..2000).for_each(|number| match_set(subjects, number)));
    let before = all[0].heavy.len();
    match_set(&mut all[0], 2000);
    assert_eq!(all[0].heavy.len(), before - 1);
}

#[test]
fn pinned_subjects_leave_a_share_of_the_cache_to_other_publishers() {
    let mut subjects = Subjects::new(HashSeed::new(1), Quota::new(1000, 1 << 20));
    let router = Router::new(HashSeed::new(1));
    for round in 0..3 {
        let pinned = (0..2000).filter_map(|number| subjects.pin(subject_of(&format!("pin.{number}"))));
        assert_eq!(pinned.count(), 1000);
        for number in 0..250 {
            let id = subjects.resolve(subject_of(&format!("other.{number}")));
            subjects.match_set(id, &router);
        }
        assert_eq!((subjects.misses, subjects.hits), (250, 250 * round));
    }
    for number in 0..5000 {
        subjects.resolve(subject_of(&format!("flood.{number}")));
    }
    assert_eq!(subjects.len(), 1250);
    subjects.check();
}
