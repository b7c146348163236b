//! The one body of all errors, and their statuses.

use hyper::StatusCode;
use trine_protocol::{Error, ErrorCode};

use crate::http::reply::{Failure, Reply, detail_of, outcome_of, status_of};

use super::form::{Form, NUMBER, POSITIVE, Shown, TEXT, choice};
use super::json::Encoding;

/// The errors that every route may answer: status, name among the components, meaning.
pub(super) const STATUSES: &[(u16, &str, &str)] = &[
    (400, "BodyCut", "The connection ended before the end of the body."),
    (401, "WrongToken", "The token in `Authorization` is wrong."),
    (403, "NotAllowed", "The client's permissions do not allow the request, or a page of another site sent it."),
    (405, "WrongMethod", "The method is not `POST`."),
    (408, "BodyLate", "The body did not arrive in time."),
    (409, "Refused", "The request fits its schema, and the cluster refuses it; `code` says why."),
    (413, "BodyTooLarge", "The body is over its limit, or a message or value in it is over 1 MiB."),
    (421, "WrongHost", "The request came from this machine, but names another one in `Host`."),
    (422, "SchemaBroken", "The request does not fit its schema; `faults` says where."),
    (429, "QueueClosed", "The queue is full or draining; `Retry-After` says when to retry."),
    (500, "NodeFailed", "An internal error of the node; its log has details."),
    (503, "NotNow", "The node cannot serve the request now; `outcome` says whether a retry is safe."),
];

const CODES: [&str; ErrorCode::ALL.len()] = {
    let mut names = [""; ErrorCode::ALL.len()];
    let mut index = 0;
    while index < names.len() {
        names[index] = ErrorCode::ALL[index].name();
        index += 1;
    }
    names
};
pub(super) const FAILED: Form = NUMBER.about("How many results have `error`.");
/// In the result for one item of a batch.
pub(super) const ERROR: Shown<Refusal> = FAILURE.about("Present if this one failed.");

/// An error, and for a request that breaks its schema each location with the input expected there.
type Refusal = (Error, Option<Vec<(String, String)>>);

answers! {
    FAULT = Fault(at: String, detail: String) {
        *at: TEXT, "The location in the body, as a JSON pointer.";
        *detail: TEXT, "What is expected there.";
    };
    pub(super) FAILURE = Failure(error: Error, faults: Option<Vec<(String, String)>>) {
        detail: TEXT, "What went wrong, for a person." => detail_of(error);
        code: choice("ErrorCode", &CODES), "The same for a program." => error.code.name();
        outcome: choice("Outcome", &["refused", "not_done", "unknown"]),
            "`not_done`: send it again. `unknown`: it may have been executed." => outcome_of(error.code);
        hint?: TEXT, "The holder of the lock, the newer token, the current version, or a reason such as `needs_level`.";
        retry_after_ms?: POSITIVE, "When a retry makes sense.";
        *faults?: FAULT.list(), "With 422: the first locations that break the schema.";
    };
}

/// The value of [`FAILED`].
pub(super) fn failed<T>(results: &[Result<T, Error>]) -> u64 {
    results.iter().filter(|result| result.is_err()).count() as u64
}

/// The value of [`ERROR`].
pub(super) fn refusal<T>(result: &Result<T, Error>) -> Option<Refusal> {
    Some((result.as_ref().err()?.clone(), None))
}

fn status(code: ErrorCode) -> StatusCode {
    match (code, status_of(code)) {
        // Not 503: the node is well, and a load balancer must not take it out.
        (ErrorCode::QueueFull | ErrorCode::QueueDraining, _) => StatusCode::TOO_MANY_REQUESTS,
        (ErrorCode::Unauthenticated | ErrorCode::Forbidden, status) => status,
        (_, status) if status.is_client_error() => StatusCode::CONFLICT,
        (_, status) => status,
    }
}

pub(crate) fn reply(failure: Failure) -> Reply {
    let code = match failure {
        Failure::Node(error) => {
            return FAILURE.render(&(error.clone(), None), Encoding::Text).reply(status(error.code)).advising(&error);
        }
        Failure::Faults(faults) => return invalid(faults),
        Failure::Invalid(problems) => {
            return invalid(problems.into_iter().map(|problem| (String::new(), problem.msg)).collect());
        }
        Failure::TooLarge { .. } | Failure::ItemTooLarge { .. } => ErrorCode::TooLarge,
        Failure::BodyTimeout | Failure::BodyCut | Failure::SeveralHosts => ErrorCode::MalformedBody,
        Failure::ForeignPage(_) | Failure::ForeignHost(_) => ErrorCode::Forbidden,
        Failure::NotFound | Failure::MethodNotAllowed { .. } => ErrorCode::UnknownCommand,
        Failure::NoSuchKey { .. } | Failure::Redirect { .. } => ErrorCode::Internal,
    };
    failure.into_reply().coded(code)
}

pub(crate) fn invalid(faults: Vec<(String, String)>) -> Reply {
    let first = faults.first().map(|(at, what)| format!("{at} {what}")).unwrap_or_default();
    let error = Error::new(ErrorCode::InvalidArgument, first.trim_start());
    FAILURE.render(&(error, Some(faults)), Encoding::Text).reply(StatusCode::UNPROCESSABLE_ENTITY)
}
