//! How messages grow: a reader skips additional fields at the end. If fields at the end are missing, they take their
//! defaults; without a default that is an error.

use bytes::Bytes;
use trine_protocol::command::LEVEL_MAX;
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::queue::{
    ApplyTransfer, BatchMessage, Enqueue, EnqueueBatch, EnqueueOptions, JobTask, Publish, PutSchedule,
    PutScheduleWithin, Schedule, SendJob, Submit, SubmitFenced, Transact,
};
use trine_protocol::{ErrorCode, Push, Request};

use super::pieces::{elements, end, with_elements};
use super::samples::{self, Sample};
use super::schema;

/// Where the arrays in the body start: that of the header, if there is one, and that of the message.
fn arrays(frame: &Frame) -> Vec<usize> {
    match frame.kind {
        // A feature level may stand before them.
        Kind::Request => elements(&frame.body, 0).iter().rev().take(2).rev().map(|range| range.start).collect(),
        Kind::Push if Push::ALL.iter().any(|(code, ..)| *code == frame.command) => vec![0],
        Kind::Push | Kind::Ping | Kind::Pong | Kind::Peer => vec![],
        _ => vec![0],
    }
}

/// How many of the message's first `fields` fields have defaults at their end, as the contract says.
fn defaults(frame: &Frame, fields: usize) -> usize {
    schema::fields_in(frame).unwrap()[..fields].iter().rev().take_while(|field| field.default.is_some()).count()
}

fn read(sample: &Sample, body: Vec<u8>) -> Result<String, trine_protocol::Error> {
    samples::read_body(&Frame { body: Bytes::from(body), ..sample.frame.clone() })
}

#[test]
fn a_field_more_at_the_end_is_skipped() {
    let extras: [(&[u8], usize); 4] = [
        (b"\xc0", 1),
        (b"\xcf\x01\x02\x03\x04\x05\x06\x07\x08", 1),
        (b"\x82\xa1a\x92\x01\x02\xa1b\xc4\x01x", 1),
        (b"\x01\xa1z", 2),
    ];
    let mut tried = 0;
    for sample in samples::all() {
        let body = &sample.frame.body;
        let (arrays, known) = (arrays(&sample.frame), schema::fields_in(&sample.frame).map_or(0, <[_]>::len));
        // The next value would be read as the field that the message leaves out.
        let leaves_out = |at: &usize| arrays.last() == Some(at) && elements(body, *at).len() < known;
        for at in arrays.iter().copied().filter(|at| !leaves_out(at)) {
            for (extra, more) in extras {
                // A header leaves out `opens` and `is_probe` while they have their defaults, and an error its reason while that is empty.
                let is_header = sample.frame.kind == Kind::Request && arrays.first() == Some(&at);
                let omitted: &[u8] = match sample.frame.kind {
                    Kind::Error | Kind::Goodbye => b"\xa0",
                    _ if is_header => b"\0\xc2",
                    _ => &[],
                };
                let longer =
                    with_elements(body, at, elements(body, at).len(), omitted.len() + more, &[omitted, extra].concat());
                assert_eq!(read(&sample, longer).unwrap(), sample.says, "{} with {extra:x?}", sample.name);
                tried += 1;
            }
        }
    }
    assert!(tried > 150, "only {tried} bodies were tried");
}

#[test]
fn a_field_less_at_the_end_takes_its_default_or_is_an_error() {
    for sample in samples::all() {
        let Some(at) = arrays(&sample.frame).last().copied() else { continue };
        let body = &sample.frame.body;
        let fields = elements(body, at).len();
        for missing in 1..=fields {
            let result = read(&sample, with_elements(body, at, fields - missing, 0, b""));
            match missing <= defaults(&sample.frame, fields) {
                true => assert!(result.is_ok(), "{} without {missing}: {result:?}", sample.name),
                false => assert_eq!(result.unwrap_err().code, ErrorCode::MalformedBody, "{}", sample.name),
            }
        }
    }
}

