//! Encodes and decodes records with registered schemas, for clients that have no serializer.
//!
//! A record is first tried on the caller's thread, if its schema is cached. If that takes more than
//! a brief effort, the record waits for a job of the [parser](crate::parser), which bounds the
//! memory of all such records together. No permanent error depends on time or on load.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use drave_primitives::Unpoisoned;
use drave_schema::limits::{briefly, charge, temporarily};
use drave_schema::{Error, Notation, Schema};
use tokio::task::coop::consume_budget;

use crate::cache::Parsed;
use crate::error::{ApiError, TOO_LARGE_TO_PARSE};
use crate::limits::{CODEC_JOB_TIME, CODEC_REASONS_MAX, CODEC_TIME_MAX, INLINE_EFFORT_MAX};
use crate::parser::Parser;
use crate::source::Source;

/// Tokio makes a task yield after 128 units of its budget.
const EFFORT_PER_UNIT: usize = INLINE_EFFORT_MAX / 128;
/// The effort for a record, apart from its content.
const RECORD_EFFORT: usize = 256;

/// Why records were not encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The schema cannot be used.
    #[error("{0}")]
    Schema(String),
    /// The record does not match the schema.
    #[error("{0}")]
    Record(Error),
    /// The record alone needs more than this much memory.
    #[error(
        "the record needs more than {0} bytes of memory: use smaller records, or raise \
         memory.max.bytes on the brokers"
    )]
    RecordTooLarge(usize),
    /// The results together exceed this size.
    #[error("the encoded records exceed {0} bytes: send fewer records")]
    TooLarge(usize),
    /// A retry can succeed.
    #[error("{0}")]
    Unavailable(String),
}

/// The result of one record. Its error does not affect the other records of the batch.
pub type Converted = Result<Vec<u8>, CodecError>;

