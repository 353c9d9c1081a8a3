//! The gRPC codes of the client's errors (feature `tonic`).
//!
//! tonic looks for a `Status` among the sources of an error, and reports `UNKNOWN` without one.
//! The codes are those of “Status codes and their use in gRPC”, and of the section “Errors” of
//! “gRPC over HTTP2”.

use crate::runtimes::tokio::outbound::connection_pool::StreamReset;
use crate::runtimes::tokio::outbound::send_error::{SendError, SendErrorKind};
use h2::Reason;
use std::error::Error;
use std::{fmt, io};
use tonic::{Code, Status};

/// The cause of an error, whose source is a status.
#[derive(Debug)]
struct CauseWithStatus {
    cause: String,
    status: Status,
}

/// The same error, in which tonic finds a code.
pub(crate) fn attach(mut error: SendError) -> SendError {
    let status = Status::new(code(&error), error.to_string());
    let cause = error.cause.to_string();
    error.cause = io::Error::new(error.cause.kind(), CauseWithStatus { cause, status });
    error
}

fn code(error: &SendError) -> Code {
    match error.kind() {
        SendErrorKind::Timeout => Code::DeadlineExceeded,
        SendErrorKind::InvalidRequest | SendErrorKind::RequestBody => Code::Internal,
        SendErrorKind::Connect | SendErrorKind::MemberEnded | SendErrorKind::NoMember => {
            Code::Unavailable
        }
        SendErrorKind::NoResponse => {
            let cause = error.cause.get_ref();
            let reset = cause.and_then(|it| it.downcast_ref::<StreamReset>());
            match reset.map(|it| it.0) {
                None => Code::Unavailable,
                Some(Reason::CANCEL) => Code::Cancelled,
                Some(Reason::ENHANCE_YOUR_CALM) => Code::ResourceExhausted,
                Some(Reason::INADEQUATE_SECURITY) => Code::PermissionDenied,
                Some(_) => Code::Internal,
            }
        }
    }
}

impl fmt::Display for CauseWithStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)
    }
}

impl Error for CauseWithStatus {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.status)
    }
}
