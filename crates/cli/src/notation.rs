//! The values of `--notation` in `drave produce` and `drave consume`.

use clap::ValueEnum;
use drave_schema::Notation;

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum NotationArg {
    /// Bytes are text, and decimals and 64-bit integers are numbers
    Plain,
    /// Avro's JSON encoding, or Protobuf's JSON mapping
    Standard,
}

impl From<NotationArg> for Notation {
    fn from(arg: NotationArg) -> Notation {
        match arg {
            NotationArg::Plain => Notation::Plain,
            NotationArg::Standard => Notation::Standard,
        }
    }
}
