//! Checks of the table that its types cannot make.

use std::collections::BTreeMap;

use clap::{Command, builder::PossibleValue};

use super::{ROWS, table::read};

/// Every flag without a list of choices accepts one of these values.
const SAMPLES: [&str; 10] =
    ["7", "1", "7MiB", "7KiB", "17MiB", "2..3", "127.0.0.2", "http://a.example:1", "Ex", "lru"];

/// Returns what the setters store for these arguments, or `None` if a parser refuses them.
fn stored(argument: Option<String>) -> Option<String> {
    let command = Command::new("emberkeep").no_binary_name(true).args(ROWS.iter().map(|row| row.arg.clone()));
    command.try_get_matches_from(argument).ok().map(|matches| format!("{:?}", read(&matches)))
}

#[test]
fn every_flag_changes_a_setting_and_no_two_flags_have_the_same_effect() {
    let (defaults, mut effects) = (stored(None).unwrap(), BTreeMap::new());
    // The file is read before the flags are parsed.
    for row in ROWS.iter().filter(|row| row.name != "config") {
        let choices = row.arg.get_possible_values();
        let values = choices.iter().map(PossibleValue::get_name).chain(SAMPLES);
        let mut arguments =
            values.map(|value| format!("--{}={value}", row.name)).chain([format!("--{}", row.name)]);
        let effect =
            arguments.find_map(|argument| stored(Some(argument)).filter(|effect| *effect != defaults));
        let effect = effect.unwrap_or_else(|| panic!("no sample of --{} changes a setting", row.name));
        assert_eq!(effects.insert(effect, row.name), None, "--{} has the same effect", row.name);
    }
}

#[test]
fn every_validated_field_exists() {
    let defaults = stored(None).unwrap();
    for (field, _) in ROWS.iter().filter_map(|row| row.validated_as) {
        // The engine appends the unit to the name of a duration.
        assert!(defaults.contains(&format!(" {}: ", field.trim_end_matches("_ms"))), "{field}");
    }
}
