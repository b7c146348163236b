//! No change of a queue's settings ends a hold.

use super::jobs::with_dead_letters;
use super::*;

fn hold(queue: &str, by: LimitBy, subject: &str) -> Hold {
    Hold { queue: queue.into(), by, subject: subject.into(), for_ms: 1_000 }
}

fn with_held_tenant() -> Group {
    let mut group = Group::default();
    group.declare("q", Policy { fair: true, ..Policy::default() });
    group.send_with("q", "a", EnqueueOptions { tenant: "acme".into(), ..EnqueueOptions::default() });
    group.call(hold("q", LimitBy::Tenant, "acme")).unwrap();
    group
}

#[test]
fn a_declaration_leaves_a_queue_fair_while_a_tenant_is_on_hold() {
    let mut group = with_held_tenant();
    group.declare("q", Policy { max_deliveries: 5, ..Policy::default() });
    group.pass(999);
    let policy = |group: &Group| group.state.show(group.now(), "q").policy.unwrap();
    assert_eq!((group.state.deliverable("q"), policy(&group).max_deliveries), (0, 5));

    group.pass(1);
    group.declare("q", Policy::default());
    assert_eq!((group.state.deliverable("q"), policy(&group).fair), (1, false));
}

#[test]
fn a_request_to_end_fairness_is_refused_while_a_tenant_is_on_hold() {
    let requests: [trine_protocol::Request; 2] =
        [Amend::new("q", vec![Setting::Fair(false)]).into(), Undeclare { queue: "q".into() }.into()];
    for request in requests {
        let mut group = with_held_tenant();
        let refusal = group.call(request.clone()).unwrap_err();
        assert!(refusal.code == ErrorCode::InvalidArgument && refusal.message.contains("tenant 'acme'"), "{refusal}");
        assert_eq!(group.state.deliverable("q"), 0);
        group.pass(1_000);
        group.call(request).unwrap();
    }
}

#[test]
fn the_partitions_do_not_change_during_a_hold() {
    for (partitions, name) in [(1, "q"), (2, "q#1")] {
        for (by, subject) in [(LimitBy::Queue, ""), (LimitBy::Key, "k")] {
            let mut group = with_dead_letters();
            if partitions > 1 {
                group.repartition(partitions).unwrap();
            }
            group.call(hold(name, by, subject)).unwrap();
            assert!(group.repartition(3).unwrap_err().message.contains("on hold"));
            group.pass(1_000);
            group.repartition(3).unwrap();
        }
    }
}
