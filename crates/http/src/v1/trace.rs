//! Passes the context of a trace on, from the headers of a request to those of its messages, as W3C Trace Context asks.

use trine_protocol::limits::{HEADERS_BYTES_MAX, HEADERS_MAX, NAME_BYTES_MAX};
use trine_protocol::queue::Header;

use super::node::Caller;

/// A node may add one header after the trace, which has a queue's name and some numbers: that of a call or of a member.
const RESERVED_BYTES: usize = NAME_BYTES_MAX + 128;
const TRACEPARENT: &str = "traceparent";
const TRACESTATE: &str = "tracestate";

/// `traceparent` and, if the request has one, `tracestate`. Empty unless the request has one valid `traceparent`.
pub(super) fn of(caller: Caller<'_>) -> Vec<Header> {
    let headers = caller.headers;
    let values = |name: &str| headers.get_all(name).iter().filter_map(|value| value.to_str().ok()).collect::<Vec<_>>();
    let parent = match values(TRACEPARENT)[..] {
        [parent] if is_valid(parent) => Header::new(TRACEPARENT, parent),
        _ => return Vec::new(),
    };
    // Several lines are one list.
    let state = values(TRACESTATE).into_iter().filter(|line| !line.is_empty()).collect::<Vec<_>>().join(",");
    [parent].into_iter().chain((!state.is_empty()).then(|| Header::new(TRACESTATE, state))).collect()
}

/// Whether it is `VERSION-TRACE-PARENT-FLAGS`. Versions after 00 may have more fields.
fn is_valid(traceparent: &str) -> bool {
    let fields: Vec<&str> = traceparent.splitn(5, '-').collect();
    let [version, trace, parent, flags, ref more @ ..] = fields[..] else { return false };
    let is_hex = |(field, digits): (&str, usize)| {
        field.len() == digits && field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    [(version, 2), (trace, 32), (parent, 16), (flags, 2)].into_iter().all(is_hex)
        && [trace, parent].iter().all(|id| id.bytes().any(|byte| byte != b'0'))
        && version != "ff"
        && (version != "00" || more.is_empty())
}

/// Adds as much of a trace as fits, unless the message has a trace of its own.
pub(super) fn add(trace: &[Header], headers: &mut Vec<Header>) {
    for header in trace {
        let bytes = Header::bytes(headers) + Header::bytes(std::slice::from_ref(header));
        let fits = headers.len() + 1 < HEADERS_MAX && bytes + RESERVED_BYTES <= HEADERS_BYTES_MAX;
        if !fits || headers.iter().any(|own| own.name == header.name) {
            return;
        }
        headers.push(header.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_well_formed_traceparent_is_valid() {
        let (trace, parent) = ("0123456789abcdef".repeat(2), "0123456789abcdef");
        assert!(is_valid(&format!("00-{trace}-{parent}-01")) && is_valid(&format!("01-{trace}-{parent}-01-more")));
        for invalid in [
            String::new(),
            "00-1-2-01".to_owned(),
            format!("ff-{trace}-{parent}-01"),
            format!("00-{trace}-{parent}-01-more"),
            format!("00-{}-{parent}-01", trace.to_uppercase()),
            format!("00-{}-{parent}-01", "0".repeat(32)),
            format!("00-{trace}-{}-01", "0".repeat(16)),
        ] {
            assert!(!is_valid(&invalid), "{invalid}");
        }
    }
}
