//! Builds HTTP answers, and maps each error of the protocol to its HTTP status.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE,
};
use hyper::{Response, StatusCode};
use serde::Serialize;
use trine_protocol::error::Outcome;
use trine_protocol::{Error, ErrorCode};
use trine_replica::claim::Won;

use super::host::ForeignHost;
use super::memory::Memory;
use super::origin::ForeignPage;
use super::problem::Problem;
use super::unknown::Unknown;
use crate::v1;

/// The content type of every JSON answer. It states the charset because Windows PowerShell 5 otherwise assumes Latin-1.
pub(crate) const JSON: &str = "application/json; charset=utf-8";
/// `Retry-After` for an error without a retry time: electing a new leader takes about that long.
const RETRY_AFTER_SECONDS_DEFAULT: u32 = 1;

/// An answer, before it becomes a response of hyper.
#[derive(Debug)]
pub(crate) struct Reply {
    status: StatusCode,
    headers: Vec<(HeaderName, HeaderValue)>,
    body: Bytes,
    /// The length of the payloads that follow the JSON, in an answer on a call stream.
    raw_bytes: usize,
    /// Whether the body is a JSON object that may get more members.
    extensible: bool,
    effect: Effect,
}

/// The effect of the request, which matters if its answer cannot be sent.
#[derive(Debug, Default)]
pub(crate) enum Effect {
    #[default]
    None,
    /// No effect, and the body is static, so it takes no request memory.
    Shared,
    /// At most these deliveries or grants, which can be given back.
    Undoable(Option<Box<Won>>),
    /// A change that cannot be undone, perhaps with deliveries or grants that can be given back.
    Lasting(Option<Box<Won>>),
}

impl Reply {
    /// JSON with status 200.
    pub(crate) fn ok(body: &impl Serialize) -> Self {
        Self::json(StatusCode::OK, body)
    }

    /// JSON.
    ///
    /// # Panics
    /// Never for Trine's own types: their keys are strings.
    pub(crate) fn json(status: StatusCode, body: &impl Serialize) -> Self {
        let body = serde_json::to_vec(body).expect("our own answers have a JSON form");
        Self { extensible: true, ..Self::text(status, JSON, body) }
    }

