//! Histories of nodes that share one set of stored users.

use super::*;

/// Parses users like `ann off a b +get, default one`: a name, then passwords, rules, `off` and `nopass`.
fn users(text: &str) -> UserMap {
    let user = |line: &str| {
        let (mut words, mut user) = (line.split(' '), User { is_nopass: false, ..User::open() });
        let name = words.next().unwrap().to_owned();
        for word in words {
            match word {
                "off" => user.is_on = false,
                "nopass" => user.is_nopass = true,
                _ if word.starts_with(['+', '-']) => user.selectors = vec![word.to_owned()],
                _ => user.hashes.push(word.to_owned()),
            }
        }
        (name, user)
    };
    text.split(", ").filter(|line| !line.is_empty()).map(user).collect()
}

/// Runs steps like `A file: USERS` and `A flag: USERS` (a startup of node A), `set: USERS`, `delete: NAME`, `stop: NODE` and `is: USERS`.
#[track_caller]
fn run(is_shared: bool, history: &str) {
    let (mut stored, mut nodes) = (Users::default(), BTreeMap::<_, OwnUsers>::new());
    let mut stopped = BTreeSet::new();
    for step in history.split("; ") {
        let (verb, text) = step.split_once(':').unwrap();
        let (given, mut next) = (users(text.trim()), stored.clone());
        match verb.split_once(' ') {
            Some((node, kind)) => {
                let defined = Definitions {
                    users: given,
                    has_list: kind == "file",
                    fits: true,
                    ..Definitions::default()
                };
                stopped.remove(node);
                let record = nodes
                    .remove(node)
                    .map_or_else(|| Record::adopted(&defined, &stored, false), |own| own.record);
                let own = OwnUsers::new(defined, record, is_shared);
                next = own.merge(&stored, false).users;
                nodes.insert(node, own.fit(&stored, &next.clone(), &mut next, usize::MAX));
            }
            None if verb == "set" => given.into_iter().for_each(|(name, user)| next.put(&name, user)),
            None if verb == "stop" => drop(stopped.insert(text.trim())),
            None if verb == "delete" => drop(next.all.remove(text.trim())),
            None => {
                let found =
                    stored.all.clone().into_iter().map(|(name, user)| (name, User { since: 0, ..user }));
                assert_eq!(UserMap::from_iter(found), given, "at {step:?} of {history:?}");
            }
        }
        next.revision += u64::from(next != stored);
        next.note_revoked(&stored);
        stored = next;
        let running = nodes.iter_mut().filter(|(node, _)| is_shared && !stopped.contains(**node));
        running.for_each(|(_, own)| own.observe(&stored));
    }
}

#[test]
fn an_edit_changes_only_what_was_edited() {
    for history in [
        "A file: u one; set: u two; A file: u one; is: u two",
        "A file: u one; set: u two; A file: u one -keys; is: u two -keys",
        "A file: u one; set: u one off -get; A file: u two; is: u two off -get",
        "A file: u one; set: u two; A file: u one three; is: u two three",
        "A file: u one two; set: u one two three; A file: u two; is: u two three",
        "A file: u one; set: u two; A file: u three; is: u three",
        "A file: u one; set: u two; A file: u one off; is: u two off; A file: u one; is: u two",
        "A file: u one; delete: u; A file: u two -keys; is:; A file:; A file: u two; is: u two",
        "A file: u one; set: u two, v one; A file:; is: v one",
        "A file:; set: u one off; A file: u two; is: u two off",
        "A flag:; set: default nopass -flushall; A flag: default one; is: default one -flushall",
    ] {
        [false, true].into_iter().for_each(|is_shared| run(is_shared, history));
    }
}

#[test]
fn unchanged_settings_and_new_nodes_restore_nothing() {
    run(true, "A file: u one; B file: u one; A file:; B file: u one; C file: u one; C file: u one; is:");
    run(
        true,
        "A flag: default one; A flag: default two; B flag: default one; B flag: default one; is: default two",
    );
}

#[test]
fn an_edit_that_reaches_several_nodes_is_applied_once() {
    for edit in [
        "A file: u two; set: u three; B file: u two; is: u three",
        "A file: u two; set: u three; B file: u one -get; B file: u two -get; is: u three -get",
        "A file: u one, v one; delete: v; B file: u one, v one; is: u one",
        "A file:; set: u two; B file:; is: u two",
        "A file: u two; A file: u three; B file: u two; is: u three",
        "A file: u one, v one; A file: u one; B file: u one, v one; is: u one",
        "A file: u two; B file: u two; B file: u one; A file: u one; A file: u two; is: u two",
    ] {
        run(true, &format!("A file: u one; B file: u one; {edit}"));
    }
}

#[test]
fn a_node_that_was_down_restores_no_revoked_password() {
    for history in [
        "A file: u two; A file: u three; B file: u two; is: u three",
        "A file: u two; A file: u three; B file: u one; B file: u two; is: u three",
        "A file: u two; set: u three; A file: u four; B file: u three; is: u four",
        "A file: u one, v one; A file: u one; B file: u one, v one; is: u one",
        "A file: u two; A file: u three; C file: u one; C file: u two; is: u three",
        "A file: u two; A file: u three; B file: u four; is: u four",
        "A file:; A file: u one; is: u one",
        "A file: u nopass; A file: u three; B file: u nopass; is: u three",
    ] {
        run(true, &format!("A file: u one; B file: u one; stop: B; {history}"));
    }
    let start =
        "A flag: default one; B flag: default one; stop: B; A flag: default two; A flag: default three";
    run(true, &format!("{start}; B flag: default two; B flag:; B flag: default two; is: default three"));
}

