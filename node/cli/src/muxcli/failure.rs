//! Command failures, classified by whether a retry is safe and useful.

use muxd_common::input::shown;
use std::process::ExitCode;
use tonic::{Code, Status};

/// The reason why a command failed. Each variant has its own exit code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Exit code 1: the cluster rejected the request, or a local operation failed.
    #[error("{0}")]
    Refused(String),
    /// Exit code 2: the command line is invalid.
    #[error("{0}")]
    Usage(String),
    /// Exit code 3: the request may have taken effect. Repeat the command to find out.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// Exit code 4: the request had no effect. Try again, or use another replica.
    #[error("unavailable: {0}")]
    Unavailable(String),
}

impl Failure {
    /// Converts an error, with its whole context chain, to [`Failure::Refused`].
    pub(super) fn refused(error: anyhow::Error) -> Self {
        Self::Refused(format!("{error:#}"))
    }

    /// Converts an error, with its whole context chain, to [`Failure::Usage`].
    pub(super) fn usage(error: anyhow::Error) -> Self {
        Self::Usage(format!("{error:#}"))
    }

    /// Returns the process exit code for this failure.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.number())
    }

    /// Returns [`Failure::exit_code`] as a number.
    #[must_use]
    pub fn number(&self) -> u8 {
        match self {
            Self::Refused(_) => 1,
            Self::Usage(_) => 2,
            Self::Unknown(_) => 3,
            Self::Unavailable(_) => 4,
        }
    }

    /// Classifies the error of a read-only call.
    pub(super) fn of_read(status: Status) -> Self {
        match status.code() {
            Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::Cancelled => {
                Self::Unavailable(text(&status))
            }
            _ if is_local(&status) => Self::Unavailable(text(&status)),
            _ => Self::Refused(text(&status)),
        }
    }

    /// Classifies the error of a call that changes state.
    pub(super) fn of_write(status: Status) -> Self {
        match status.code() {
            Code::Aborted | Code::DeadlineExceeded | Code::Cancelled => Self::Unknown(text(&status)),
            // The connection broke during the call, so the server may have received the request.
            _ if is_local(&status) => Self::Unknown(text(&status)),
            Code::Unavailable => Self::Unavailable(text(&status)),
            _ => Self::Refused(text(&status)),
        }
    }
}

/// Returns whether `status` comes from the client's transport rather than from the server.
fn is_local(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}

/// Returns the message of `status`, with a remedy if one is known.
pub(super) fn text(status: &Status) -> String {
    let message = status.message().trim_start_matches("outcome unknown: ").to_owned();
    let named = match status.code() {
        Code::Unauthenticated => "authentication failed: ",
        Code::Unimplemented => "this cluster does not support the call: ",
        Code::DeadlineExceeded => "timed out: ",
        _ => "",
    };
    let remedy = if is_local(status) { client_certificate_remedy(status) } else { "" };
    format!("{named}{}{remedy}", shown::line(&message))
}

/// Returns a remedy if `error` may mean that the replica refused the client certificate. In TLS 1.3 it does so after the
/// client's handshake, so the client sees either the alert or only a closed connection.
pub(super) fn client_certificate_remedy(error: &dyn std::error::Error) -> &'static str {
    // These fragments come from the error messages of rustls, hyper and the operating system.
    const CLOSED: [&str; 4] =
        ["connection closed", "connection reset", "broken pipe", "operation was canceled"];
    let causes = muxd_common::error_chain::chain(error).to_lowercase();
    if causes.contains("certificaterequired") {
        " (the replica requires a client certificate: pass --tls-client-cert and --tls-client-key)"
    } else if causes.contains("received fatal alert") {
        " (the replica refused the client certificate: pass a valid one from security.client_ca as --tls-client-cert)"
    } else if CLOSED.iter().any(|closed| causes.contains(closed)) {
        " (the connection was closed; if the cluster sets security.client_ca, check --tls-client-cert)"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_distinguish_refusal_usage_error_unknown_outcome_and_unavailability() {
        let write = |code| Failure::of_write(Status::new(code, "x")).number();
        let read = |code| Failure::of_read(Status::new(code, "x")).number();
        for refused in [
            Code::NotFound,
            Code::AlreadyExists,
            Code::FailedPrecondition,
            Code::InvalidArgument,
            Code::Unauthenticated,
            Code::OutOfRange,
            Code::Internal,
        ] {
            assert_eq!((write(refused), read(refused)), (1, 1), "{refused:?}");
        }
        assert_eq!((write(Code::Aborted), read(Code::Aborted)), (3, 4));
        assert_eq!((write(Code::DeadlineExceeded), read(Code::DeadlineExceeded)), (3, 4));
        assert_eq!((write(Code::Unavailable), read(Code::Unavailable)), (4, 4));
        assert_eq!(Failure::Usage("x".into()).number(), 2);
    }

    #[test]
    fn a_broken_connection_is_an_unknown_outcome_for_a_write_and_unavailable_for_a_read() {
        let broken = || Status::from_error(Box::new(std::io::Error::other("broken pipe")));
        assert_eq!(Failure::of_write(broken()).number(), 3);
        assert_eq!(Failure::of_read(broken()).number(), 4);
    }
}
