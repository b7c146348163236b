//! Calls that travel as one batch: which join, and what each caller gets.

use futures_util::FutureExt;
use futures_util::future::join_all;
use trine_protocol::client::Client;
use trine_protocol::limits::{ENQUEUE_BATCH_BYTES_MAX, VALUE_BYTES_MAX};
use trine_protocol::queue::{
    AckWhich, Acked, AckedAndDequeued, AckedBatch, Dequeue, Dequeued, Enqueue, Enqueued, EnqueuedBatch, Header,
    JobSent, MatchedMessage, Receipt, RefusedMessages, Submit, Submitted,
};
use trine_protocol::{Command, Error, ErrorCode, Reason, Request, Response};

use super::server::{Incoming, Manner, Server, config};

/// A client whose session is open.
async fn start() -> (Server, Client) {
    let mut server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let (opened, ()) = tokio::join!(client.enqueue("q", "opens"), async { server.next().await.answer(enqueued(1)) });
    opened.unwrap();
    (server, client)
}

fn enqueued(id: u64) -> Response {
    Response::Enqueue(Enqueued { id, ..Enqueued::default() })
}

fn stored(first_id: u64, refused: Vec<RefusedMessages>) -> Response {
    Response::EnqueueBatch(EnqueuedBatch { first_id, refused, ..EnqueuedBatch::default() })
}

fn refusal(place: u32, code: ErrorCode) -> Vec<RefusedMessages> {
    vec![RefusedMessages { place, count: 1, error: Error::new(code, "as the test says") }]
}

/// The command, and the first byte of each body in it.
fn says(incoming: &Incoming) -> (Command, String) {
    let bodies = match &incoming.request {
        Request::Enqueue(enqueue) => vec![&enqueue.body],
        Request::EnqueueBatch(batch) => batch.messages.iter().map(|message| &message.body).collect(),
        _ => Vec::new(),
    };
    (incoming.request.command(), bodies.iter().map(|body| char::from(body[0])).collect())
}

async fn expect(server: &mut Server, command: Command, bodies: &str) -> Incoming {
    let incoming = server.next().await;
    assert_eq!(says(&incoming), (command, bodies.to_owned()));
    incoming
}

/// Starts an enqueue for each letter at once.
async fn send(client: &Client, letters: &str) -> Vec<Result<u64, ErrorCode>> {
    let results = join_all(letters.bytes().map(|letter| client.enqueue("q", vec![letter]))).await;
    results.into_iter().map(|result| result.map(|enqueued| enqueued.id).map_err(|error| error.code)).collect()
}

#[tokio::test]
async fn enqueues_that_start_together_are_one_batch_with_an_answer_for_each() {
    let (mut server, client) = start().await;
    let (results, ()) = tokio::join!(send(&client, "abcd"), async {
        // The batch does not wait for the answer of the first call.
        let first = expect(&mut server, Command::Enqueue, "a").await;
        let matched =
            vec![MatchedMessage { place: 2, submitted: Submitted { id: 1, duplicate: true, ..Submitted::default() } }];
        let answer =
            EnqueuedBatch { first_id: 3, matched, refused: refusal(1, ErrorCode::QueuePartitioned), reached: None };
        expect(&mut server, Command::EnqueueBatch, "bcd").await.answer(Response::EnqueueBatch(answer));
        first.answer(enqueued(2));
    });
    assert_eq!(results, [Ok(2), Ok(3), Err(ErrorCode::QueuePartitioned), Ok(1)]);
}

#[tokio::test]
async fn a_call_of_another_kind_does_not_overtake_the_batch() {
    let (mut server, client) = start().await;
    let (before, taken, after, ()) = tokio::join!(
        biased;
        send(&client, "abc"),
        client.dequeue("q", 0, 1),
        send(&client, "de"),
        async {
            expect(&mut server, Command::Enqueue, "a").await.answer(enqueued(2));
            expect(&mut server, Command::EnqueueBatch, "bc").await.answer(stored(3, Vec::new()));
            expect(&mut server, Command::Dequeue, "").await.answer(Response::Dequeue(Dequeued { deliveries: Vec::new() }));
            expect(&mut server, Command::EnqueueBatch, "de").await.answer(stored(6, Vec::new()));
        }
    );
    assert_eq!((before, taken.is_ok(), after), (vec![Ok(2), Ok(3), Ok(4)], true, vec![Ok(6), Ok(7)]));
}

