//! The checks of fields that the `specs!` of the requests share.

use std::fmt::Display;

use crate::cluster::{NewNode, Reshaping};
use crate::error::{Error, ErrorCode};
use crate::limits::*;
use crate::lock::{IfToken, Mode};
use crate::queue::{About, BackOff, EnqueueOptions, Header, Policy, RedriveFilter};

/// Refuses with this message unless the condition holds.
pub(crate) fn holds(condition: bool, message: &str) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(wrong(message.to_owned())) }
}

fn wrong(message: String) -> Error {
    Error::new(ErrorCode::InvalidArgument, message)
}

pub(crate) fn not_empty(field: &str, text: &str) -> Result<(), Error> {
    if text.is_empty() { Err(wrong(format!("{field} is empty"))) } else { Ok(()) }
}

pub(crate) fn at_most(field: &str, bytes: usize, bytes_max: usize) -> Result<(), Error> {
    match bytes > bytes_max {
        true => Err(Error::new(ErrorCode::TooLarge, format!("{field} has {bytes} bytes, {bytes_max} are allowed"))),
        false => Ok(()),
    }
}

pub(crate) fn in_range<N: Copy + Ord + Display>(field: &str, value: N, min: N, max: N) -> Result<(), Error> {
    match (min..=max).contains(&value) {
        true => Ok(()),
        false => Err(Error::new(ErrorCode::InvalidArgument, format!("{field} is {value}, {min} to {max} are allowed"))),
    }
}

/// Checks the length of a list.
pub(crate) fn count<T>(field: &str, list: &[T], min: usize, max: usize) -> Result<(), Error> {
    assert!(max <= LIST_MAX, "the decoder refuses {field} above {LIST_MAX} items, before its limit of {max}");
    in_range(field, list.len(), min, max)
}

pub(crate) fn name(field: &str, name: &str) -> Result<(), Error> {
    not_empty(field, name)?;
    at_most(field, name.len(), NAME_BYTES_MAX)
}

pub(crate) fn key(key: &str) -> Result<(), Error> {
    not_empty("key", key)?;
    at_most("key", key.len(), KEY_BYTES_MAX)
}

/// Checks a client's id for its copies.
pub(crate) fn copies(number: u64) -> Result<(), Error> {
    holds(number != 0, "copies is 0: choose a random number")
}

pub(crate) fn reshaping(change: &Reshaping) -> Result<(), Error> {
    match change {
        Reshaping::Promote(node) | Reshaping::Forget(node) | Reshaping::Remove { node, .. } => name("node", node),
        Reshaping::Upgrade(_) => Ok(()),
        Reshaping::Add(new) => new_node(new),
        Reshaping::Replace { node, by } => name("node", node).and_then(|()| new_node(by)),
    }
}

fn new_node(new: &NewNode) -> Result<(), Error> {
    name("node", &new.node)?;
    name("client", &new.client)?;
    name("peer", &new.peer)?;
    name("http", &new.http)
}

/// Checks the names of all locks in a request.
pub(crate) fn locks(lock: &str, also: &[String]) -> Result<(), Error> {
    name("lock", lock)?;
    count("also", also, 0, LOCKS_TOGETHER_MAX - 1)?;
    for (index, other) in also.iter().enumerate() {
        name("lock", other)?;
        if other == lock || also[..index].contains(other) {
            return Err(wrong(format!("lock '{other}' is named twice, once is allowed")));
        }
    }
    Ok(())
}

pub(crate) fn mode(mode: Mode) -> Result<(), Error> {
    let Mode::Permits { count, of } = mode else { return Ok(()) };
    in_range("of", of, 1, PERMITS_MAX)?;
    in_range("count", count, 1, of)
}

pub(crate) fn token(token: u64) -> Result<(), Error> {
    holds(token != 0, "token is 0, that of a grant is at least 1")
}

pub(crate) fn if_token(if_token: Option<&IfToken>) -> Result<(), Error> {
    let Some(grant) = if_token else { return Ok(()) };
    name("if_token.lock", &grant.lock)?;
    token(grant.token)
}

