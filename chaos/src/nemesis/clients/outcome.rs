//! Classifies the result of a call for the linearizability history.

use crate::cluster::CallError;
use tonic::Code;

/// The effect of a call, as far as the client can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallEffect {
    /// The call succeeded.
    Done,
    /// The call was refused, because the invoice is unknown or in the wrong state.
    Refused,
    /// The call had no effect: it was never sent, or the replica returned `UNAVAILABLE` (see docs/api.md).
    Nothing,
    /// The call may have taken effect, or may still take effect.
    Unknown,
}

/// Classifies a result by the documented meaning of its status code. A transport error leaves the outcome unknown.
pub(super) fn effect<T>(result: &Result<T, CallError>) -> CallEffect {
    let error = match result {
        Ok(_) => return CallEffect::Done,
        Err(error) if error.never_sent() => return CallEffect::Nothing,
        Err(error) => error,
    };
    match error.said() {
        Some(Code::FailedPrecondition | Code::NotFound) => CallEffect::Refused,
        // With "not decided", the cluster has stored the settle request and may carry it out later.
        Some(Code::Unavailable) if error.to_string().contains("not decided") => CallEffect::Unknown,
        Some(Code::Unavailable) => CallEffect::Nothing,
        _ => CallEffect::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Status;

    #[test]
    fn only_a_status_from_the_replica_makes_the_outcome_known() {
        let effect = |status: Status| effect::<()>(&Err(status.into()));
        assert_eq!(effect(Status::failed_precondition("settled")), CallEffect::Refused);
        assert_eq!(effect(Status::unavailable("no leader")), CallEffect::Nothing);
        assert_eq!(
            effect(Status::unavailable("not decided: no height; the wish is kept")),
            CallEffect::Unknown
        );
        assert_eq!(effect(Status::aborted("outcome unknown")), CallEffect::Unknown);
        let broken = std::io::Error::new(std::io::ErrorKind::BrokenPipe, "broken");
        assert_eq!(effect(Status::from_error(Box::new(broken))), CallEffect::Unknown);
        assert_eq!(super::effect::<()>(&Err(CallError::NoAnswer("late".into()))), CallEffect::Unknown);
        assert_eq!(super::effect::<()>(&Ok(())), CallEffect::Done);
    }
}