#[tokio::test]
async fn a_batch_is_repeated_under_its_sequence_and_a_refused_message_under_a_new_one() {
    let (mut server, client) = start().await;
    let (results, ()) = tokio::join!(send(&client, "abc"), async {
        expect(&mut server, Command::Enqueue, "a").await.answer(enqueued(2));
        let first = expect(&mut server, Command::EnqueueBatch, "bc").await;
        let sequence = first.header.sequence;
        first.fail(ErrorCode::OutcomeUnknown);
        let again = expect(&mut server, Command::EnqueueBatch, "bc").await;
        assert_eq!(again.header.sequence, sequence);
        again.answer(stored(3, refusal(1, ErrorCode::QueueFull)));
        let alone = expect(&mut server, Command::Enqueue, "c").await;
        assert!(alone.header.sequence > sequence);
        alone.answer(enqueued(9));
    });
    assert_eq!(results, [Ok(2), Ok(3), Ok(9)]);
}

#[tokio::test]
async fn a_refused_message_is_not_repeated_behind_a_later_one() {
    let (mut server, client) = start().await;
    let (results, ()) = tokio::join!(send(&client, "abc"), async {
        expect(&mut server, Command::Enqueue, "a").await.answer(enqueued(2));
        expect(&mut server, Command::EnqueueBatch, "bc").await.answer(stored(3, refusal(0, ErrorCode::QueueFull)));
    });
    assert_eq!(results, [Ok(2), Err(ErrorCode::QueueFull), Ok(4)]);
}

#[tokio::test]
async fn a_caller_that_gives_up_leaves_the_batch_to_the_others() {
    let (mut server, client) = start().await;
    let mut first = Box::pin(send(&client, "a"));
    assert!((&mut first).now_or_never().is_none());
    assert!(send(&client, "b").now_or_never().is_none(), "it opens the batch, and is dropped");
    let (first, last, ()) = tokio::join!(first, send(&client, "c"), async {
        expect(&mut server, Command::Enqueue, "a").await.answer(enqueued(2));
        expect(&mut server, Command::EnqueueBatch, "bc").await.answer(stored(3, Vec::new()));
    });
    assert_eq!((first, last), (vec![Ok(2)], vec![Ok(4)]));
}

#[tokio::test]
async fn a_batch_without_callers_is_sent_once_and_frees_its_sequence() {
    let (mut server, client) = start().await;
    assert!(send(&client, "abc").now_or_never().is_none());
    expect(&mut server, Command::Enqueue, "a").await.fail(ErrorCode::NotReady);
    expect(&mut server, Command::EnqueueBatch, "bc").await.fail(ErrorCode::NotReady);
    let (results, ()) = tokio::join!(send(&client, "d"), async {
        let next = expect(&mut server, Command::Enqueue, "d").await;
        assert_eq!(next.header.acked_below, next.header.sequence);
        next.answer(enqueued(2));
    });
    assert_eq!(results, [Ok(2)]);
}

#[tokio::test]
async fn acknowledgements_join_and_keep_their_own_errors() {
    let (mut server, client) = start().await;
    let acks = join_all((1..=3).map(|id| client.ack("q", AckWhich::Receipt { id, token: 9 })));
    let (results, ()) = tokio::join!(acks, async {
        expect(&mut server, Command::Ack, "").await.answer(Response::Ack(Acked { id: 1 }));
        let refused = refusal(0, ErrorCode::StaleReceipt);
        expect(&mut server, Command::AckBatch, "").await.answer(Response::AckBatch(AckedBatch { refused }));
    });
    let stale = Error::new(ErrorCode::StaleReceipt, "as the test says");
    assert_eq!(results, [Ok(Acked { id: 1 }), Err(stale), Ok(Acked { id: 3 })]);
}

