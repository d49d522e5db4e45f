//! Below feature level 15, the reason of a rejection and the cause of a failed attempt were stored as sentences. Both are now
//! enums, which follow a value that no earlier encoding has.

use crate::machine::model::payment::{Cause, Failure, FailureReason};
use crate::machine::model::reply::{Reason, Rejection, Reply};
use serde::de::{DeserializeOwned, Error as _, IntoDeserializer as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// Stands in place of the [`FailureReason`] of a failure that has a [`Cause`].
const CAUSE_FOLLOWS: u32 = 127;

/// The words by which each cause was stored. The Raft log keeps them, so never change them.
const CAUSES: [(Cause, FailureReason, &str); 13] = [
    (Cause::Unreachable, FailureReason::Refused, "the front node is unreachable"),
    (Cause::ProxyStops, FailureReason::Refused, "this proxy process is stopping"),
    (Cause::TooSlow, FailureReason::Timeout, "the front node did not answer in time"),
    (Cause::Waited, FailureReason::Refused, "the payment had to wait for its budget's share of HTLC slots"),
    (Cause::Disabled, FailureReason::Timeout, "the payment had to wait, because the front node was disabled"),
    (Cause::Restricted, FailureReason::Refused, "no route was found within the budget's share of HTLC slots"),
    (
        Cause::OtherClient,
        FailureReason::Refused,
        "another client's payment of the invoice failed on the front node",
    ),
    (Cause::Hop, FailureReason::NoRoute, "the last HTLC failed"),
    (Cause::NoRoute, FailureReason::NoRoute, "no route was found within the fee limit"),
    (Cause::CallerFee, FailureReason::NoRoute, "no route was found within the caller's fee limit"),
    (Cause::BudgetFee, FailureReason::NoRoute, "no route was found within the budget's fee limit"),
    (Cause::Cap, FailureReason::Refused, "sending.payment_max_sat"),
    (Cause::Cap, FailureReason::Refused, "sending.day_max_sat"),
];
const PATH: (&str, &str) =
    ("the receiver's blinded path ", " failed: the receiver may be offline or lack liquidity");

impl Cause {
    /// Returns the failure with this cause, in the words that earlier feature levels need.
    #[must_use]
    pub fn failure(self) -> Failure {
        let stored = CAUSES.iter().find(|(cause, ..)| *cause == self);
        let (reason, detail) = match self {
            Self::Path(key) => (FailureReason::Error, format!("{}{key:016x}{}", PATH.0, PATH.1)),
            Self::Other(reason) => (reason, String::new()),
            _ => stored
                .map(|(_, reason, words)| (*reason, (*words).to_owned()))
                .expect("each cause should have its words"),
        };
        Failure { reason, detail, cause: Some(self) }
    }
}

impl Failure {
    /// Returns the cause, which an old failure has only in its words.
    #[must_use]
    pub fn cause(&self) -> Cause {
        let Self { reason, detail, cause } = self;
        let path = || {
            u64::from_str_radix(detail.strip_prefix(PATH.0)?.strip_suffix(PATH.1)?, 16).ok().map(Cause::Path)
        };
        let stored =
            || Some(CAUSES.iter().find(|(_, own, words)| own == reason && detail.contains(words))?.0);
        cause.or_else(path).or_else(stored).unwrap_or(Cause::Other(*reason))
    }
}

impl Reply {
    pub(crate) fn with_sentence(mut self) -> Self {
        use Rejection::{Htlc, InUse, Invalid, LimitReached, WrongPreimage};
        if let Self::Rejected(
            Htlc(_, why) | InUse(why) | Invalid(why) | LimitReached(why) | WrongPreimage(why),
        ) = &mut self
        {
            *why = Reason::Sentence(why.to_string());
        }
        self
    }
}

/// A [`Reason`] as its variant and values.
#[derive(Serialize, Deserialize)]
struct Coded(#[serde(with = "Reason")] Reason);

impl Serialize for Reason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Sentence(sentence) if !sentence.is_empty() => sentence.serialize(serializer),
            coded => ("", Coded(coded.clone())).serialize(serializer),
        }
    }
}

impl Serialize for Failure {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.cause {
            None => (self.reason, &self.detail).serialize(serializer),
            Some(cause) => (CAUSE_FOLLOWS, (cause, self.reason), &self.detail).serialize(serializer),
        }
    }
}

fn next<'de, T: DeserializeOwned, A: SeqAccess<'de>>(values: &mut A) -> Result<T, A::Error> {
    values.next_element()?.ok_or_else(|| A::Error::missing_field("value"))
}

/// Implements the decoding of up to three values, of which the first says how many follow.
macro_rules! deserialize_values {
    ($kind:ident, |$values:ident| $read:expr) => {
        impl<'de> Deserialize<'de> for $kind {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Values;
                impl<'de> Visitor<'de> for Values {
                    type Value = $kind;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        f.write_str(stringify!($kind))
                    }

                    fn visit_seq<A: SeqAccess<'de>>(self, mut $values: A) -> Result<$kind, A::Error> {
                        $read
                    }
                }
                deserializer.deserialize_tuple(3, Values)
            }
        }
    };
}

deserialize_values!(Reason, |values| {
    let sentence: String = next(&mut values)?;
    if sentence.is_empty() {
        next(&mut values).map(|Coded(reason)| reason)
    } else {
        Ok(Reason::Sentence(sentence))
    }
});

deserialize_values!(Failure, |values| {
    let (cause, reason) = match next(&mut values)? {
        CAUSE_FOLLOWS => next(&mut values).map(|(cause, reason)| (Some(cause), reason))?,
        variant => (None, FailureReason::deserialize(variant.into_deserializer())?),
    };
    Ok(Failure { reason, detail: next(&mut values)?, cause })
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::stored::layout::{decode, encode};

    #[test]
    fn every_cause_survives_the_log_as_an_enum_and_in_words() {
        let others = [Cause::Path(2), Cause::Other(FailureReason::Fenced)];
        for cause in CAUSES.map(|(cause, ..)| cause).into_iter().chain(others) {
            let coded = Failure { detail: "the last HTLC failed".into(), ..cause.failure() };
            let old = Failure { cause: None, ..cause.failure() };
            assert_eq!(encode(&old), encode(&(old.reason, &old.detail)));
            for failure in [coded, old] {
                let (read, after): (Failure, u8) = decode(&encode(&(&failure, 7_u8))).unwrap();
                assert_eq!((read.cause(), read, after), (cause, failure, 7));
            }
        }
    }

    #[test]
    fn a_reason_survives_the_log_as_an_enum_and_in_words() {
        let coded = Reply::Rejected(Rejection::Invalid(Reason::LevelIsHigher(15)));
        let old = coded.clone().with_sentence();
        assert_eq!(encode(&old), encode(&(6_u8, 9_u8, "the cluster is at feature level 15")));
        assert_eq!(encode(&coded).len(), 5);
        for reply in [coded, old] {
            assert_eq!(decode(&encode(&(&reply, 7_u8))), Ok((reply, 7_u8)));
        }
    }
}