#[test]
fn a_node_can_go_back_to_a_password_that_it_replaced_before_it_had_seen_it_stored() {
    let start = |own: Record, given, stored: &Users| {
        let own = OwnUsers::new(
            Definitions { users: users(given), fits: true, ..Definitions::default() },
            own,
            true,
        );
        let mut next = own.merge(stored, false).users;
        let record = own.fit(stored, &next.clone(), &mut next, usize::MAX).record;
        next.revision += 1;
        next.note_revoked(stored);
        (record, next)
    };
    let (_, by_another_node) = start(Record::default(), "default one", &Users::default());
    let adopted = Record { applied: users("default one"), ..Record::default() };
    let (record, stored) = start(adopted, "default two", &by_another_node);
    assert_eq!(stored.all[DEFAULT_USER].hashes, ["two"]);
    assert_eq!(start(record, "default one", &stored).1.all[DEFAULT_USER].hashes, ["one"]);
}

#[test]
fn before_format_4_a_node_that_has_missed_two_edits_warns_if_it_starts_with_the_first() {
    let start = |applied, given, stored: &Users| {
        let defined =
            Definitions { users: users(given), has_list: true, fits: true, ..Definitions::default() };
        OwnUsers::new(defined, Record { applied: users(applied), ..Record::default() }, true)
            .merge(stored, false)
    };
    let mut stored = Users::default();
    for (applied, given) in [("", "u one"), ("u one", "u two"), ("u two", "u three")] {
        let merged = start(applied, given, &stored);
        assert_eq!(merged.warnings, [""; 0]);
        stored = Users { revision: stored.revision + 1, ..merged.users };
    }
    for given in ["u one", "u three"] {
        let merged = start("u one", given, &stored);
        assert!(merged.users == stored && merged.warnings.is_empty(), "{given}");
    }
    // The outdated settings look like a third edit.
    let merged = start("u one", "u two", &stored);
    assert_eq!(merged.users.all, users("u two"));
    assert!(merged.warnings.concat().contains("may be revoked"), "{:?}", merged.warnings);
}

#[test]
fn a_removed_setting_takes_only_its_passwords_and_opens_no_set() {
    for (history, alone, in_set) in [
        ("A flag: default one; A flag:", "", "default one"),
        ("A file: default one; A file: default nopass", "", "default one"),
        ("A file: default off nopass; A file: default nopass", "", "default off nopass"),
        ("A file: default off; A file: default nopass", "", "default off"),
        ("A file: default off; A file:", "", "default off"),
        ("A flag: default one; set: default one -get; A flag:", "default nopass -get", "default one -get"),
        ("A flag: default one; set: default two; A flag:", "default two", "default two"),
        ("A file: default one; set: default two; A file: default nopass", "default two", "default two"),
        ("A flag: default one; set: default one two; A flag:", "default two", "default two"),
        ("A flag: default one; set: default two; A flag:; A flag: default one", "default two", "default two"),
        ("A file: u one, v one; set: v two; A flag:", "v two", "u one, v two"),
        ("A file: default off; A flag:", "default off", "default off"),
        ("A file: u one, v one; delete: v; A flag:; A file: u one, v one", "u one", "u one"),
    ] {
        run(false, &format!("{history}; is: {alone}"));
        run(true, &format!("{history}; is: {in_set}"));
    }
}

#[test]
fn a_node_that_is_given_a_password_closes_open_data() {
    run(true, "A flag: default one; set: default nopass; is:; A flag: default one; is: default one");
    run(true, "set: u one; A file: default one, v one; is: default one, u one");
    run(true, "set: u two; A file: default off, u one, v one; is: default off, u two, v one");
}

#[test]
fn settings_that_release_0_2_0_could_not_store_stay_in_effect() {
    let file = |first, last, password| {
        let lines = String::from_iter((first..=last).map(|n| format!(", u{n} {n:064}")));
        Definitions {
            users: users(&format!("default {password}{lines}")),
            has_list: true,
            lists_default: true,
            fits: true,
        }
    };
    let (mut stored, defined) = (Users { revision: 1, ..Users::default() }, file(2, 450, "two"));
    stored.load(&file(1, 100, "one"));
    let merged = |was_released| {
        OwnUsers::new(defined.clone(), Record::adopted(&defined, &stored, was_released), false)
            .merge(&stored, false)
    };
    assert!(merged(true).users.all == defined.users && merged(false).users == stored);
}

#[test]
fn a_replica_keeps_its_edits_until_its_primary_has_other_passwords() {
    let defined =
        Definitions { users: users("u one, v one"), has_list: true, fits: true, ..Definitions::default() };
    let mut before = Users::default();
    let mut own = OwnUsers::new(defined.clone(), Record::adopted(&defined, &before, false), true);
    let steps =
        [("", "u one, v one"), ("w one", "u one, v one, w one"), ("u two, v one", "u two, v one"), ("", "")];
    for (revision, (on_primary, in_effect)) in (0..).zip(steps) {
        let stored = Users { revision, all: users(on_primary), ..Users::default() };
        own.catch_up(&before, &stored, false);
        assert_eq!(own.merge(&stored, false).users.all, users(in_effect));
        before = stored;
    }
}