#[tokio::test]
async fn many_messages_are_divided_by_queue_and_size_and_an_invalid_one_fails_alone() {
    let (mut server, client) = start().await;
    let message = |queue: &str, letter: u8, bytes| Enqueue {
        queue: queue.into(),
        body: vec![letter; bytes].into(),
        ..Enqueue::default()
    };
    let large = ENQUEUE_BATCH_BYTES_MAX / 2 + 1;
    let sizes = [("q", 1), ("q", large), ("q", large), ("q", VALUE_BYTES_MAX + 1), ("r", 1), ("r", 1)];
    let messages = (b'a'..).zip(sizes).map(|(letter, (queue, bytes))| message(queue, letter, bytes)).collect();
    let (results, ()) = tokio::join!(client.enqueue_many(messages), async {
        for (first_id, bodies) in [(2, "ab"), (4, "c"), (5, "ef")] {
            expect(&mut server, Command::EnqueueBatch, bodies).await.answer(stored(first_id, Vec::new()));
        }
    });
    let ids: Vec<_> = results.into_iter().map(|result| result.map(|it| it.id).map_err(|error| error.code)).collect();
    assert_eq!(ids, [Ok(2), Ok(3), Ok(4), Err(ErrorCode::TooLarge), Ok(5), Ok(6)]);
}

#[tokio::test]
async fn an_old_node_and_a_low_level_give_one_error_and_nothing_else_is_sent() {
    let low_level = Error::new(ErrorCode::InvalidArgument, "in any words").with_reason(Reason::NeedsLevel);
    for refusal in [low_level, Error::new(ErrorCode::UnknownCommand, "no such command")] {
        let (mut server, client) = start().await;
        let message = |body: &'static str| Enqueue { queue: "q".into(), body: body.into(), ..Enqueue::default() };
        let (results, ()) = tokio::join!(client.enqueue_many(vec![message("a"), message("b")]), async {
            expect(&mut server, Command::EnqueueBatch, "ab").await.error(refusal);
        });
        let advice = "EnqueueBatch needs feature level 6: upgrade the nodes first, then run `trine cluster upgrade`";
        let error = Error::new(ErrorCode::InvalidArgument, advice).with_reason(Reason::NeedsLevel);
        assert_eq!(results, [Err(error.clone()), Err(error)]);
    }
}

#[tokio::test]
async fn a_plain_job_is_an_enqueue_and_any_other_a_send_job() {
    let (mut server, client) = start().await;
    let plain = Submit::new(Enqueue { queue: "q".into(), body: "a".into(), ..Enqueue::default() });
    let with_header = Submit { headers: vec![Header::new("name", "value")], ..plain.clone() };
    let kept = Submit { keep_ms: 1_000, ..plain.clone() };
    let job_sent = Response::SendJob(JobSent::new(Submitted { id: 2, ..Submitted::default() }));
    for (job, answer) in [(plain, enqueued(2)), (with_header, job_sent.clone()), (kept, job_sent)] {
        let (sent, ()) = tokio::join!(client.submit(job), async {
            let incoming = server.next().await;
            assert_eq!(incoming.request.command(), answer.command());
            incoming.answer(answer);
        });
        assert_eq!(sent.unwrap().submitted.id, 2);
    }
}

#[tokio::test]
async fn acknowledging_and_taking_is_one_step() {
    let receipts = [1, 2].map(|id| Receipt { id, token: 9 });
    let dequeue = Dequeue { queue: "q".into(), ..Dequeue::default() };
    let deliveries = vec![trine_protocol::queue::Delivery::default()];
    let (mut server, client) = start().await;
    let (done, ()) = tokio::join!(client.ack_and_dequeue(&receipts, dequeue), async {
        let acked = AckedBatch { refused: refusal(1, ErrorCode::NotInFlight) };
        server.next().await.answer(Response::AckAndDequeue(AckedAndDequeued { acked, deliveries: deliveries.clone() }));
    });
    let (results, taken) = done.unwrap();
    let codes: Vec<_> = results.into_iter().map(|result| result.map_err(|error| error.code)).collect();
    assert_eq!((codes, taken), (vec![Ok(()), Err(ErrorCode::NotInFlight)], deliveries));
}
