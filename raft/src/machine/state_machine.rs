//! [`StateMachine`]: the interface through which a group's committed entries are applied.

use std::any::Any;

use bytes::Bytes;

use crate::codec::FormatError;
use crate::types::RawCommand;

/// Smallest tag of a command. Smaller tags mark internal Raft entries.
pub const COMMAND_TAG_MIN: u8 = 16;

/// A command of a state machine, and its format in the log. The format is persisted, so every later
/// version must be able to read it.
pub trait Command: Sized + Send {
    /// Encodes the command as its tag, at least [`COMMAND_TAG_MIN`], and its payload.
    fn encode(self) -> (u8, Bytes);

    /// Decodes the output of [`Command::encode`]. An error stops every replica that runs this
    /// version, before it applies the entry.
    fn decode(tag: u8, payload: &Bytes) -> Result<Self, FormatError>;

    /// Whether a command with this tag may be committed despite a [`crate::VoterShortage`].
    fn is_maintenance(_tag: u8) -> bool {
        false
    }
}

/// Position and time of the entry that is being applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Index in the log.
    pub index: u64,
    /// Term in which the entry was proposed.
    pub term: u64,
    /// The proposer's clock in ms since 1970. A state machine has no other source of time.
    pub stamp: i64,
}

/// Parts of a state by their keys; `None` deletes a part.
pub type Parts = Vec<(Bytes, Option<Bytes>)>;

/// A deterministic state machine, held in memory.
///
/// Every replica applies the same entries in the same order, and must reach the same state. A state
/// machine therefore may not use a clock, randomness or I/O, and rejects a command through its
/// reply. The group stores checkpoints of the state periodically. A restart restores the newest
/// one, and reapplies the later entries.
pub trait StateMachine: Send + Sync + 'static {
    /// Commands that can be proposed.
    type Command: Command;
    /// The result of applying a command.
    type Reply: Send + Sync + 'static;

    /// Applies a command. The reply goes to the proposer if it is on this node, and is dropped
    /// otherwise. Called from async code: must not block.
    fn apply(&mut self, entry: Applied, command: Self::Command) -> Self::Reply;

    /// Skips an internal Raft entry (a blank entry or a membership change), which only consumes an
    /// index.
    fn pass(&mut self, entry: Applied);

    /// Called after each batch of applied entries, to wake waiting readers once and not per entry.
    fn applied_batch(&mut self) {}

    /// Returns the changes to the group's key space (see `Log::get`) from the entries just applied.
    /// Keys that begin with `raft/` are reserved. A crash may lose the changes together with later
    /// entries, which are then applied again.
    fn take_keys(&mut self) -> Vec<(Bytes, Option<Bytes>)> {
        Vec::new()
    }

    /// Encodes the whole state after the last applied entry, prefixed with a version.
    fn checkpoint(&self) -> Bytes;

    /// Returns the parts of the state that have changed since the last call, so that a checkpoint
    /// need not write the whole state. The first call, and the first after
    /// [`StateMachine::restore`], returns all parts, and deletions for the parts that no longer
    /// exist.
    ///
    /// Returns `None` if the state is stored as a whole. Once this method has returned parts, it
    /// must not return `None`. Only groups that purge their log after checkpoints may use parts: a
    /// replica that starts from parts gets the current state, and would miss the earlier entries.
    fn take_parts(&mut self) -> Option<Parts> {
        None
    }

    /// Replaces the state with a checkpoint from this or another replica. `index` is the last entry
    /// that the checkpoint covers.
    fn restore(&mut self, index: u64, bytes: &[u8]) -> Result<(), FormatError>;

    /// As [`StateMachine::restore`], from all parts that were stored and not deleted since.
    fn restore_parts(
        &mut self,
        _index: u64,
        _parts: Vec<(Bytes, Bytes)>,
    ) -> Result<(), FormatError> {
        let reason = "this machine is never stored in parts";
        Err(FormatError::Malformed(reason.to_owned()))
    }
}

/// A type-erased reply, so that openraft is compiled once for all state machines.
pub(crate) type AnyReply = Box<dyn Any + Send + Sync>;

/// A type-erased state machine.
pub(crate) trait AnyMachine: Send + Sync {
    /// Applies an entry. An entry without a command is an internal Raft entry.
    fn apply(
        &mut self,
        entry: Applied,
        command: Option<RawCommand>,
    ) -> Result<AnyReply, FormatError>;
    fn applied_batch(&mut self);
    fn take_keys(&mut self) -> Vec<(Bytes, Option<Bytes>)>;
    fn checkpoint(&self) -> Bytes;
    fn take_parts(&mut self) -> Option<Parts>;
    fn restore(&mut self, index: u64, bytes: &[u8]) -> Result<(), FormatError>;
    fn restore_parts(&mut self, index: u64, parts: Vec<(Bytes, Bytes)>) -> Result<(), FormatError>;
}

/// Erases the type of a state machine. [`crate::Group`] keeps the concrete type.
pub(crate) struct Erased<M>(pub(crate) M);

impl<M: StateMachine> AnyMachine for Erased<M> {
    fn apply(
        &mut self,
        entry: Applied,
        command: Option<RawCommand>,
    ) -> Result<AnyReply, FormatError> {
        let Some(raw) = command else {
            self.0.pass(entry);
            return Ok(Box::new(()));
        };
        let command = M::Command::decode(raw.tag, &raw.payload)?;
        Ok(Box::new(self.0.apply(entry, command)))
    }

    fn applied_batch(&mut self) {
        self.0.applied_batch();
    }

    fn take_keys(&mut self) -> Vec<(Bytes, Option<Bytes>)> {
        self.0.take_keys()
    }

    fn checkpoint(&self) -> Bytes {
        self.0.checkpoint()
    }

    fn take_parts(&mut self) -> Option<Parts> {
        self.0.take_parts()
    }

    fn restore(&mut self, index: u64, bytes: &[u8]) -> Result<(), FormatError> {
        self.0.restore(index, bytes)
    }

    fn restore_parts(&mut self, index: u64, parts: Vec<(Bytes, Bytes)>) -> Result<(), FormatError> {
        self.0.restore_parts(index, parts)
    }
}