impl From<ApiError> for CodecError {
    fn from(error: ApiError) -> CodecError {
        if error.status().is_server_error() {
            CodecError::Unavailable(error.message)
        } else {
            CodecError::Schema(error.message)
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Conversion {
    /// Each result starts with byte 0 and this schema id.
    Encode(u32),
    Decode(Notation),
}

impl Conversion {
    fn apply(self, schema: &Schema, record: &[u8]) -> Result<Vec<u8>, Error> {
        charge(RECORD_EFFORT + record.len())?;
        match self {
            Conversion::Encode(id) => {
                let text = str::from_utf8(record).map_err(|it| Error::Invalid(it.to_string()))?;
                let payload = schema.encode_unambiguous(text)?;
                Ok([&[0][..], &id.to_be_bytes(), &payload].concat())
            }
            Conversion::Decode(notation) => Ok(schema.decode(record, notation)?.into_bytes()),
        }
    }
}

/// Records that are converted in order. Each is freed when it has its result.
pub(crate) struct Batch {
    conversion: Conversion,
    records: Vec<Vec<u8>>,
    results: Vec<Converted>,
    failures: usize,
    /// The size of the converted records.
    bytes: usize,
    bytes_max: usize,
    /// Whether a job has parsed the schema. Any later lack of memory is caused by a record.
    has_schema: bool,
    /// The thread time so far, without any waiting.
    time: Duration,
    /// Receives the thread time of the jobs.
    meter: Box<dyn Fn(Duration) + Send>,
}

impl Batch {
    pub(crate) fn new(
        conversion: Conversion,
        records: Vec<Vec<u8>>,
        bytes_max: usize,
        meter: Box<dyn Fn(Duration) + Send>,
    ) -> Batch {
        Batch {
            conversion,
            results: Vec::with_capacity(records.len()),
            records,
            failures: 0,
            bytes: 0,
            bytes_max,
            has_schema: false,
            time: Duration::ZERO,
            meter,
        }
    }

    fn advance(&mut self, mut result: Converted) -> Result<(), CodecError> {
        match &mut result {
            Ok(converted) => self.bytes += converted.len(),
            Err(CodecError::Record(reason)) if self.failures >= CODEC_REASONS_MAX => {
                *reason = Error::Invalid("reason omitted".to_owned());
            }
            Err(_) => self.failures += 1,
        }
        if self.bytes > self.bytes_max {
            return Err(CodecError::TooLarge(self.bytes_max));
        }
        self.records[self.results.len()] = Vec::new();
        self.results.push(result);
        Ok(())
    }

    /// Converts some records. Returns their effort, or `None` if the next record needs a job.
    fn run_inline(
        &mut self,
        parser: &Parser,
        source: &Source,
    ) -> Result<Option<usize>, CodecError> {
        let Some(held) = parser.cache.get(source) else {
            return Ok(None);
        };
        let (mut total, started) = (0, Instant::now());
        while let Some(record) = self.records.get(self.results.len())
            && total < INLINE_EFFORT_MAX
        {
            let convert = || self.conversion.apply(&held.parsed.schema, record);
            let Some((result, effort)) = briefly(INLINE_EFFORT_MAX, convert) else {
                self.time += started.elapsed();
                return Ok(None);
            };
            self.advance(result.map_err(CodecError::Record))?;
            total += effort;
        }
        self.time += started.elapsed();
        Ok(Some(total))
    }

    /// Converts records until the job's time or memory is used up.
    fn run_in_job(&mut self, parsed: &Parsed) -> Result<(), CodecError> {
        let started = Instant::now();
        self.has_schema = true;
        while let Some(record) = self.records.get(self.results.len()) {
            let result = temporarily(|| {
                charge(parsed.schema.retained_bytes())?;
                self.conversion.apply(&parsed.schema, record)
            });
            if charge(0).is_err() {
                break;
            }
            self.advance(result.map_err(CodecError::Record))?;
            if started.elapsed() > CODEC_JOB_TIME {
                break;
            }
        }
        Ok(())
    }

    pub(crate) async fn run(
        self,
        parser: &Parser,
        source: &Source,
    ) -> Result<Vec<Converted>, CodecError> {
        let shared = Arc::new(Mutex::new(self));
        loop {
            let effort = shared.lock().unpoisoned().run_inline(parser, source)?;
            match effort {
                Some(effort) => {
                    for _ in 0..effort.div_ceil(EFFORT_PER_UNIT) {
                        consume_budget().await;
                    }
                }
                None => run_job(&shared, parser, source.clone()).await?,
            }
            let mut batch = shared.lock().unpoisoned();
            if batch.results.len() == batch.records.len() {
                return Ok(std::mem::take(&mut batch.results));
            }
            if batch.time > CODEC_TIME_MAX {
                let reason = "encoding takes too long: retry, if possible with fewer records";
                return Err(CodecError::Unavailable(reason.to_owned()));
            }
        }
    }
}

async fn run_job(
    shared: &Arc<Mutex<Batch>>,
    parser: &Parser,
    source: Source,
) -> Result<(), CodecError> {
    let (batch, cache) = (shared.clone(), parser.cache.clone());
    let job = move || {
        let started = Instant::now();
        let (held, limit) = (cache.load(&source)?, cache.bytes_max);
        let mut batch = batch.lock().unpoisoned();
        // Records are decoded one by one, so each of them would parse such a schema again.
        if matches!(batch.conversion, Conversion::Decode(_)) && held.parsed.retained_bytes() > limit
        {
            return Ok(Err(CodecError::Schema(format!(
                "the parsed schema needs more than {limit} bytes of memory: raise \
                 memory.max.bytes on the brokers"
            ))));
        }
        let result = batch.run_in_job(&held.parsed);
        batch.time += started.elapsed();
        (batch.meter)(started.elapsed());
        Ok(result)
    };
    match parser.job(job).await {
        Err(error) if error.code == TOO_LARGE_TO_PARSE && shared.lock().unpoisoned().has_schema => {
            let error = CodecError::RecordTooLarge(parser.budgets.large_job_bytes());
            shared.lock().unpoisoned().advance(Err(error))
        }
        result => result?,
    }
}

#[cfg(test)]
mod tests {
    use drave_schema::SchemaType;

    use super::*;
    use crate::Budgets;

    #[tokio::test]
    async fn running_out_of_time_is_a_retriable_error() {
        let parser = Parser::new(Budgets::default(), false);
        let source = Source::new(SchemaType::Json, "{}", Vec::new());
        parser.cache.load(&source).unwrap();
        let records = vec![b"1".to_vec(); INLINE_EFFORT_MAX / RECORD_EFFORT + 1];
        let mut batch = Batch::new(Conversion::Encode(1), records, usize::MAX, Box::new(drop));
        batch.time = 2 * CODEC_TIME_MAX;
        let result = batch.run(&parser, &source).await;
        assert!(matches!(result, Err(CodecError::Unavailable(_))));
    }
}
