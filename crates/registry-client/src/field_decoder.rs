//! [`FieldDecoder`]: decodes a key or value only with a schema that its [`Field`] accepts.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use drave_primitives::Unpoisoned;
use drave_schema::SchemaId;

use crate::decoder::{Decoded, Decoder, Problem};
use crate::error::optional;
use crate::field::Field;

/// The cache is cleared at this number of entries.
const ANSWERS_MAX: usize = 10_000;
/// How long a refusal or a failure is cached. The schema can be added to a subject at any time.
const REFUSAL_TTL: Duration = Duration::from_secs(30);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(PartialEq, Eq, Hash)]
struct Question {
    id: SchemaId,
    subject: String,
    accepts_shared_subjects: bool,
}

#[derive(Clone)]
struct Answer {
    is_accepted: Result<bool, Problem>,
    received_at: Instant,
}

impl Answer {
    fn is_current(&self) -> bool {
        self.is_accepted == Ok(true) || self.received_at.elapsed() < REFUSAL_TTL
    }
}

/// A [`Decoder`] that checks the subjects of each schema.
pub struct FieldDecoder {
    /// Decodes with any schema.
    pub unchecked: Decoder,
    answers: Mutex<HashMap<Question, Answer>>,
}

impl FieldDecoder {
    /// Creates a decoder with an empty cache.
    pub fn new(unchecked: Decoder) -> FieldDecoder {
        FieldDecoder {
            unchecked,
            answers: Mutex::default(),
        }
    }

    /// Like [`Decoder::decode`]. An id in a header needs no check, because it is not a guess.
    pub async fn decode(
        &self,
        field: Field<'_>,
        header: Option<&[u8]>,
        bytes: &[u8],
    ) -> Option<Decoded> {
        // Decoding comes first, because it limits the number of ids that are looked up.
        let decoded = self.unchecked.decode(header, bytes).await?;
        let is_reported = |it: &Problem| it.is_outage || matches!(field, Field::Value(_));
        let needs_check = header.is_none() && !decoded.json.as_ref().is_err_and(is_reported);
        let Some(id) = decoded.id.filter(|_| needs_check) else {
            return Some(decoded);
        };
        match self.accepts(field, id, bytes).await {
            Ok(true) => Some(decoded),
            Ok(false) => field.unrelated(id),
            Err(problem) => Some(Decoded {
                id: Some(id),
                json: Err(problem),
            }),
        }
    }

    async fn accepts(&self, field: Field<'_>, id: SchemaId, bytes: &[u8]) -> Result<bool, Problem> {
        let question = Question {
            id,
            subject: field.subject(),
            accepts_shared_subjects: field.accepts_shared_subjects(bytes),
        };
        let cached = self.answers.lock().unpoisoned().get(&question).cloned();
        if let Some(answer) = cached.filter(Answer::is_current) {
            return answer.is_accepted;
        }
        let subjects = self.subjects(id).await;
        let is_accepted = subjects.map(|all| all.iter().any(|it| field.accepts(it, bytes)));
        let answer = Answer {
            is_accepted: is_accepted.clone(),
            received_at: Instant::now(),
        };
        let mut answers = self.answers.lock().unpoisoned();
        if answers.len() >= ANSWERS_MAX {
            answers.clear();
        }
        answers.insert(question, answer);
        is_accepted
    }

    async fn subjects(&self, id: SchemaId) -> Result<Vec<String>, Problem> {
        let lookup = self.unchecked.client().subjects_of(id);
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await;
        match optional(found.unwrap_or_else(|timed_out| Err(timed_out.into()))) {
            Ok(subjects) => Ok(subjects.unwrap_or_default()),
            Err(error) => {
                let message = format!("cannot fetch the subjects of the schema: {error:#}");
                Err(Problem::outage(&message))
            }
        }
    }
}
