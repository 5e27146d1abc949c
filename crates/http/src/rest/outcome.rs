//! Derives the status of a produce request from the results of its records. Many clients read
//! nothing but the status.

use super::error::{Error, Result, code};

#[derive(Clone, Default)]
pub(super) struct Outcome {
    pub written: u64,
    may_be_written: bool,
    /// Whether a valid record may be missing, also because a stream has ended before its body.
    pub is_incomplete: bool,
    /// The first retriable error, or else the first of a valid record, or else the first.
    error: Option<Error>,
}

impl Outcome {
    pub(super) fn add<T>(&mut self, result: &Result<T>) {
        let Err(error) = result else {
            self.written += 1;
            return;
        };
        self.may_be_written |= error.may_be_written;
        self.is_incomplete |= error.may_be_valid;
        let rank = |it: &Error| (it.is_retriable(), it.may_be_valid);
        if (self.error.as_ref()).is_none_or(|it| rank(error) > rank(it)) {
            self.error = Some(error.clone());
        }
    }

    /// The error of the whole request. A request succeeds only if it has a valid record, and all
    /// its valid records are written.
    pub(super) fn failure(&self) -> Option<Error> {
        let error = self.error.as_ref()?;
        let has_effect = self.written > 0 || self.may_be_written;
        Some(match (has_effect, error.is_retriable()) {
            (true, false) if !self.is_incomplete => return None,
            (true, _) => Error::new(code::RECORD_RETRIABLE, &error.message)
                .within("the request is incomplete, and a retry can duplicate records"),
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
            ([&Ok(()), denied], Some(500)),
            ([refused, denied], Some(403)),
            ([&Ok(()), &Ok(())], None),
            ([&Ok(()), refused], None),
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