    /// Any text of a content type.
    pub(crate) fn text(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Self {
        let headers = vec![(CONTENT_TYPE, HeaderValue::from_static(content_type))];
        Self { status, headers, body: body.into(), raw_bytes: 0, extensible: false, effect: Effect::None }
    }

    /// A file of the binary, which takes no memory however many clients read it.
    pub(crate) fn shared(content_type: &'static str, body: &'static [u8]) -> Self {
        Self { effect: Effect::Shared, ..Self::text(StatusCode::OK, content_type, body) }
    }

    /// No body.
    pub(crate) fn empty(status: StatusCode) -> Self {
        Self { status, headers: Vec::new(), body: Bytes::new(), raw_bytes: 0, extensible: false, effect: Effect::None }
    }

    /// Lists the names that were ignored at the end of a JSON object. Every other answer stays as it is.
    #[must_use]
    pub(crate) fn listing(self, unknown: &Unknown) -> Self {
        match unknown.members() {
            Some(members) if self.extensible => self.extended(&members),
            _ => self,
        }
    }

    /// Adds `code` and `outcome` to an error that has only `detail`.
    #[must_use]
    pub(crate) fn coded(self, code: ErrorCode) -> Self {
        self.extended(format!(r#"{{"code":"{}","outcome":"{}"}}"#, code.name(), outcome_of(code)).as_bytes())
    }

    fn extended(mut self, members: &[u8]) -> Self {
        // Both are objects with members, so the comma and the rest of the second one continue the first.
        let end = self.body.len() - 1;
        self.body = [&self.body[..end], b",", &members[1..]].concat().into();
        self
    }

    #[must_use]
    pub(crate) fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    /// Forbids caching, because the next answer differs.
    #[must_use]
    pub(crate) fn no_store(self) -> Self {
        self.header(CACHE_CONTROL, HeaderValue::from_static("no-store"))
    }

    #[must_use]
    pub(crate) fn retry_after_seconds(self, seconds: u32) -> Self {
        self.header(RETRY_AFTER, HeaderValue::from(seconds.max(1)))
    }

    /// Closes the connection after this answer, because this node cannot serve. A Kubernetes Service or a TCP balancer
    /// chooses a node only for a new connection, so a client that kept this one would never get to a healthy node.
    #[must_use]
    pub(crate) fn closing(self) -> Self {
        self.header(CONNECTION, HeaderValue::from_static("close"))
    }

    /// Adds the headers with which a client can recover from an error.
    #[must_use]
    pub(crate) fn advising(mut self, error: &Error) -> Self {
        if matches!(error.code, ErrorCode::NoLeader | ErrorCode::NotReady | ErrorCode::BusLeaseLapsed) {
            self = self.closing();
        }
        match self.status {
            // Not Basic: a browser would ask for a password, and send it for the pages of other sites too.
            StatusCode::UNAUTHORIZED => self.header(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")),
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => match error.retry_after_ms {
                0 => self.retry_after_seconds(RETRY_AFTER_SECONDS_DEFAULT),
                retry_after_ms => self.retry_after_seconds(retry_after_ms.div_ceil(1000)),
            },
            _ => self,
        }
    }

    /// Notes that the request has only acquired `won`, which is given back if the answer is not sent.
    #[must_use]
    pub(crate) fn undo_if_unsent(self, won: Option<Won>) -> Self {
        self.with_effect(Effect::Undoable(won.map(Box::new)))
    }

    #[must_use]
    pub(crate) fn with_effect(self, effect: Effect) -> Self {
        Self { effect, ..self }
    }

    /// Takes out the deliveries or grants that the answer brings to its client.
    pub(crate) fn take_won(&mut self) -> Option<Won> {
        let (Effect::Undoable(won) | Effect::Lasting(won)) = &mut self.effect else { return None };
        won.take().map(|won| *won)
    }

    /// Notes whether the request has changed something, unless the answer has its effect already.
    #[must_use]
    pub(crate) fn changing(self, changes: bool) -> Self {
        if changes && matches!(self.effect, Effect::None) {
            Self { effect: Effect::Lasting(None), ..self }
        } else {
            self
        }
    }

    /// Charges the body to `memory` until the client has read it.
    ///
    /// # Errors
    /// Those of [`Memory::keep`], or `OutcomeUnknown` if the request has changed something for good.
    pub(crate) fn within(self, memory: Memory) -> Result<Self, Error> {
        if matches!(self.effect, Effect::Shared) {
            return Ok(self);
        }
        match (memory.keep(self.body, matches!(self.effect, Effect::Undoable(_))), self.effect) {
            (Ok(body), effect) => Ok(Self { body, effect, ..self }),
            (Err(error), Effect::None | Effect::Shared | Effect::Undoable(_)) => Err(error),
            (Err(_), Effect::Lasting(_)) => {
                let what = "the request was executed, but there is no memory for its answer";
                Err(Error::new(ErrorCode::OutcomeUnknown, what))
            }
        }
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    #[must_use]
    pub(crate) fn ending_with_raw(self, raw_bytes: usize) -> Self {
        Self { raw_bytes, ..self }
    }

    /// Whether [`Self::closing`] was called.
    pub(crate) fn is_closing(&self) -> bool {
        self.headers.iter().any(|(name, value)| name == CONNECTION && value == "close")
    }

    /// The body, and the length of its JSON.
    pub(crate) fn into_body(self) -> (Bytes, usize) {
        let json_bytes = self.body.len() - self.raw_bytes;
        (self.body, json_bytes)
    }

    pub(crate) fn into_response(self) -> Response<Full<Bytes>> {
        let mut response = Response::new(Full::new(self.body));
        *response.status_mut() = self.status;
        for (name, value) in self.headers {
            response.headers_mut().insert(name, value);
        }
        response
    }
}

/// Why a request failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The body or the query does not validate.
    Invalid(Vec<Problem>),
    /// The request to a route of `v1` breaks its schema: each location, and the input expected there.
    Faults(Vec<(String, String)>),
    /// The node's error.
    Node(Error),
    /// No route has this path.
    NotFound,
    /// Main memory has no such key.
    NoSuchKey { key: String },
    /// The path exists, but not with this method.
    MethodNotAllowed { allow: String },
    /// The body is over the limit of bytes.
    TooLarge { bytes_max: usize },
    /// The data of the item at this location is over the limit of bytes.
    ItemTooLarge { at: String, bytes_max: usize },
    /// The body did not arrive in time.
    BodyTimeout,
    /// The client stopped sending the body.
    BodyCut,
    /// A browser sends this for a page of another site.
    ForeignPage(ForeignPage),
    /// The request has several `Host` headers, of which a proxy may have read another one (RFC 9112, 3.2).
    SeveralHosts,
    /// The request names another host.
    ForeignHost(ForeignHost),
    /// The leader at this address answers the request.
    Redirect { location: HeaderValue, detail: String },
}

/// The body of every error except 422. `detail` is part of the contract; the other fields say the same to programs.
#[derive(Serialize)]
struct ErrorBody<'a> {
    detail: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<&'static str>,
    /// `refused`, `not_done` (send it again) or `unknown` (it may have been executed).
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hint: Option<&'a str>,
}

#[derive(Serialize)]
struct InvalidBody<'a> {
    detail: &'a [Problem],
}

impl From<ForeignPage> for Failure {
    fn from(page: ForeignPage) -> Self {
        Self::ForeignPage(page)
    }
}

impl From<ForeignHost> for Failure {
    fn from(host: ForeignHost) -> Self {
        Self::ForeignHost(host)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Node(error)
    }
}

impl Failure {
    pub(crate) fn into_reply(self) -> Reply {
        match self {
            Self::Invalid(problems) => {
                Reply::json(StatusCode::UNPROCESSABLE_ENTITY, &InvalidBody { detail: &problems })
            }
            Self::Faults(faults) => v1::error::invalid(faults),
            Self::Node(error) => node_error(&error),
            Self::NotFound => plain(StatusCode::NOT_FOUND, "Not Found"),
            Self::NoSuchKey { key } => plain(StatusCode::NOT_FOUND, &format!("no key '{key}'")),
            Self::MethodNotAllowed { allow } => {
                let allow = HeaderValue::from_str(&allow).expect("method names are ASCII");
                plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed").header(ALLOW, allow)
            }
            Self::TooLarge { bytes_max } => {
                plain(StatusCode::PAYLOAD_TOO_LARGE, &format!("the limit is {bytes_max} bytes"))
            }
            Self::ItemTooLarge { at, bytes_max } => {
                plain(StatusCode::PAYLOAD_TOO_LARGE, &format!("{at}: the limit is {bytes_max} bytes"))
            }
            Self::BodyTimeout => plain(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time"),
            Self::BodyCut => plain(StatusCode::BAD_REQUEST, "the connection ended before the end of the body"),
            Self::SeveralHosts => plain(StatusCode::BAD_REQUEST, "the request has several Host headers: send one"),
            Self::ForeignPage(page) => plain(StatusCode::FORBIDDEN, &page.to_string()),
            Self::ForeignHost(host) => plain(StatusCode::MISDIRECTED_REQUEST, &host.to_string()),
            Self::Redirect { location, detail } => {
                plain(StatusCode::TEMPORARY_REDIRECT, &detail).header(LOCATION, location)
            }
        }
    }
}

fn plain(status: StatusCode, detail: &str) -> Reply {
    Reply::json(status, &ErrorBody { detail, code: None, outcome: None, hint: None })
}

fn node_error(error: &Error) -> Reply {
    let status = status_of(error.code);
    if status == StatusCode::UNPROCESSABLE_ENTITY {
        return Failure::Invalid(vec![Problem::refused(error.message.as_str())]).into_reply();
    }
    let reply = Reply::json(
        status,
        &ErrorBody {
            detail: detail_of(error),
            code: Some(error.code.name()),
            outcome: Some(outcome_of(error.code)),
            hint: Some(error.hint.as_str()).filter(|hint| !hint.is_empty()),
        },
    );
    reply.advising(error)
}

pub(crate) fn detail_of(error: &Error) -> &str {
    if error.message.is_empty() { error.code.meaning() } else { &error.message }
}

pub(crate) const fn outcome_of(code: ErrorCode) -> &'static str {
    match code.outcome() {
        Outcome::Refused => "refused",
        Outcome::NotDone => "not_done",
        Outcome::Unknown => "unknown",
    }
}

/// Maps each error to its status. A new error does not compile until it has one.
///
/// Temporary failures are 503, even if the outcome is unknown: `outcome` in the body tells the two apart. A REST
/// request cannot cause protocol errors such as a bad frame, so those are internal errors: 500.
pub(crate) const fn status_of(code: ErrorCode) -> StatusCode {
    use ErrorCode as E;
    match code {
        E::NotWrittenHere | E::NotColocated | E::QueuePartitioned => StatusCode::BAD_REQUEST,
        E::Unauthenticated => StatusCode::UNAUTHORIZED,
        E::LockHeldByOther | E::Forbidden => StatusCode::FORBIDDEN,
        // A stale receipt belongs to a delivery that is no longer in flight; to the caller both are the same.
        E::NotInFlight | E::StaleReceipt => StatusCode::NOT_FOUND,
        E::LockHeld | E::LockNotHeld | E::StaleToken | E::VersionMismatch => StatusCode::CONFLICT,
        E::ConditionFailed | E::NotANumber | E::StaleFill => StatusCode::CONFLICT,
        E::LockTimeout | E::Deadlock | E::WaitCancelled => StatusCode::CONFLICT,
        E::NoSuchJob | E::NoSuchSchedule | E::NoSuchQueue => StatusCode::NOT_FOUND,
        E::UniqueHeld => StatusCode::CONFLICT,
        E::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        E::InvalidArgument => StatusCode::UNPROCESSABLE_ENTITY,
        E::TooManyConnections
        | E::TooManyInFlight
        | E::Unreachable
        | E::NotLeader
        | E::NoLeader
        | E::DeadlineExceeded
        | E::Overloaded
        | E::ShuttingDown
        | E::NotReady
        | E::SessionExpired
        | E::OutcomeUnknown
        | E::QueueFull
        | E::QueueDraining
        | E::BusLeaseLapsed
        | E::StillWaiting
        | E::MainMemoryAway
        | E::OwnerAway => StatusCode::SERVICE_UNAVAILABLE,
        E::BadFrame
        | E::FrameTooLarge
        | E::UnsupportedVersion
        | E::UnknownCommand
        | E::MalformedBody
        | E::WrongCluster
        | E::LostData
        | E::Internal => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_has_a_status_and_only_unavailable_ones_are_to_be_repeated() {
        for code in ErrorCode::ALL {
            let error = Error::new(*code, "why").retry_after(1_500);
            let response = Failure::Node(error).into_reply().into_response();
            assert!(response.status().is_client_error() || response.status().is_server_error(), "{}", code.name());
            let retry = response.headers().get(RETRY_AFTER).map(|value| value.to_str().unwrap().to_owned());
            let unavailable = response.status() == StatusCode::SERVICE_UNAVAILABLE;
            assert_eq!(retry.as_deref(), unavailable.then_some("2"), "{}", code.name());
            // A request that was not executed and may be repeated must never look final.
            if code.outcome() == Outcome::NotDone {
                assert!(unavailable, "{}", code.name());
            }
        }
    }
}
