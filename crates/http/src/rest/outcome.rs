//! Derives the status of a produce request from the results of its records. Many clients read
//! nothing but the status.
//!
//! Log shippers repeat a request after a 5xx status, and Vector does so without a limit. A request
//! therefore gets that status only if a retry can write a missing record. Otherwise the shipper
//! would stall, and duplicate the written records with each attempt.

use super::error::{Error, Result, code};

#[derive(Clone, Default)]
pub(super) struct Outcome {
    pub written: u64,
    may_be_written: bool,
    /// The first retriable error, or else the first.
    error: Option<Error>,
}

impl Outcome {
    pub(super) fn add<T>(&mut self, result: &Result<T>) {
        let Err(error) = result else {
            self.written += 1;
            return;
        };
        self.may_be_written |= error.may_be_written;
        let is_preferred = |kept: &Error| error.is_retriable() && !kept.is_retriable();
        if self.error.as_ref().is_none_or(is_preferred) {
            self.error = Some(error.clone());
        }
    }

    /// The error of the whole request. A request succeeds only if all its records are written.
    pub(super) fn failure(&self) -> Option<Error> {
        let error = self.error.as_ref()?;
        let has_effect = self.written > 0 || self.may_be_written;
        Some(match (has_effect, error.is_retriable()) {
            (true, true) => Error::new(code::RECORD_RETRIABLE, &error.message)
                .within("the request is incomplete, and a retry can duplicate records"),
            (true, false) => Error::new(code::UNPROCESSABLE, &error.message).within(format_args!(
                "only {} of the records were written, and a retry would duplicate them",
                self.written
            )),
            (false, true) => Error::new(code::UNAVAILABLE, &error.message),
            (false, false) if error.code == code::RECORD_REFUSED => {
                Error::new(code::UNPROCESSABLE, &error.message)
            }
            (false, false) => error.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_says_whether_a_retry_helps_and_whether_it_is_safe() {
        let refused = &Err(Error::new(code::RECORD_REFUSED, ""));
        let (late, unknown) = (&Err(Error::not_written("")), &Err(Error::unknown("")));
        let denied = &Err(Error::new(code::NOT_AUTHORIZED, ""));
        for (results, status) in [
            ([&Ok(()), denied], Some(422)),
            ([denied, denied], Some(403)),
            ([&Ok(()), &Ok(())], None),
            ([&Ok(()), refused], Some(422)),
            ([refused, refused], Some(422)),
            ([refused, late], Some(503)),
            ([&Ok(()), late], Some(500)),
            ([late, unknown], Some(500)),
            ([refused, unknown], Some(500)),
        ] {
            for order in [[0, 1], [1, 0]] {
                let mut outcome = Outcome::default();
                order.iter().for_each(|it| outcome.add(results[*it]));
                assert_eq!(outcome.failure().map(|it| it.status().as_u16()), status);
            }
        }
    }
}
