//! The quotas of the requests that a node keeps for one group.

use trine_primitives::ledger::Payer;

use super::*;

/// Sends an identity's request, which the leader does not answer. Returns its number for the leader, or its refusal.
fn send(follower: &mut Follower, id: u64, identity: &str, request: &Request) -> Result<u64, Error> {
    let input = Input::Request {
        id: RequestId(id),
        connection: 1,
        session: Some(SessionRef { sequence: id, ..SESSION }),
        deadline_us: follower.now.mono_us + 60_000_000,
        payer: Payer::named(identity),
        request: Box::new(request.clone()),
    };
    let mut effects = follower.replica.handle(follower.now, input);
    if let Some((_, result)) = effects.reply.pop() {
        return Err(result.expect_err("only the leader can answer it"));
    }
    let forwarded = effects.send.iter().find_map(|(_, message)| match &**message {
        GroupMessage::Forward(forward) if forward.request.command() == request.command() => Some(forward.id),
        _ => None,
    });
    Ok(forwarded.expect("it is sent to the leader"))
}

#[test]
fn an_identity_has_a_share_of_the_waits_of_a_node_and_one_of_its_other_requests() {
    let wait = Request::from(Dequeue { queue: "q".into(), wait_ms: 20_000, ..Dequeue::default() });
    let command = Request::from(Release { lock: "l".into(), ..Release::default() });
    for (table, request, other) in [("waits", &wait, &command), ("requests", &command, &wait)] {
        let mut follower = Follower::with(Timing { pending_max: 40, ..Timing::default() });
        let sent: Vec<u64> = (1..=10).map(|id| send(&mut follower, id, "a", request).expect(table)).collect();
        let error = send(&mut follower, 11, "a", request).expect_err(table);
        assert_eq!(error.code, ErrorCode::Overloaded);
        assert!(error.message.contains(&format!("raise shares.{table} of [identity.a]")), "{error}");
        send(&mut follower, 12, "b", request).expect("b has a share of its own");
        send(&mut follower, 13, "a", other).expect("the other table has room");
        assert_eq!(follower.answer(sent[0], Err(Error::new(ErrorCode::InvalidArgument, ""))).len(), 1);
        send(&mut follower, 14, "a", request).expect("an answer makes room");
        send(&mut follower, 15, "a", request).expect_err("for one request");
    }
}
