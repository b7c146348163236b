//! The copies of a client-side cache. They belong to a connection, so only a call stream has these routes.

use hyper::StatusCode;
use trine_protocol::cache::{
    CopiesDropped, CopiesGone, CopiesKept, CopiesReported, CopyGot, CopyLease, DropCopies, GetCopy, KeepCopies,
    ReportCopies,
};
use trine_protocol::limits::MULTI_MAX;

use super::cache::{ENTRY_IF_ANY, KEY, entry};
use super::common::ENCODING;
use super::form::{Form, NUMBER, range};
use super::json::Encoding;
use crate::http::reply::Reply;

const COUNT: Form = range(0, u32::MAX);

answers! {
    LEASE = CopyLease(lease: CopyLease) { group: COUNT; number: NUMBER; lease_ms: COUNT };
    NOTICE = Notice(gone: CopiesGone) { group: COUNT; notice: NUMBER; keys: KEY.list() };
}

routes! {
    /// Reads a key, and asks to keep a copy.
    reads "/v1/cache/get-copy" {
        example: r#"{"key": "user:1"}"#,
        request: GetCopyRequest(key: String) { *key: KEY; ..ENCODING },
        answer: CopyGot(copy: CopyGot) { entry?: ENTRY_IF_ANY => entry(&copy.got); lease?: LEASE },
        execute: |caller| caller.ask(GetCopy { key, copies: caller.node.copies() }).await?,
    }

    /// Renews the lease on the copies of a group.
    reads "/v1/cache/keep-copies" {
        example: r#"{"group": 0, "number": 1}"#,
        request: KeepCopiesRequest(keep: KeepCopies) { group: COUNT; number: NUMBER },
        answer: CopiesKept(kept: CopiesKept) { lease?: LEASE },
        execute: |caller| caller.ask(KeepCopies { copies: caller.node.copies(), ..keep }).await?,
    }

    /// Confirms that the copies in a notice are dropped.
    reads "/v1/cache/drop-copies" {
        example: r#"{"group": 0, "notice": 1}"#,
        request: DropCopiesRequest(dropped: DropCopies) { group: COUNT; notice: NUMBER },
        answer: CopiesDropped(_dropped: CopiesDropped) {},
        execute: |caller| caller.ask(DropCopies { copies: caller.node.copies(), ..dropped }).await?,
    }

    /// Names copies that are in use, so that a full cache keeps their values.
    reads "/v1/cache/report-copies" {
        example: r#"{"group": 0, "keys": ["user:1"], "found": 5, "missing": 0}"#,
        request: ReportCopiesRequest(report: ReportCopies) {
            group: COUNT;
            keys: KEY.list_of(0, MULTI_MAX);
            found?: COUNT;
            missing?: COUNT;
        },
        answer: CopiesReported(_reported: CopiesReported) {},
        execute: |caller| caller.ask(ReportCopies { copies: caller.node.copies(), ..report }).await?,
    }
}

/// The body of a frame that invalidates copies.
pub(crate) fn notice(gone: &CopiesGone) -> Reply {
    NOTICE.render(gone, Encoding::Text).reply(StatusCode::OK)
}
