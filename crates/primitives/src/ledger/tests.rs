//! The arithmetic of quotas, and the refusal.

use super::*;

const MAX: usize = 1_000;

/// Adds fences for a payer until it is refused. Returns how many, and the refusal.
fn fill(ledger: &mut Ledger, used: &mut usize, payer: &Payer) -> (usize, Error) {
    let before = *used;
    loop {
        if let Err(error) = ledger.check_for(payer, Table::Fences.at(*used, MAX), 1) {
            return (*used - before, error);
        }
        ledger.add(Table::Fences, payer.identity(), 1);
        *used += 1;
    }
}

fn with(identity: &str, administers: bool, quota: Option<u64>) -> Payer {
    let shares = Vec::from_iter(quota.map(|quota| (Table::Fences as u8, quota)));
    Terms { identity: Identity::named(identity), administers, shares, fence_ttl_ms: 0 }.into()
}

#[test]
fn teams_at_their_shares_leave_room_for_the_next_team_and_for_the_administrator() {
    let (mut ledger, mut used) = (Ledger::default(), 0);
    let got = ["a", "b", "c", "d", "e"].map(|team| fill(&mut ledger, &mut used, &Payer::named(team)).0);
    assert_eq!(got, [250, 250, 200, 100, 50]);
    assert_eq!(fill(&mut ledger, &mut used, &with("greedy", false, Some(u64::MAX))).0, 50);
    let (count, error) = fill(&mut ledger, &mut used, &with("admin", true, None));
    assert_eq!(count, 100);
    assert!(error.message.starts_with("there are 1000 fences in this group, and the limit of fences"), "{error}");
}

#[test]
fn a_refusal_names_the_identity_the_table_and_the_way_out() {
    let (mut ledger, mut used) = (Ledger::default(), 0);
    let (count, error) = fill(&mut ledger, &mut used, &with("billing.eu", false, Some(700)));
    assert_eq!((count, error.code, error.hint.as_str()), (700, ErrorCode::TooLarge, "fences"));
    for part in ["'billing.eu' has 700 fences", "trine lock unfence", "shares.fences of [identity.\"billing.eu\"]"] {
        assert!(error.message.contains(part), "{error}");
    }
    let (_, error) = fill(&mut ledger, &mut used, &Payer::named("b"));
    assert!(error.message.ends_with("others have 700 of 1000"), "{error}");
}

#[test]
fn nobody_is_not_counted_and_has_the_whole_table() {
    let (mut ledger, mut used) = (Ledger::default(), 0);
    assert_eq!(fill(&mut ledger, &mut used, Payer::NOBODY).0, MAX);
    assert_eq!(ledger, Ledger::default());
}

#[test]
fn the_largest_part_may_be_that_of_nobody() {
    let mut ledger = Ledger::default();
    let a = Identity::named("a");
    ledger.add(Table::Marks, &a, 3);
    assert_eq!([ledger.largest(Table::Marks, 5), ledger.largest(Table::Marks, 7)], [a.clone(), Identity::default()]);
    ledger.remove(Table::Marks, &a, 3);
    assert_eq!(ledger, Ledger::default());
}

#[test]
fn waiting_is_advised_only_if_the_request_fits_into_an_empty_share() {
    let code = |used, more| {
        Ledger::default().check_for(&Payer::named("a"), Table::Locks.at(used, 100), more).unwrap_err().code
    };
    assert_eq!([code(90, 25), code(0, 26)], [ErrorCode::Overloaded, ErrorCode::TooLarge]);
}
