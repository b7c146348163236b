//! The errors of SQS, and which of them each error of a node becomes.

use hyper::StatusCode;
use trine_protocol::error::Outcome;
use trine_protocol::{Error, ErrorCode};

use crate::http::reply::Failure;

macro_rules! kinds {
    ($($kind:ident $status:literal $shape:literal $code:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Kind { $($kind,)* }

        impl Kind {
            pub(super) fn status(self) -> StatusCode {
                StatusCode::from_u16(match self { $(Self::$kind => $status),* }).expect("the table has only statuses")
            }

            /// Its type in the JSON protocol.
            pub(super) const fn shape(self) -> &'static str { match self { $(Self::$kind => $shape),* } }

            /// Its code in the Query protocol, by which most SDKs tell errors apart in both.
            pub(super) const fn code(self) -> &'static str { match self { $(Self::$kind => $code),* } }
        }
    };
}

// The columns are the kind, its HTTP status, its type in the JSON protocol, and its code in the Query protocol.
kinds! {
    NoQueue 400 "QueueDoesNotExist" "AWS.SimpleQueueService.NonExistentQueue";
    QueueExists 400 "QueueNameExists" "QueueAlreadyExists";
    EmptyBatch 400 "EmptyBatchRequest" "AWS.SimpleQueueService.EmptyBatchRequest";
    TooManyEntries 400 "TooManyEntriesInBatchRequest" "AWS.SimpleQueueService.TooManyEntriesInBatchRequest";
    IdsNotDistinct 400 "BatchEntryIdsNotDistinct" "AWS.SimpleQueueService.BatchEntryIdsNotDistinct";
    InvalidEntryId 400 "InvalidBatchEntryId" "AWS.SimpleQueueService.InvalidBatchEntryId";
    BatchTooLong 400 "BatchRequestTooLong" "AWS.SimpleQueueService.BatchRequestTooLong";
    Unsupported 400 "UnsupportedOperation" "AWS.SimpleQueueService.UnsupportedOperation";
    InvalidValue 400 "InvalidParameterValueException" "InvalidParameterValue";
    Missing 400 "MissingRequiredParameterException" "MissingParameter";
    AttributeName 400 "InvalidAttributeName" "InvalidAttributeName";
    AttributeValue 400 "InvalidAttributeValue" "InvalidAttributeValue";
    Contents 400 "InvalidMessageContents" "InvalidMessageContents";
    Handle 400 "ReceiptHandleIsInvalid" "ReceiptHandleIsInvalid";
    Malformed 400 "SerializationException" "MalformedInput";
    MissingAction 400 "MissingAction" "MissingAction";
    InvalidAction 400 "InvalidAction" "InvalidAction";
    UnknownOperation 404 "UnknownOperationException" "UnknownOperationException";
    NotFound 404 "ResourceNotFoundException" "ResourceNotFoundException";
    Denied 403 "AccessDeniedException" "AccessDenied";
    UnknownKey 403 "UnrecognizedClientException" "InvalidClientTokenId";
    Signature 403 "InvalidSignatureException" "SignatureDoesNotMatch";
    Incomplete 400 "IncompleteSignatureException" "IncompleteSignature";
    OverLimit 403 "OverLimit" "OverLimit";
    Timeout 408 "RequestTimeout" "RequestTimeout";
    Throttled 503 "RequestThrottled" "RequestThrottled";
    Unavailable 503 "ServiceUnavailable" "ServiceUnavailable";
    // The queue has changed since it was read. A client sees this only if that happens again and again.
    Changed 503 "ServiceUnavailable" "ServiceUnavailable";
}

/// Why an action, or one entry of a batch, has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) message: String,
}

impl Kind {
    pub(super) fn of(self, message: impl Into<String>) -> Fault {
        Fault { kind: self, message: message.into() }
    }

    /// Fails with this kind unless the condition holds.
    pub(super) fn unless(self, condition: bool, message: &str) -> Result<(), Fault> {
        if condition { Ok(()) } else { Err(self.of(message)) }
    }

    /// Whether the same request may succeed soon.
    pub(super) fn passes(self) -> bool {
        self.status().is_server_error()
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        let kind = match error.code {
            ErrorCode::NoSuchQueue | ErrorCode::QueuePartitioned => Kind::NoQueue,
            ErrorCode::VersionMismatch => Kind::Changed,
            ErrorCode::NoSuchJob => Kind::NotFound,
            ErrorCode::Forbidden => Kind::Denied,
            ErrorCode::Unauthenticated => Kind::UnknownKey,
            ErrorCode::QueueFull | ErrorCode::QueueDraining | ErrorCode::Overloaded => Kind::Throttled,
            ErrorCode::TooManyInFlight | ErrorCode::TooManyConnections => Kind::Throttled,
            ErrorCode::TooLarge if !error.hint.is_empty() => Kind::OverLimit,
            ErrorCode::WaitCancelled => Kind::Unavailable,
            code if code.outcome() == Outcome::Refused => Kind::InvalidValue,
            _ => Kind::Unavailable,
        };
        kind.of(error.message)
    }
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Node(error) => error.into(),
            Failure::TooLarge { bytes_max } => {
                Kind::InvalidValue.of(format!("a request has at most {bytes_max} bytes"))
            }
            Failure::BodyTimeout | Failure::BodyCut => Kind::Timeout.of("the body did not arrive in time"),
            Failure::ForeignPage(page) => Kind::Denied.of(page.to_string()),
            Failure::ForeignHost(host) => Kind::Denied.of(host.to_string()),
            Failure::SeveralHosts => Kind::Malformed.of("the request has several Host headers: send one"),
            _ => Kind::Malformed.of("this is no request of SQS"),
        }
    }
}