pub(crate) fn options(options: &EnqueueOptions) -> Result<(), Error> {
    in_range("priority", options.priority, 0, PRIORITY_MAX)?;
    at_most("key", options.key.len(), ORDER_KEY_BYTES_MAX)?;
    at_most("tenant", options.tenant.len(), TENANT_BYTES_MAX)?;
    at_most("dedup_id", options.dedup_id.len(), DEDUP_ID_BYTES_MAX)?;
    if let Some(task) = &options.task {
        in_range("the bytes of task.name", task.name.len() as u64, 1, crate::limits::TASK_BYTES_MAX as u64)?;
    }
    options.back_off.as_ref().map_or(Ok(()), back_off)
}

pub(crate) fn back_off(back_off: &BackOff) -> Result<(), Error> {
    match *back_off {
        BackOff::None => Ok(()),
        BackOff::Fixed { ms } => in_range("ms", ms, 0, BACK_OFF_MS_MAX),
        BackOff::Linear { step_ms, max_ms } => {
            in_range("step_ms", step_ms, 0, BACK_OFF_MS_MAX)?;
            in_range("max_ms", max_ms, 0, BACK_OFF_MS_MAX)
        }
        BackOff::Exponential { first_ms, max_ms, jitter_percent } => {
            in_range("first_ms", first_ms, 0, BACK_OFF_MS_MAX)?;
            in_range("max_ms", max_ms, 0, BACK_OFF_MS_MAX)?;
            in_range("jitter_percent", jitter_percent, 0, 100)
        }
    }
}

pub(crate) fn policy(policy: &Policy) -> Result<(), Error> {
    back_off(&policy.back_off)?;
    crate::table::Home::Policy.check_numbers(policy, &Default::default())?;
    in_range("partitions", policy.partitions, 0, PARTITIONS_MAX)?;
    count("weights", &policy.weights, 0, WEIGHTS_MAX)?;
    for (index, weight) in policy.weights.iter().enumerate() {
        at_most("tenant", weight.tenant.len(), TENANT_BYTES_MAX)?;
        in_range("weight", weight.weight, 1, WEIGHT_MAX)?;
        if policy.weights[..index].iter().any(|other| other.tenant == weight.tenant) {
            return Err(wrong(format!("tenant '{}' has two weights, one is allowed", weight.tenant)));
        }
    }
    Ok(())
}

pub(crate) fn redrive_filter(filter: &RedriveFilter) -> Result<(), Error> {
    at_most("key", filter.key.len(), ORDER_KEY_BYTES_MAX)?;
    at_most("tenant", filter.tenant.len(), TENANT_BYTES_MAX)?;
    count("ids", &filter.ids, 0, BATCH_MAX as usize)
}

pub(crate) fn about(about: &About) -> Result<(), Error> {
    let About::Consumer(consumer) = about else { return Ok(()) };
    not_empty("consumer", consumer)?;
    at_most("consumer", consumer.len(), CONSUMER_BYTES_MAX)
}

pub(crate) fn headers(headers: &[Header]) -> Result<(), Error> {
    headers_within(headers, HEADERS_BYTES_MAX)
}

