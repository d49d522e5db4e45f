use parking_lot::RwLock;
use std::sync::Arc;
use tonic::Status;

/// The extent to which a replica may participate in Raft.
///
/// A replica that lost its disk has forgotten what it acknowledged. It could vote for a leader that lacks entries which
/// were committed with its acknowledgement. A replica with an empty store therefore does not vote until it knows that
/// it never had another store, or until a leader has sent it every entry that it could have had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParticipationLevel {
    /// No participation: the replica's identity is not verified yet.
    Nothing,
    /// The replica accepts entries, but neither votes nor stands for election.
    Append,
    /// Full participation.
    Vote,
}

/// The current [`ParticipationLevel`], shared between the admission task, which sets it, and the code that checks it.
#[derive(Clone, Debug)]
pub(crate) struct ParticipationGate(Arc<RwLock<ParticipationLevel>>);

impl ParticipationGate {
    pub(crate) fn new(may: ParticipationLevel) -> Self {
        Self(Arc::new(RwLock::new(may)))
    }

    pub(crate) fn grant(&self, may: ParticipationLevel) {
        *self.0.write() = may;
    }

    pub(crate) fn get(&self) -> ParticipationLevel {
        *self.0.read()
    }

    pub(super) fn check_append(&self) -> Result<(), Status> {
        match self.get() {
            ParticipationLevel::Nothing => Err(Status::unavailable(
                "this replica has just started; it is still verifying its identity with the other replicas",
            )),
            ParticipationLevel::Append | ParticipationLevel::Vote => Ok(()),
        }
    }

    pub(super) fn check_vote(&self) -> Result<(), Status> {
        self.check_append()?;
        match self.get() {
            ParticipationLevel::Vote => Ok(()),
            ParticipationLevel::Nothing | ParticipationLevel::Append => {
                Err(Status::unavailable("this replica must catch up before it can vote"))
            }
        }
    }
}
