//! The logic of `drave mirror describe --wait` and `drave mirror promote`. The commands and the
//! simulation run it through an [`Operator`](operator::Operator).

pub mod operator;
pub mod promotion;
pub mod readiness;
