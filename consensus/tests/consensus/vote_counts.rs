//! What follows from the voters that a leader has heard.

use mgmt_consensus::autopilot::{CountedVoter, VoteCount};

/// Each word is a set, and each letter a voter. Capitals are not heard.
fn count(sets: &str) -> VoteCount {
    let voter = |letter: char| CountedVoter { host: letter.to_lowercase().collect(), is_heard: letter.is_lowercase() };
    VoteCount { sets: sets.split_whitespace().map(|set| set.chars().map(voter).collect()).collect() }
}

#[test]
fn the_weakest_set_says_how_many_may_fail() {
    for (sets, expected) in
        [("a", Some(0)), ("abc", Some(1)), ("abC", Some(0)), ("aBC", None), ("abcDE abc", Some(0)), ("", None)]
    {
        assert_eq!(count(sets).may_fail(), expected, "{sets}");
    }
}

#[test]
fn a_reboot_waits_only_while_another_master_is_away_and_its_vote_is_needed() {
    for (sets, going_down, awaited) in [
        ("a", "b", ""),
        ("abc", "", ""),
        ("abC", "", "c"),
        ("abc", "b", "b"),
        ("abc", "x", ""),
        ("bcD", "", ""),
        ("abcdE", "", ""),
        ("abcdE", "b", "be"),
    ] {
        assert_eq!(String::from_iter(count(sets).awaited_by("a", &[going_down.to_owned()])), awaited, "{sets}");
    }
}