pub(crate) fn headers_within(headers: &[Header], bytes_max: usize) -> Result<(), Error> {
    if headers.is_empty() {
        return Ok(());
    }
    count("the number of headers", headers, 0, HEADERS_MAX)?;
    at_most("the list of headers", Header::bytes(headers), bytes_max)?;
    for (index, Header { name, .. }) in headers.iter().enumerate() {
        not_empty("the name of a header", name)?;
        if headers[..index].iter().any(|earlier| earlier.name == *name) {
            return Err(wrong(format!("header {name:?} is given twice: each name may have one value")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::Request;
    use crate::cache::{Add, Delete, DeletePrefix, Get, GetOrFill, ListKeys, MultiGet, MultiPut, Put, WriteBack};
    use crate::lock::{Acquire, Release, Renew};
    use crate::queue::{Ack, AckWhich, Dequeue, Enqueue, Nack};

    /// The error for a request that has a text of this length.
    fn with_text(bytes: usize, make: &dyn Fn(String) -> Request) -> Option<ErrorCode> {
        make("x".repeat(bytes)).check().err().map(|error| error.code)
    }

    #[test]
    fn names_and_keys_have_a_byte_and_at_most_their_limit() {
        let fine = || "x".to_string();
        type Make<'a> = &'a dyn Fn(String) -> Request;
        let names: [Make<'_>; 9] = [
            &|queue| Enqueue { queue, ..Enqueue::default() }.into(),
            &|queue| Dequeue { queue, ..Dequeue::default() }.into(),
            &|queue| Ack { queue, which: AckWhich::Body(Bytes::new()), if_token: None }.into(),
            &|lock| Acquire { lock, client: fine(), lease_ms: 1, ..Acquire::default() }.into(),
            &|client| Acquire { lock: fine(), client, lease_ms: 1, ..Acquire::default() }.into(),
            &|lock| Release { lock, client: fine(), token: 0, ..Release::default() }.into(),
            &|client| Release { lock: fine(), client, token: 0, ..Release::default() }.into(),
            &|lock| Renew { lock, client: fine(), token: 0, lease_ms: 1, ..Renew::default() }.into(),
            &|client| Renew { lock: fine(), client, token: 0, lease_ms: 1, ..Renew::default() }.into(),
        ];
        let keys: [Make<'_>; 8] = [
            &|key| Get { key }.into(),
            &|key| Put { key, ..Put::default() }.into(),
            &|key| Delete { key, ..Delete::default() }.into(),
            &|key| Add { key, ..Add::default() }.into(),
            &|key| GetOrFill { key, lease_ms: 1 }.into(),
            &|key| MultiGet { keys: vec![fine(), key] }.into(),
            &|key| MultiPut { puts: vec![Put { key, ..Put::default() }] }.into(),
            &|key| WriteBack { key }.into(),
        ];
        let all = names.iter().map(|make| (make, NAME_BYTES_MAX)).chain(keys.iter().map(|make| (make, KEY_BYTES_MAX)));
        for (make, bytes_max) in all {
            let command = make(fine()).command();
            assert_eq!(with_text(0, make), Some(ErrorCode::InvalidArgument), "{command:?}");
            assert_eq!(with_text(1, make), None, "{command:?}");
            assert_eq!(with_text(bytes_max, make), None, "{command:?}");
            assert_eq!(with_text(bytes_max + 1, make), Some(ErrorCode::TooLarge), "{command:?}");
        }
    }

    #[test]
    fn values_have_their_limit() {
        let q = || "q".to_string();
        type Make<'a> = &'a dyn Fn(Bytes) -> Request;
        let values: [Make<'_>; 3] = [
            &|body| Enqueue { queue: q(), body, ..Enqueue::default() }.into(),
            &|body| Ack { queue: q(), which: AckWhich::Body(body), if_token: None }.into(),
            &|value| Put { key: q(), value, ..Put::default() }.into(),
        ];
        for make in values {
            let code = |bytes: usize| make(vec![0; bytes].into()).check().err().map(|error| error.code);
            assert_eq!([code(0), code(VALUE_BYTES_MAX)], [None, None]);
            assert_eq!(code(VALUE_BYTES_MAX + 1), Some(ErrorCode::TooLarge));
        }
    }

    #[test]
    fn numbers_have_their_ranges() {
        let x = || "x".to_string();
        type Make<'a> = &'a dyn Fn(u32) -> Request;
        let puts = |puts| vec![Put { key: x(), ..Put::default() }; puts as usize];
        let all = MULTI_MAX as u32;
        let numbers: [(Make<'_>, u32, u32); 8] = [
            (&|lease_ms| GetOrFill { key: x(), lease_ms }.into(), 1, FILL_MS_MAX),
            (&|keys| MultiGet { keys: vec![x(); keys.min(all + 1) as usize] }.into(), 1, all),
            (&|count| MultiPut { puts: puts(count.min(all + 1)) }.into(), 1, all),
            (&|lease_ms| Acquire { lock: x(), client: x(), lease_ms, ..Acquire::default() }.into(), 1, LEASE_MS_MAX),
            (
                &|lease_ms| Renew { lock: x(), client: x(), token: 0, lease_ms, ..Renew::default() }.into(),
                1,
                LEASE_MS_MAX,
            ),
            (&|visibility_ms| Dequeue { queue: x(), visibility_ms, ..Dequeue::default() }.into(), 0, VISIBILITY_MS_MAX),
            (&|count_max| Dequeue { queue: x(), count_max, ..Dequeue::default() }.into(), 0, BATCH_MAX),
            (&|wait_ms| Dequeue { queue: x(), wait_ms, ..Dequeue::default() }.into(), 0, WAIT_MS_MAX),
        ];
        for (make, min, max) in numbers {
            let code = |number: u32| make(number).check().err().map(|error| error.code);
            assert_eq!([code(min), code(max)], [None, None]);
            assert_eq!([code(max + 1), code(u32::MAX)], [Some(ErrorCode::InvalidArgument); 2]);
            assert!(min == 0 || code(min - 1) == Some(ErrorCode::InvalidArgument));
        }
    }

    #[test]
    fn what_a_write_says_beside_its_value_has_its_limits() {
        let put = |content: usize, ttl_ms| Put {
            key: "k".into(),
            content_type: "x".repeat(content),
            ttl_ms,
            ..Put::default()
        };
        let code = |put: Put| Request::from(put).check().err().map(|error| error.code);
        assert_eq!([code(put(CONTENT_TYPE_BYTES_MAX, TTL_MS_MAX)), code(put(0, 0))], [None, None]);
        assert_eq!(code(put(CONTENT_TYPE_BYTES_MAX + 1, 0)), Some(ErrorCode::TooLarge));
        assert_eq!(code(put(0, TTL_MS_MAX + 1)), Some(ErrorCode::InvalidArgument));
        let half = Put { key: "k".into(), value: vec![0; MULTI_BYTES_MAX / 2].into(), ..Put::default() };
        let one_more = Put { key: "k".into(), value: "x".into(), ..Put::default() };
        let multi = |puts: &[&Put]| Request::from(MultiPut { puts: puts.iter().copied().cloned().collect() }).check();
        assert_eq!(multi(&[&half, &half]), Ok(()));
        assert_eq!(multi(&[&half, &half, &one_more]).map_err(|error| error.code), Err(ErrorCode::TooLarge));
    }

    #[test]
    fn prefixes_have_their_limits() {
        let list = |prefix: usize, after: usize| {
            Request::from(ListKeys { group: 0, prefix: "x".repeat(prefix), after: "x".repeat(after) }).check()
        };
        assert_eq!([list(0, 0), list(KEY_BYTES_MAX, KEY_BYTES_MAX)], [Ok(()), Ok(())]);
        for wrong in [list(KEY_BYTES_MAX + 1, 0), list(0, KEY_BYTES_MAX + 1)] {
            assert_eq!(wrong.map_err(|error| error.code), Err(ErrorCode::TooLarge));
        }
        let delete = |bytes: usize| Request::from(DeletePrefix { prefix: "x".repeat(bytes) }).check().err();
        let code = |bytes: usize| delete(bytes).map(|error| error.code);
        assert_eq!([code(0), code(1)], [Some(ErrorCode::InvalidArgument), None], "all keys are no prefix's");
        assert_eq!([code(KEY_BYTES_MAX), code(KEY_BYTES_MAX + 1)], [None, Some(ErrorCode::TooLarge)]);
    }

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        for (reason, bytes) in [("short".to_owned(), 5), ("x".repeat(9_000), 256), ("€".repeat(9_000), 255)] {
            let mut request = Request::from(Nack { queue: "q".into(), reason: reason.clone(), ..Nack::default() });
            request.cut_notes();
            assert_eq!(request.check(), Ok(()));
            assert!(matches!(request, Request::Nack(nack) if nack.reason == reason[..bytes]));
        }
    }
}