#[test]
fn a_missing_field_is_zero_or_empty() {
    let shortened = |name: &str, missing: usize| {
        let sample = samples::all().into_iter().find(|sample| sample.name == name).expect("a sample of that name");
        let at = arrays(&sample.frame).last().copied().expect("a message");
        let fields = elements(&sample.frame.body, at).len();
        read(&sample, with_elements(&sample.frame.body, at, fields - missing, 0, b"")).unwrap()
    };
    for (name, missing, says) in [
        ("dequeue", 3, "visibility_ms: 30000, count_max: 0, wait_ms: 0, consumer: \"\""),
        ("dequeue", 4, "visibility_ms: 0, count_max: 0, wait_ms: 0"),
        ("dequeue: everything", 1, "wait_ms: 20000, consumer: \"\""),
        ("enqueue: everything", 1, "options: None"),
        ("enqueue: everything", 2, "if_token: None, options: None"),
        ("answer to enqueue", 1, "duplicate: false, reached: None"),
        ("answer to enqueue, a duplicate", 2, "duplicate: false, reached: None"),
        ("nack: everything", 4, "delay_ms: None, reason: \"\", reject: false, if_token: None"),
        ("ack many: everything", 1, "if_token: None"),
        ("extend", 1, "visibility_ms: 0"),
        ("purge", 1, "state: None"),
        ("redrive", 3, "filter: None, count_max: 0, per_second: 0"),
        ("peek", 2, "after: 0, count_max: 0"),
        ("list queues", 1, "after: \"\""),
        ("explain queue: a message", 1, "about: Queue"),
        ("hand off", 3, "ack: None, enqueue: None, lock: None"),
        ("subscribe", 1, "visibility_ms: 0"),
        ("push: end of a subscription", 1, "deliveries: [], error: None"),
        ("release", 3, "token: 0"),
        ("acquire", 7, "mode: Exclusive, wait_ms: 0, also: [], reenter: 0, through_session: false, delay_ms: 0"),
        ("enqueue", 2, "if_token: None, options: None"),
        ("put: everything", 2, "content_type: \"text/plain\", fill: 0, if_token: None"),
        ("put: everything", 6, "only_if: Anything, ttl_ms: 0, through: false, content_type: \"\", fill: 0"),
        ("delete: everything", 3, "only_if: Anything, through: false"),
        ("add", 2, "by: -3, through: false"),
        ("list keys", 1, "after: \"\""),
        ("answer to get", 1, "content_type: \"\""),
        ("reshape: replace", 1, "at_version: None"),
        ("error", 1, "retry_after_ms: 250, hint: \"\""),
        ("error", 2, "retry_after_ms: 0, hint: \"\""),
        ("hello of a client", 1, "credentials: b\"\""),
    ] {
        assert!(shortened(name, missing).contains(says), "{}", shortened(name, missing));
    }
}

#[test]
fn a_request_of_an_unknown_level_is_refused_before_its_fields_are_read() {
    let requests = samples::all().into_iter().filter(|sample| sample.frame.kind == Kind::Request);
    for sample in requests {
        let parts = elements(&sample.frame.body, 0);
        let header_and_message = &sample.frame.body[parts[parts.len() - 2].start..];
        let stating = |level: u32| [&[0x93, level as u8], header_and_message].concat();
        assert_eq!(read(&sample, stating(LEVEL_MAX)).unwrap(), sample.says, "{}", sample.name);
        for body in [stating(LEVEL_MAX + 1), vec![0x93, LEVEL_MAX as u8 + 1, 0x90, 0xc1]] {
            let error = read(&sample, body).unwrap_err();
            assert_eq!(error.code, ErrorCode::InvalidArgument, "{}", sample.name);
            assert!(error.message.contains(&format!("needs feature level {}", LEVEL_MAX + 1)), "{error}");
        }
    }
}

#[test]
fn a_request_has_the_level_of_the_options_inside_it() {
    let options = Some(Box::new(EnqueueOptions { task: Some(JobTask::default()), ..EnqueueOptions::default() }));
    let enqueue = Enqueue { options: options.clone(), ..Enqueue::default() };
    let job = Submit::new(enqueue.clone());
    let batch = EnqueueBatch::new("q", [BatchMessage { options: options.clone(), ..BatchMessage::new("") }]);
    let put = PutSchedule { definition: Box::new(Schedule { options, ..Schedule::default() }), ..Default::default() };
    let (mut publish, mut within) = (Publish::default(), PutScheduleWithin::default());
    publish.batch = batch.clone();
    within.put = put.clone();
    let requests: [Request; 10] = [
        Transact::enqueue(enqueue.clone(), Vec::new()).into(),
        SubmitFenced::new(job.clone(), Default::default()).into(),
        ApplyTransfer::new(0, "", Some(batch.clone())).into(),
        SendJob::new(job.clone()).into(),
        enqueue.into(),
        job.into(),
        batch.into(),
        publish.into(),
        put.into(),
        within.into(),
    ];
    for request in requests {
        assert_eq!(request.level(), 7, "{}", request.command().name());
    }
}

#[test]
fn a_request_without_its_header_or_message_is_an_error() {
    for sample in samples::all().into_iter().filter(|sample| sample.frame.kind == Kind::Request) {
        let body = &sample.frame.body;
        let parts = elements(body, 0);
        let message_only = body[parts[parts.len() - 1].start..].to_vec();
        let one_more = with_elements(body, 0, parts.len(), 1, b"\xc0");
        for wrong in [message_only, with_elements(body, 0, parts.len() - 1, 0, b""), one_more] {
            assert_eq!(end(&wrong, 0), wrong.len(), "the body must be wrong but complete");
            assert_eq!(read(&sample, wrong).unwrap_err().code, ErrorCode::MalformedBody, "{}", sample.name);
        }
    }
}
