//! The one body of all errors, and their statuses.

use hyper::StatusCode;
use trine_protocol::{Error, ErrorCode};

use crate::api::http::reply::{Failure, Reply, outcome_of, status_of};

use super::json::Json;
use super::shape::{Kind, Member, POSITIVE, Shape, list, optional, required};

/// The errors that every route may answer: status, name among the components, meaning.
pub(super) const STATUSES: &[(u16, &str, &str)] = &[
    (400, "BodyCut", "The connection ended before the end of the body."),
    (401, "WrongToken", "The token in `Authorization` is wrong."),
    (403, "NotAllowed", "The client's grants do not allow the request, or a page of another site sent it."),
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
const OUTCOME: Kind = Kind::Choice { name: "Outcome", words: &["refused", "not_done", "unknown"] };
const FAULT: Shape = Shape::new(
    "Fault",
    &[&[
        required("at", Kind::Text, "The place in the body, as a JSON pointer."),
        required("detail", Kind::Text, "What is expected there."),
    ]],
);
pub(super) const FAILURE: Shape = Shape::new(
    "Failure",
    &[&[
        required("detail", Kind::Text, "What went wrong, for a person."),
        required("code", Kind::Choice { name: "ErrorCode", words: &CODES }, "The same for a program."),
        required("outcome", OUTCOME, "`not_done`: send it again. `unknown`: it may have been executed."),
        optional("hint", Kind::Text, "The holder of the lock, the newer token or the current version."),
        optional("retry_after_ms", POSITIVE, "When a retry makes sense."),
        optional("faults", list(&Kind::Object(&FAULT)), "With 422: the first places that break the schema."),
    ]],
);
/// In the result for one item of a batch.
pub(super) const ERROR: Member = optional("error", Kind::Object(&FAILURE), "Present if this one failed.");

fn body(error: &Error) -> Json {
    Json::new()
        .text("detail", if error.message.is_empty() { error.code.meaning() } else { &error.message })
        .text("code", error.code.name())
        .text("outcome", outcome_of(error.code))
        .text_if("hint", &error.hint)
        .number_if("retry_after_ms", error.retry_after_ms)
}

/// The answer to a batch.
pub(super) fn results(results: Vec<Result<Json, Error>>) -> Reply {
    with_results(results).reply()
}

/// The same as an object that can get more members.
pub(super) fn with_results(results: Vec<Result<Json, Error>>) -> Json {
    let failed = results.iter().filter(|result| result.is_err()).count() as u64;
    let shown = |result: Result<Json, Error>| result.unwrap_or_else(|error| Json::new().object("error", body(&error)));
    Json::new().number("failed", failed).list("results", &mut results.into_iter().map(shown))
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

pub(in crate::api) fn reply(failure: Failure) -> Reply {
    let code = match &failure {
        Failure::Node(error) => return body(error).reply_with(status(error.code)).advising(error),
        Failure::Faults(faults) => return invalid(faults),
        Failure::Invalid(problems) => {
            return invalid(&problems.iter().map(|problem| (String::new(), problem.msg.clone())).collect::<Vec<_>>());
        }
        Failure::TooLarge { .. } | Failure::ItemTooLarge { .. } => ErrorCode::TooLarge,
        Failure::BodyTimeout | Failure::BodyCut | Failure::SeveralHosts => ErrorCode::MalformedBody,
        Failure::ForeignPage(_) | Failure::ForeignHost(_) => ErrorCode::Forbidden,
        Failure::NotFound | Failure::MethodNotAllowed { .. } => ErrorCode::UnknownCommand,
        Failure::NoSuchKey { .. } | Failure::Redirect { .. } => ErrorCode::Internal,
    };
    failure.into_reply().coded(code)
}

pub(in crate::api) fn invalid(faults: &[(String, String)]) -> Reply {
    let first = faults.first().map(|(at, what)| format!("{at} {what}")).unwrap_or_default();
    body(&Error::new(ErrorCode::InvalidArgument, first.trim_start()))
        .list("faults", &mut faults.iter().map(|(at, what)| Json::new().text("at", at).text("detail", what)))
        .reply_with(StatusCode::UNPROCESSABLE_ENTITY)
}
