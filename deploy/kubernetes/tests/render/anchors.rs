//! The anchors that the chart's agents choose.

use fabric_kube::agent::anchors::{Candidate, Rank, Step, next_step};

/// Each word is a member: the first letter of its rank, a capital for an anchor, and with `-` if it is down.
fn settle(members: &str) -> String {
    let mut words = Vec::from_iter(members.split(' ').map(str::to_owned));
    for _ in 0..10 {
        let candidates = Vec::from_iter(words.iter().enumerate().map(|(index, word)| Candidate {
            id: index.to_string(),
            rank: match &word.to_lowercase()[..1] {
                "p" => Rank::Preferred,
                "w" => Rank::Worker,
                "d" => Rank::Draining,
                _ => Rank::Outside,
            },
            is_live: !word.ends_with('-'),
            is_anchor: word.starts_with(char::is_uppercase),
        }));
        let index = |id: &str| id.parse::<usize>().expect("an index");
        match next_step(&candidates) {
            Some(Step::Add(id)) => words[index(id)].make_ascii_uppercase(),
            Some(Step::Remove(id)) => words[index(id)].make_ascii_lowercase(),
            None => return words.join(" "),
        }
    }
    panic!("{members} does not settle");
}

#[test]
fn anchors_move_to_the_nodes_that_stay() {
    for (before, after) in [
        ("W W W p", "w w w P"),
        ("W p p p w", "w P P P w"),
        ("P P P- w", "P P P- w"),
        ("P P D", "P P D"),
        ("P P D w", "P P d W"),
        ("D D D w w w", "d d d W W W"),
        ("D D W", "d d W"),
        ("D D D", "D D D"),
        ("W W O", "W w o"),
        ("P- W W", "P- W W"),
        ("W p-", "W p-"),
        ("W", "W"),
    ] {
        assert_eq!(settle(before), after, "{before}");
    }
}

/// A Node that is being deleted may vanish at any moment, and two anchors tolerate no loss.
#[test]
fn least_stable_anchor_leaves_first() {
    for rank in [Rank::Outside, Rank::Draining] {
        let members = [Rank::Preferred, Rank::Worker, rank].map(|rank| Candidate {
            id: format!("{rank:?}"),
            rank,
            is_live: true,
            is_anchor: true,
        });
        assert_eq!(next_step(&members), Some(Step::Remove(&members[2].id)));
    }
}
